\echo Use "ALTER EXTENSION pg_quorum UPDATE TO '0.2.0'" to load this file. \quit

-- Version 0.1.0 was released in two forms. The later one (aa0334b) is pg_quorum--0.1.0.sql, and already has the objects
-- of 0.2.0. This script converts the earlier one (78f68d1), and preserves what users have added to it.

-- Users' functions in the schema quorum must not be called by accident. This lasts until the end of the script.
SET LOCAL search_path = pg_catalog, pg_temp;

DO $update$
DECLARE
  old_stat CONSTANT oid := 'quorum.stat'::regclass;
  new_stat oid;
  new_numbers integer[];  -- for each column of the old view, its number in the new one; 0 stands for the whole view
  this_database CONSTANT oid := (SELECT oid FROM pg_database WHERE datname = current_database());
  stat_types CONSTANT oid[] := ARRAY['quorum.stat'::regtype, 'quorum.stat[]'::regtype];
  restore_options text;
  dependents text;
  reworded record;
BEGIN
  IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = old_stat AND attname = 'batches_delayed') THEN
    RETURN;
  END IF;

  -- Such a function would have the old row type in its signature, and the new view in its body.
  SELECT string_agg(DISTINCT p.oid::regprocedure::text, ', ') INTO dependents
    FROM pg_depend d JOIN pg_proc p ON d.classid = 'pg_proc'::regclass AND d.objid = p.oid
   WHERE d.refclassid = 'pg_type'::regclass AND d.refobjid = ANY (stat_types) AND p.prosqlbody IS NULL;
  IF dependents IS NOT NULL THEN
    RAISE dependent_objects_still_exist USING
      MESSAGE = 'cannot add columns to view quorum.stat because functions use its row type',
      DETAIL = format('These functions take or return it: %s.', dependents),
      HINT = 'Drop the functions, update the extension, and create them again.';
  END IF;

  -- New objects.

  CREATE FUNCTION quorum.healing_states(
      OUT node text, OUT segment text, OUT way text, OUT state text, OUT copied_bytes bigint, OUT total_bytes bigint,
      OUT activity text) RETURNS SETOF record
    LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'healing_states_wrapper';

  CREATE FUNCTION quorum.replica_states(
      OUT name text, OUT state text, OUT read_point pg_lsn, OUT lag_bytes bigint, OUT lag_ms double precision,
      OUT holds integer, OUT priority integer, OUT host text, OUT port integer, OUT compute text) RETURNS SETOF record
    LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'replica_states_wrapper';

  CREATE FUNCTION quorum.archive_state(
      OUT url text, OUT archived_lsn pg_lsn, OUT archived_at_us bigint, OUT oldest_restore_time_us bigint, OUT bytes bigint,
      OUT gaps bigint, OUT lag_seconds double precision, OUT verified_at_us bigint, OUT problem text) RETURNS SETOF record
    LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'archive_state_wrapper';

  CREATE VIEW quorum.healing AS
    SELECT h.node, h.segment, h.way, h.state, h.copied_bytes, h.total_bytes, h.activity
      FROM quorum.healing_states() h;
  COMMENT ON VIEW quorum.healing IS 'on the writer, the segments that leave, join, do not vote or have no pages; empty if all is well';

  CREATE VIEW quorum.replicas AS
    SELECT r.name, r.state, r.read_point, r.lag_bytes, r.lag_ms, r.holds, r.priority, r.host, r.port, r.compute
      FROM quorum.replica_states() r;
  COMMENT ON VIEW quorum.replicas IS 'the running read replicas of the volume, as the storage nodes list them';

  CREATE VIEW quorum.archive AS
    SELECT a.url, a.archived_lsn,
           timestamptz 'epoch' + a.archived_at_us::float8 * interval '1 microsecond' AS archived_at,
           timestamptz 'epoch' + a.oldest_restore_time_us::float8 * interval '1 microsecond' AS oldest_restore_time,
           a.bytes, a.gaps, a.lag_seconds * interval '1 second' AS lag,
           timestamptz 'epoch' + a.verified_at_us::float8 * interval '1 microsecond' AS verified_at, a.problem
      FROM quorum.archive_state() a;
  COMMENT ON VIEW quorum.archive IS 'the archive of the volume, as the storage nodes report it; empty if they have none';

  REVOKE ALL ON FUNCTION quorum.healing_states(), quorum.replica_states(), quorum.archive_state() FROM PUBLIC;
  GRANT EXECUTE ON FUNCTION quorum.healing_states(), quorum.replica_states(), quorum.archive_state() TO pg_monitor;
  GRANT SELECT ON quorum.healing, quorum.replicas, quorum.archive TO pg_monitor;

  -- Changed views. Replacing a view resets its options, such as security_invoker.

  SELECT string_agg(format('ALTER VIEW %s SET (%s)', oid::regclass, array_to_string(reloptions, ', ')), '; ')
    INTO restore_options
    FROM pg_class
   WHERE oid IN (old_stat, 'quorum.volume'::regclass, 'quorum.cache'::regclass) AND reloptions IS NOT NULL;

  CREATE OR REPLACE VIEW quorum.volume AS
    SELECT v.volume, v.epoch, v.durable_lsn,
           CASE WHEN pg_is_in_recovery() THEN NULL
                ELSE greatest(pg_current_wal_insert_lsn() - v.durable_lsn, 0)::bigint END AS undurable_bytes,
           v.state, CASE WHEN pg_is_in_recovery() THEN NULL ELSE v.has_quorum END AS has_quorum,
           v.message, v.cached_chunks
      FROM quorum.volume_state() v;

  -- The view stat gets columns in the middle, which takes a new view.
  ALTER VIEW quorum.stat RENAME TO stat_0_1_0;

  CREATE VIEW quorum.stat AS
    SELECT max(c.value) FILTER (WHERE c.name = 'wal_bytes_shipped') AS wal_bytes_shipped,
           max(c.value) FILTER (WHERE c.name = 'records_shipped') AS records_shipped,
           max(c.value) FILTER (WHERE c.name = 'batches_shipped') AS batches_shipped,
           max(c.value) FILTER (WHERE c.name = 'batches_delayed') AS batches_delayed,
           max(c.value) FILTER (WHERE c.name = 'bulk_rests') AS bulk_rests,
           max(c.value) FILTER (WHERE c.name = 'messages_sent') AS messages_sent,
           max(c.value) FILTER (WHERE c.name = 'bytes_sent') AS bytes_sent,
           max(c.value) FILTER (WHERE c.name = 'page_requests') AS page_requests,
           max(c.value) FILTER (WHERE c.name = 'pages_fetched') AS pages_fetched,
           max(c.value) FILTER (WHERE c.name = 'page_errors') AS page_errors,
           max(c.value) FILTER (WHERE c.name = 'cache_hits') AS cache_hits,
           max(c.value) FILTER (WHERE c.name = 'cache_misses') AS cache_misses,
           max(c.value) FILTER (WHERE c.name = 'pages_dropped') AS pages_dropped,
           max(c.value) FILTER (WHERE c.name = 'pages_refetched') AS pages_refetched,
           max(c.value) FILTER (WHERE c.name = 'pages_passed_by') AS pages_passed_by,
           max(c.value) FILTER (WHERE c.name = 'commit_waits') AS commit_waits,
           max(c.value) FILTER (WHERE c.name = 'index_waits') AS index_waits,
           max(c.value) FILTER (WHERE c.name = 'pages_read_ahead') AS pages_read_ahead,
           max(c.value) FILTER (WHERE c.name = 'pages_prefetched') AS pages_prefetched,
           max(c.value) FILTER (WHERE c.name = 'misses_in_flight') AS misses_in_flight,
           max(c.value) FILTER (WHERE c.name = 'free_space_pages_logged') AS free_space_pages_logged,
           max(c.value) FILTER (WHERE c.name = 'free_space_rounds') AS free_space_rounds,
           max(c.value) FILTER (WHERE c.name = 'kept_good') AS kept_good,
           max(c.value) FILTER (WHERE c.name = 'kept_gone') AS kept_gone,
           max(c.value) FILTER (WHERE c.name = 'records_replayed') AS records_replayed,
           max(c.value) FILTER (WHERE c.name = 'records_replayed_in_part') AS records_replayed_in_part,
           max(c.value) FILTER (WHERE c.name = 'records_passed_over') AS records_passed_over,
           max(c.value) FILTER (WHERE c.name = 'pages_fetched_by_redo') AS pages_fetched_by_redo,
           max(c.value) FILTER (WHERE c.name = 'reads_raced') AS reads_raced,
           (SELECT l.buckets FROM quorum.latencies() l WHERE l.name = 'commit_wait') AS commit_wait_histogram,
           (SELECT l.buckets FROM quorum.latencies() l WHERE l.name = 'quorum') AS quorum_histogram,
           (SELECT l.buckets FROM quorum.latencies() l WHERE l.name = 'page_wait') AS page_wait_histogram
      FROM quorum.counters() c;

  CREATE OR REPLACE VIEW quorum.cache AS
    SELECT c.size_limit, c.cached, c.only_here, c.awaiting, s.cache_hits AS hits, s.cache_misses AS misses,
           s.pages_dropped, s.pages_refetched, s.pages_passed_by, s.kept_good, s.kept_gone,
           c.working_set_1min, c.working_set_10min, c.working_set_1h
      FROM quorum.cache_state() c, quorum.stat s;

  IF restore_options IS NOT NULL THEN
    EXECUTE restore_options;
  END IF;

  -- The new stat inherits the owner, privileges, comments and security labels of the old one. They are copied in the
  -- catalogs: a GRANT here would lose the grantor, and would record users' privileges as the extension's own, which
  -- pg_dump leaves out (recordExtensionInitPriv, aclchk.c, 15).

  new_stat := 'quorum.stat'::regclass;
  SELECT '[0:0]={0}'::integer[] || array_agg(n.attnum::integer ORDER BY o.attnum) INTO new_numbers
    FROM pg_attribute o JOIN pg_attribute n USING (attname)
   WHERE o.attrelid = old_stat AND n.attrelid = new_stat;
  IF array_upper(new_numbers, 1) <> (SELECT relnatts FROM pg_class WHERE oid = old_stat) THEN
    RAISE object_not_in_prerequisite_state USING
      MESSAGE = 'view quorum.stat has columns that the extension did not create',
      HINT = 'Restore the original columns, and update the extension again.';
  END IF;

  EXECUTE format('ALTER VIEW quorum.stat OWNER TO %s', (SELECT relowner::regrole FROM pg_class WHERE oid = old_stat));
  UPDATE pg_class n SET relacl = o.relacl FROM pg_class o WHERE o.oid = old_stat AND n.oid = new_stat;
  UPDATE pg_attribute n SET attacl = o.attacl FROM pg_attribute o
   WHERE o.attrelid = old_stat AND n.attrelid = new_stat AND n.attname = o.attname;
  DELETE FROM pg_shdepend WHERE dbid = this_database AND classid = 'pg_class'::regclass AND objid = new_stat;
  INSERT INTO pg_shdepend
    SELECT dbid, classid, new_stat, new_numbers[objsubid], refclassid, refobjid, deptype
      FROM pg_shdepend WHERE dbid = this_database AND classid = 'pg_class'::regclass AND objid = old_stat;
  INSERT INTO pg_init_privs
    SELECT new_stat, classoid, new_numbers[objsubid], privtype, initprivs
      FROM pg_init_privs WHERE classoid = 'pg_class'::regclass AND objoid = old_stat;
  INSERT INTO pg_description
    SELECT new_stat, classoid, new_numbers[objsubid], description
      FROM pg_description WHERE classoid = 'pg_class'::regclass AND objoid = old_stat;
  INSERT INTO pg_seclabel
    SELECT new_stat, classoid, new_numbers[objsubid], provider, label
      FROM pg_seclabel WHERE classoid = 'pg_class'::regclass AND objoid = old_stat;

  -- The old stat stays, outside the extension, if users' objects depend on it. They then keep their meaning.

  ALTER EXTENSION pg_quorum DROP VIEW quorum.stat_0_1_0;
  SELECT string_agg(DISTINCT regexp_replace(pg_describe_object(classid, objid, objsubid), '^rule _RETURN on ', ''), ', ')
    INTO dependents
    FROM pg_depend
   WHERE (refclassid = 'pg_class'::regclass AND refobjid = old_stat
          OR refclassid = 'pg_type'::regclass AND refobjid = ANY (stat_types))
     AND deptype <> 'i'
     AND (classid, objid) <> (SELECT tableoid, oid FROM pg_rewrite WHERE ev_class = old_stat AND rulename = '_RETURN');
  IF dependents IS NULL THEN
    DROP VIEW quorum.stat_0_1_0;
  ELSE
    RAISE WARNING 'the previous view quorum.stat was kept as quorum.stat_0_1_0' USING
      DETAIL = format('These objects continue to use it: %s.', dependents),
      HINT = 'To get the new columns, define them again with quorum.stat. Then drop quorum.stat_0_1_0.';
  END IF;

  -- Reworded comments, unless a user has replaced them.

  FOR reworded IN
    SELECT * FROM (VALUES
      ('FUNCTION', 'quorum.durable_lsn()',
       'everything below is held by four of the six storage nodes',
       'the volume durable LSN: four of the six storage nodes have all WAL below it'),
      ('FUNCTION', 'quorum.wait_for_lsn(pg_lsn, interval)',
       'waits until everything below the LSN is durable; false after the timeout',
       'waits until all WAL below the LSN is durable or, on a replica, replayed; returns false after the timeout'),
      ('FUNCTION', 'quorum.prewarm(regclass, text, bigint, bigint)',
       'reads blocks that are not in the local page cache from storage; returns how many',
       'fetches blocks that are not in the local page cache from storage; returns how many'),
      ('FUNCTION', 'quorum.drop_cache(regclass)',
       'drops what storage has as well from the local page cache, of one relation or of all; returns how many pages',
       'drops pages that storage also has from the local page cache, for one relation or for all; returns how many'),
      ('VIEW', 'quorum.volume',
       'this server''s volume: one row',
       'this server''s volume, in one row'),
      ('VIEW', 'quorum.stat',
       'counts since the server''s start, and histograms as in the view latency: one row',
       'counters since the server''s start, and histograms as in the view latency, in one row'),
      ('VIEW', 'quorum.cache',
       'the local page cache: bytes it may hold and holds, bytes that stay because only this server has them or because something that runs may need them, counts of pages, and the bytes that were in use within a time: one row',
       'the local page cache, in one row: its limit and size in bytes, the bytes that must stay because only this server has them or because a running transaction may need them, counters of pages, and the bytes that were used within a period')
    ) c (kind, name, old_text, new_text)
    WHERE old_text = CASE kind WHEN 'VIEW' THEN obj_description(to_regclass(name), 'pg_class')
                               ELSE obj_description(to_regprocedure(name), 'pg_proc') END
  LOOP
    EXECUTE format('COMMENT ON %s %s IS %L', reworded.kind, reworded.name, reworded.new_text);
  END LOOP;
