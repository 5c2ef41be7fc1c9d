-- The objects of generated.rs.

DROP TABLE t;
CREATE TABLE t (id int PRIMARY KEY, value int);
CREATE TABLE late (id int UNIQUE DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE kept (what text);
CREATE SEQUENCE numbers;

CREATE FUNCTION keep(text) RETURNS text LANGUAGE plpgsql AS 'BEGIN INSERT INTO kept VALUES ($1); RETURN $1; END';
CREATE FUNCTION setting(name text) RETURNS text LANGUAGE sql STABLE AS 'SELECT coalesce(current_setting(name, true), '''')';
CREATE FUNCTION run(statement text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE statement; END';
CREATE FUNCTION try(statement text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
  EXECUTE statement;
  RETURN keep('done');
EXCEPTION WHEN OTHERS THEN
  RETURN keep('caught ' || SQLSTATE);
END $$;
CREATE FUNCTION stable_try() RETURNS text LANGUAGE plpgsql STABLE
  AS 'BEGIN RETURN keep(''stable''); EXCEPTION WHEN OTHERS THEN RETURN ''caught''; END';
CREATE FUNCTION open(c refcursor) RETURNS void LANGUAGE plpgsql AS 'BEGIN OPEN c FOR SELECT -id FROM t ORDER BY id; END';
CREATE FUNCTION has_same_now() RETURNS boolean LANGUAGE plpgsql
  AS 'BEGIN RETURN nullif(setting(''app.now''), '''')::numeric = extract(epoch FROM now()); END';
CREATE FUNCTION is_known(int) RETURNS boolean LANGUAGE sql STABLE AS 'SELECT EXISTS (SELECT FROM t WHERE id = $1)';
CREATE DOMAIN known AS int CHECK (is_known(VALUE));
CREATE TABLE links (target known);

CREATE FUNCTION content() RETURNS text LANGUAGE sql STABLE AS $$
  SELECT string_agg(line, ' ' ORDER BY line) FROM (
    SELECT 't' || t::text FROM t UNION ALL SELECT 'late' || t::text FROM late t
    UNION ALL SELECT 'kept' || t::text FROM kept t UNION ALL SELECT 'links' || t::text FROM links t) lines (line)
$$;
CREATE PROCEDURE start_over() LANGUAGE sql AS $$
  DELETE FROM links; DELETE FROM t; DELETE FROM late; DELETE FROM kept;
  INSERT INTO t VALUES (1, 10), (2, 20);
  SELECT setval('numbers', 1, false);
$$;
