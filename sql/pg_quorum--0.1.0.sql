\echo Use "CREATE EXTENSION pg_quorum" to load this file. \quit

-- Functions that use the server's shared memory.

CREATE FUNCTION durable_lsn() RETURNS pg_lsn
  LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'durable_lsn_wrapper';
COMMENT ON FUNCTION durable_lsn() IS 'the volume durable LSN: four of the six storage nodes have all WAL below it';

CREATE FUNCTION wait_for_lsn(lsn pg_lsn, timeout interval DEFAULT NULL) RETURNS boolean
  LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'wait_for_lsn_wrapper';
COMMENT ON FUNCTION wait_for_lsn(pg_lsn, interval) IS 'waits until all WAL below the LSN is durable or, on a replica, replayed; returns false after the timeout';

CREATE FUNCTION volume_state(
    OUT volume text, OUT epoch bigint, OUT durable_lsn pg_lsn, OUT state text, OUT has_quorum boolean,
    OUT message text, OUT cached_chunks bigint) RETURNS SETOF record
  LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'volume_state_wrapper';

CREATE FUNCTION segment_states(
    OUT node text, OUT az text, OUT address text, OUT segment text, OUT state text, OUT message text,
    OUT epoch bigint, OUT scl pg_lsn, OUT lag_bytes bigint, OUT append_p50_us bigint,
    OUT append_p99_us bigint, OUT pages_served bigint) RETURNS SETOF record
  LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'segment_states_wrapper';

CREATE FUNCTION healing_states(
    OUT node text, OUT segment text, OUT way text, OUT state text, OUT copied_bytes bigint, OUT total_bytes bigint,
    OUT activity text) RETURNS SETOF record
  LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'healing_states_wrapper';

CREATE FUNCTION replica_states(
    OUT name text, OUT state text, OUT read_point pg_lsn, OUT lag_bytes bigint, OUT lag_ms double precision,
    OUT holds integer, OUT priority integer, OUT host text, OUT port integer, OUT compute text) RETURNS SETOF record
  LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'replica_states_wrapper';

CREATE FUNCTION archive_state(
    OUT url text, OUT archived_lsn pg_lsn, OUT archived_at_us bigint, OUT oldest_restore_time_us bigint, OUT bytes bigint,
    OUT gaps bigint, OUT lag_seconds double precision, OUT verified_at_us bigint, OUT problem text) RETURNS SETOF record
  LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'archive_state_wrapper';

CREATE FUNCTION counters(OUT name text, OUT value bigint) RETURNS SETOF record
  LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'counters_wrapper';

CREATE FUNCTION latencies(
    OUT name text, OUT samples bigint, OUT total_us bigint, OUT p50_us bigint, OUT p99_us bigint,
    OUT buckets bigint[]) RETURNS SETOF record
  LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'latencies_wrapper';

CREATE FUNCTION cache_state(
    OUT size_limit bigint, OUT cached bigint, OUT only_here bigint, OUT awaiting bigint,
    OUT working_set_1min bigint, OUT working_set_10min bigint, OUT working_set_1h bigint) RETURNS SETOF record
  LANGUAGE c STRICT VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'cache_state_wrapper';

CREATE FUNCTION prewarm(
    relation regclass, fork text DEFAULT 'main', first_block bigint DEFAULT NULL, last_block bigint DEFAULT NULL)
    RETURNS bigint
  LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'prewarm_wrapper';
COMMENT ON FUNCTION prewarm(regclass, text, bigint, bigint) IS 'fetches blocks that are not in the local page cache from storage; returns how many';

CREATE FUNCTION drop_cache(relation regclass DEFAULT NULL) RETURNS bigint
  LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'drop_cache_wrapper';
COMMENT ON FUNCTION drop_cache(regclass) IS 'drops pages that storage also has from the local page cache, for one relation or for all; returns how many';

-- Views, which are the stable interface.

CREATE VIEW volume AS
  SELECT v.volume, v.epoch, v.durable_lsn,
         CASE WHEN pg_is_in_recovery() THEN NULL
              ELSE greatest(pg_current_wal_insert_lsn() - v.durable_lsn, 0)::bigint END AS undurable_bytes,
         v.state, CASE WHEN pg_is_in_recovery() THEN NULL ELSE v.has_quorum END AS has_quorum,
         v.message, v.cached_chunks
    FROM volume_state() v;
