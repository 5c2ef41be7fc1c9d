CREATE TABLE texts AS SELECT g AS id, timestamp '2020-01-01' + g * interval '1 minute' AS t, to_tsvector('simple', 'word' || g % 100 || ' other' || g % 7 || ' third' || g) AS v FROM generate_series(1, 5000) g;
CREATE INDEX texts_v ON texts USING rum (v rum_tsvector_ops);
CREATE INDEX texts_vt ON texts USING rum (v rum_tsvector_addon_ops, t) WITH (attach = 't', to = 'v');
INSERT INTO texts SELECT g, timestamp '2021-01-01' + g * interval '1 minute', to_tsvector('simple', 'word' || g % 100 || ' later' || g) FROM generate_series(5001, 9000) g;
DELETE FROM texts WHERE id % 5 = 0;
VACUUM texts;
-- check
SELECT count(*), sum(id) FROM texts WHERE v @@ to_tsquery('simple', 'word7 & !other3');
SELECT id FROM texts WHERE v @@ to_tsquery('simple', 'word9') ORDER BY t <=> timestamp '2020-01-02', id LIMIT 5;