END
$update$;

-- Only for superusers, like pg_hba_file_rules: rules may contain passwords.
CREATE FUNCTION quorum.setting_states(OUT name text, OUT volume_value text, OUT local_value text, OUT reason text) RETURNS SETOF record
  LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'setting_states_wrapper';
REVOKE ALL ON FUNCTION quorum.setting_states() FROM PUBLIC;

CREATE VIEW quorum.setting_differences AS
  SELECT s.name, s.volume_value, s.local_value, s.reason FROM quorum.setting_states() s;
COMMENT ON VIEW quorum.setting_differences IS 'the parameters and access rules in which this server differs from its volume';

CREATE FUNCTION quorum.orphans() RETURNS TABLE (kind text, tablespace oid, database oid, filenode oid, bytes bigint)
  LANGUAGE c VOLATILE SET search_path = pg_catalog, pg_temp AS 'MODULE_PATHNAME', 'orphans_wrapper';
COMMENT ON FUNCTION quorum.orphans() IS 'lists what crashes have left in the volume: relations of this database or shared ones, and whole databases';

CREATE FUNCTION quorum.drop_orphans() RETURNS TABLE (kind text, tablespace oid, database oid, filenode oid, bytes bigint)
  LANGUAGE c VOLATILE SET search_path = pg_catalog, pg_temp AS 'MODULE_PATHNAME', 'drop_orphans_wrapper';
