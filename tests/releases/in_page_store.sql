-- The part of the sample database that the nodes turn into pages before they are stopped.
CREATE EXTENSION pg_quorum;
-- A location outside pg_tblspc that is valid wherever the data directory is unpacked.
CREATE TABLESPACE elsewhere LOCATION '/proc/self/cwd/elsewhere';

CREATE TABLE indexed (id serial PRIMARY KEY, word text, tags int[], spot point);
CREATE INDEX ON indexed USING hash (word);
CREATE INDEX ON indexed USING gin (tags);
CREATE INDEX ON indexed USING gist (spot);
CREATE INDEX ON indexed USING spgist (word);
CREATE INDEX ON indexed USING brin (id);
INSERT INTO indexed (word, tags, spot)
  SELECT 'word ' || n, ARRAY[n % 7, n % 100], point(n % 50, n / 50) FROM generate_series(1, 1500) n;

CREATE TABLE toasted TABLESPACE elsewhere AS SELECT string_agg(md5(n::text), '') AS long FROM generate_series(1, 500) n;
CREATE UNLOGGED TABLE unlogged (n int PRIMARY KEY);
INSERT INTO unlogged SELECT generate_series(1, 1000);
SELECT lo_from_bytea(4711, 'a large object');

CREATE TABLE shrunk AS SELECT generate_series(1, 2000) AS n;
DELETE FROM shrunk WHERE n > 300;
CREATE TABLE dropped AS TABLE shrunk;
VACUUM shrunk, indexed;

SELECT pg_replication_origin_create('upstream');
SELECT pg_replication_origin_advance('upstream', '1/23');
SELECT pg_create_physical_replication_slot('physical', true);
SELECT pg_create_logical_replication_slot('logical', 'test_decoding');

-- The update of the locked row makes a multixact.
CREATE TABLE two_phase (id int PRIMARY KEY, state text);
INSERT INTO two_phase VALUES (1, 'inserted');
BEGIN;
SELECT FROM two_phase FOR KEY SHARE;
INSERT INTO two_phase VALUES (2, 'prepared');
PREPARE TRANSACTION 'pending';
UPDATE two_phase SET state = 'updated';
