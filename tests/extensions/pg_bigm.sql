CREATE TABLE words AS SELECT g AS id, md5(g::text) AS w FROM generate_series(1, 5000) g;
CREATE INDEX words_w ON words USING gin (w gin_bigm_ops);
INSERT INTO words SELECT g, md5(g::text) FROM generate_series(5001, 9000) g;
-- check
SELECT count(*), sum(id) FROM words WHERE w LIKE '%abc%';