COMMENT ON FUNCTION quorum.drop_orphans() IS 'drops what orphans() lists from the volume, and returns it';

REVOKE ALL ON FUNCTION quorum.orphans(), quorum.drop_orphans() FROM PUBLIC;
GRANT EXECUTE ON FUNCTION quorum.orphans() TO pg_monitor;

-- The fitness of replicas.

CREATE FUNCTION quorum.server_details(
    OUT compute text, OUT reason text, OUT fit boolean, OUT obstacles text[], OUT warnings text[], OUT version text)
  RETURNS SETOF record LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'server_details_wrapper';
REVOKE ALL ON FUNCTION quorum.server_details() FROM PUBLIC;
GRANT EXECUTE ON FUNCTION quorum.server_details() TO pg_monitor;

-- Keeps the view working with the library of 0.1.0, and for users who were granted only what it needed then.
CREATE FUNCTION quorum.known_details(
    OUT compute text, OUT reason text, OUT fit boolean, OUT obstacles text[], OUT warnings text[], OUT version text)
  RETURNS SETOF record LANGUAGE plpgsql AS $$
BEGIN
  RETURN QUERY SELECT * FROM quorum.server_details();
EXCEPTION WHEN undefined_function OR insufficient_privilege THEN
  RETURN;
END
$$;
GRANT EXECUTE ON FUNCTION quorum.known_details() TO PUBLIC;

