-- A posting tree of three levels from a build: 6.7 million TIDs of rows without columns. New TIDs split full leaves,
-- and with them an inner page that has no room. Then all leaves of an inner page go, and the inner page after them.
SET wal_consistency_checking = gin;
CREATE TABLE many () WITH (autovacuum_enabled = off);
COPY many FROM PROGRAM 'yes "" | head -n 6700000';
DELETE FROM many WHERE ctid IN (SELECT format('(%s,%s)', leaf + page, place)::tid FROM generate_series(40, 22000, 2500) leaf, generate_series(0, 3) page, generate_series(20, 140) place);
VACUUM many;
SET maintenance_work_mem = '256MB';
CREATE INDEX many_one ON many USING gin ((ARRAY[1])) WITH (fastupdate = off);
RESET maintenance_work_mem;
INSERT INTO many SELECT FROM generate_series(1, 4600);
DELETE FROM many WHERE ctid BETWEEN '(10000,0)' AND '(22500,0)';
VACUUM (INDEX_CLEANUP ON) many;
CREATE EXTENSION pageinspect;
SELECT 1 / count(*) AS an_inner_page_is_deleted FROM generate_series(1, pg_relation_size('many_one') / 8192 - 1) block
  WHERE (gin_page_opaque_info(get_raw_page('many_one', block))).flags = '{data,deleted}';
RESET wal_consistency_checking;
