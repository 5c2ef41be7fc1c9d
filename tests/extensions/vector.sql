CREATE TABLE items AS SELECT g AS id, ARRAY[g % 50, g / 50, g % 7]::vector(3) AS v FROM generate_series(1, 3000) g;
CREATE TABLE listed AS TABLE items;
CREATE INDEX items_v ON items USING hnsw (v vector_l2_ops);
CREATE INDEX listed_v ON listed USING ivfflat (v vector_l2_ops) WITH (lists = 10);
INSERT INTO items SELECT g, ARRAY[g % 50, g / 50, g % 7] FROM generate_series(3001, 4000) g;
INSERT INTO listed SELECT * FROM items WHERE id > 3000;
DELETE FROM items WHERE id % 5 = 0;
VACUUM items;
-- check
SET hnsw.ef_search = 1000;
SET ivfflat.probes = 10;
SELECT id FROM items ORDER BY v <-> '[20.31, 70.17, 3.05]' LIMIT 3;
SELECT id FROM listed ORDER BY v <-> '[20.31, 70.17, 3.05]' LIMIT 3;