DO $replicas$
DECLARE
  options CONSTANT text := (SELECT array_to_string(reloptions, ', ') FROM pg_class WHERE oid = 'quorum.replicas'::regclass);
BEGIN
  CREATE OR REPLACE VIEW quorum.replicas AS
    SELECT r.name, r.state, r.read_point, r.lag_bytes, r.lag_ms, r.holds, r.priority, r.host, r.port, r.compute,
           d.reason, d.fit, d.obstacles, d.warnings, d.version
      FROM quorum.replica_states() r LEFT JOIN quorum.known_details() d ON d.compute = r.compute;
  IF options IS NOT NULL THEN
    EXECUTE format('ALTER VIEW quorum.replicas SET (%s)', options);
  END IF;
END
$replicas$;

CREATE FUNCTION quorum.quota_state(OUT quota_bytes bigint, OUT used_bytes bigint, OUT exceeded boolean) RETURNS SETOF record
  LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'quota_state_wrapper';

CREATE VIEW quorum.quota AS SELECT q.quota_bytes, q.used_bytes, q.exceeded FROM quorum.quota_state() q;
COMMENT ON VIEW quorum.quota IS 'on the writer, the quota of the volume and the size of its tables and indexes; empty without a quota';

REVOKE ALL ON FUNCTION quorum.quota_state() FROM PUBLIC;
GRANT EXECUTE ON FUNCTION quorum.quota_state() TO pg_monitor;
GRANT SELECT ON quorum.quota TO pg_monitor;

