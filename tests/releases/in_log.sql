-- The part of the sample database that only the nodes' logs have.
UPDATE indexed SET word = upper(word), tags = tags || 1000 WHERE id % 10 = 0;
DELETE FROM indexed WHERE id % 33 = 0;
INSERT INTO shrunk SELECT generate_series(5001, 5400);
INSERT INTO toasted SELECT reverse(long) FROM toasted;
DROP TABLE dropped;
CREATE TABLE recent AS SELECT n, n * n AS square FROM generate_series(1, 300) n;
BEGIN;
DELETE FROM recent;
ROLLBACK;
