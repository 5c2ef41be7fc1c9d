-- The objects of transcripts.txt.

CREATE ROLE clerk;
CREATE SCHEMA other;
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE TYPE pair AS (number int, word text);
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TABLE items (id int PRIMARY KEY, name varchar(10) NOT NULL DEFAULT 'x', amount int CHECK (amount >= 0));
CREATE TABLE other.items (LIKE items INCLUDING ALL);
CREATE TABLE parts (item int REFERENCES items DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE strict_parts (item int REFERENCES items DEFERRABLE);
CREATE TABLE tenants (name text);
CREATE TABLE notes (id serial, note text);
CREATE TABLE noisy (id int);
CREATE TABLE typed (mood mood, pair pair, size positive, day date, moment timestamptz, span interval, ratio float8, bytes bytea);
CREATE SEQUENCE numbers;
CREATE VIEW cheap AS SELECT * FROM items WHERE amount < 100 WITH CHECK OPTION;
CREATE VIEW next_number AS SELECT nextval('numbers');
CREATE VIEW locked AS SELECT * FROM items FOR UPDATE;
GRANT SELECT ON items TO clerk;
GRANT ALL ON notes, notes_id_seq TO clerk;

CREATE FUNCTION note(text) RETURNS int LANGUAGE sql AS 'INSERT INTO public.notes (note) VALUES ($1) RETURNING id';
CREATE FUNCTION note_as_owner() RETURNS int LANGUAGE sql SECURITY DEFINER AS 'SELECT note(current_user)';
CREATE FUNCTION three_notes() RETURNS SETOF notes LANGUAGE sql
  AS 'INSERT INTO notes (note) SELECT n FROM generate_series(1, 3) n RETURNING *';
CREATE FUNCTION count_items() RETURNS bigint LANGUAGE plpgsql STABLE AS 'BEGIN RETURN (SELECT count(*) FROM items); END';
CREATE FUNCTION add_and_note(int, int) RETURNS int LANGUAGE sql AS 'SELECT note(''added''); SELECT $1 + $2';
CREATE OPERATOR <+> (function = add_and_note, leftarg = int, rightarg = int);
CREATE FUNCTION with_default(int DEFAULT nextval('numbers')) RETURNS int LANGUAGE plpgsql STABLE AS 'BEGIN RETURN $1; END';
-- Only its name is that of a function that runs on the replica.
CREATE FUNCTION other.random() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN note(''random''); END';
CREATE FUNCTION set_there(name text, setting text, is_local boolean) RETURNS text LANGUAGE plpgsql
  AS 'BEGIN RETURN set_config(name, setting, is_local); END';
CREATE FUNCTION show_there(name text) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN current_setting(name, true); END';
CREATE FUNCTION set_here(setting text) RETURNS text LANGUAGE plpgsql STABLE
  AS 'BEGIN RETURN set_config(''app.hidden'', setting, false); END';
CREATE PROCEDURE restock(item int, INOUT total int) LANGUAGE plpgsql
  AS 'BEGIN UPDATE items SET amount = amount + total WHERE id = item RETURNING amount INTO total; END';
CREATE PROCEDURE take(number bigint) LANGUAGE sql AS 'SELECT note(number::text)';
CREATE FUNCTION complain() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  RAISE NOTICE 'row % is 100%% there', NEW.id USING DETAIL = 'a %s detail', HINT = 'a hint', COLUMN = 'id';
  RETURN NEW;
END $$;
CREATE TRIGGER at_once BEFORE INSERT ON noisy FOR EACH ROW EXECUTE FUNCTION complain();
CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON noisy INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION complain();
CREATE FUNCTION enter() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM set_config(''app.tenant'', NEW.name, false); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER enter AFTER INSERT ON tenants INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION enter();
CREATE FUNCTION name_of(item int) RETURNS text LANGUAGE plpgsql STABLE
  AS 'DECLARE found text; BEGIN SELECT name INTO STRICT found FROM items WHERE id = item; RETURN found; END';

CREATE FUNCTION content() RETURNS text LANGUAGE sql STABLE AS $$
  SELECT string_agg(line, ' ' ORDER BY line) FROM (
    SELECT 'items' || t::text FROM items t UNION ALL SELECT 'other' || t::text FROM other.items t
    UNION ALL SELECT 'parts' || t::text FROM parts t UNION ALL SELECT 'notes' || t::text FROM notes t
    UNION ALL SELECT 'noisy' || t::text FROM noisy t UNION ALL SELECT 'typed' || t::text FROM typed t) lines (line)
$$;
CREATE PROCEDURE start_over() LANGUAGE sql AS $$
  DELETE FROM parts; DELETE FROM items; DELETE FROM other.items; DELETE FROM notes; DELETE FROM noisy;
  DELETE FROM typed;
  INSERT INTO items VALUES (1, 'tea', 10), (2, 'milk', 20);
  SELECT setval('numbers', 1, false), setval('notes_id_seq', 1, false);
$$;