CREATE FUNCTION quorum.share_states(
    OUT share text, OUT holders text[], OUT serving text[], OUT serving_zones integer, OUT bytes bigint) RETURNS SETOF record
  LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'share_states_wrapper';

CREATE VIEW quorum.shares AS SELECT s.share, s.holders, s.serving, s.serving_zones, s.bytes FROM quorum.share_states() s;
COMMENT ON VIEW quorum.shares IS 'the shares of the volume''s pages, as the storage nodes report them; empty without shares';

REVOKE ALL ON FUNCTION quorum.share_states() FROM PUBLIC;
GRANT EXECUTE ON FUNCTION quorum.share_states() TO pg_monitor;
GRANT SELECT ON quorum.shares TO pg_monitor;

CREATE FUNCTION quorum.follower_states(
    OUT name text, OUT volume text, OUT state text, OUT lag_bytes bigint, OUT lag_seconds double precision,
    OUT max_loss_seconds double precision, OUT message text) RETURNS SETOF record
  LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'follower_states_wrapper';

CREATE VIEW quorum.followers AS
  SELECT f.name, f.volume, f.state, f.lag_bytes, f.lag_seconds,
         pg_catalog.make_interval(secs => f.max_loss_seconds) AS max_loss, f.message
  FROM quorum.follower_states() f;
COMMENT ON VIEW quorum.followers IS 'the followers of the volume, and the volume itself if it is one, as their relays report them';

REVOKE ALL ON FUNCTION quorum.follower_states() FROM PUBLIC;
GRANT EXECUTE ON FUNCTION quorum.follower_states() TO pg_monitor;
GRANT SELECT ON quorum.followers TO pg_monitor;