COMMENT ON VIEW volume IS 'this server''s volume, in one row';

CREATE VIEW segments AS
  SELECT s.node, s.az, s.state, s.epoch, s.scl, s.lag_bytes, s.append_p50_us, s.append_p99_us,
         s.pages_served, s.address, s.segment, s.message
    FROM segment_states() s;
COMMENT ON VIEW segments IS 'the six segments of the volume, as this server sees them';

CREATE VIEW healing AS
  SELECT h.node, h.segment, h.way, h.state, h.copied_bytes, h.total_bytes, h.activity
    FROM healing_states() h;
COMMENT ON VIEW healing IS 'on the writer, the segments that leave, join, do not vote or have no pages; empty if all is well';

CREATE VIEW replicas AS
  SELECT r.name, r.state, r.read_point, r.lag_bytes, r.lag_ms, r.holds, r.priority, r.host, r.port, r.compute
    FROM replica_states() r;
COMMENT ON VIEW replicas IS 'the running read replicas of the volume, as the storage nodes list them';

CREATE VIEW archive AS
  SELECT a.url, a.archived_lsn,
         timestamptz 'epoch' + a.archived_at_us::float8 * interval '1 microsecond' AS archived_at,
         timestamptz 'epoch' + a.oldest_restore_time_us::float8 * interval '1 microsecond' AS oldest_restore_time,
         a.bytes, a.gaps, a.lag_seconds * interval '1 second' AS lag,
         timestamptz 'epoch' + a.verified_at_us::float8 * interval '1 microsecond' AS verified_at, a.problem
    FROM archive_state() a;
COMMENT ON VIEW archive IS 'the archive of the volume, as the storage nodes report it; empty if they have none';

CREATE VIEW stat AS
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
         (SELECT l.buckets FROM latencies() l WHERE l.name = 'commit_wait') AS commit_wait_histogram,
         (SELECT l.buckets FROM latencies() l WHERE l.name = 'quorum') AS quorum_histogram,
         (SELECT l.buckets FROM latencies() l WHERE l.name = 'page_wait') AS page_wait_histogram
    FROM counters() c;
COMMENT ON VIEW stat IS 'counters since the server''s start, and histograms as in the view latency, in one row';

CREATE VIEW cache AS
  SELECT c.size_limit, c.cached, c.only_here, c.awaiting, s.cache_hits AS hits, s.cache_misses AS misses,
         s.pages_dropped, s.pages_refetched, s.pages_passed_by, s.kept_good, s.kept_gone,
         c.working_set_1min, c.working_set_10min, c.working_set_1h
    FROM cache_state() c, stat s;
COMMENT ON VIEW cache IS 'the local page cache, in one row: its limit and size in bytes, the bytes that must stay because only this server has them or because a running transaction may need them, counters of pages, and the bytes that were used within a period';

CREATE VIEW latency AS
  SELECT l.name, l.samples, l.total_us, l.p50_us, l.p99_us, l.buckets FROM latencies() l;
COMMENT ON VIEW latency IS 'waits since the server''s start; bucket n of the histogram, counted from 0, holds waits below 2^n microseconds';

-- Privileges. Functions that only read are granted to pg_monitor by name. So a new function that changes something is
-- for superusers only, unless it is granted here. Everyone may wait for commits to become durable.
-- Everyone may call prewarm, which checks the privilege to read the relation.
REVOKE ALL ON ALL FUNCTIONS IN SCHEMA @extschema@ FROM PUBLIC;
GRANT USAGE ON SCHEMA @extschema@ TO PUBLIC;
GRANT EXECUTE ON FUNCTION volume_state(), segment_states(), healing_states(), replica_states(), archive_state(), counters(), latencies(), cache_state() TO pg_monitor;
GRANT EXECUTE ON FUNCTION durable_lsn(), wait_for_lsn(pg_lsn, interval) TO PUBLIC;
GRANT EXECUTE ON FUNCTION prewarm(regclass, text, bigint, bigint) TO PUBLIC;
GRANT SELECT ON volume, segments, healing, replicas, archive, stat, cache, latency TO pg_monitor;
