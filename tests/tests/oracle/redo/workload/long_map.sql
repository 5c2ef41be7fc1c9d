-- A visibility map of more than one page. Each row has a page of its own.
CREATE TABLE long (v text) WITH (fillfactor = 10, autovacuum_enabled = off);
ALTER TABLE long ALTER v SET STORAGE PLAIN;
INSERT INTO long SELECT repeat('l', 450) FROM generate_series(1, 33500);
VACUUM (FREEZE) long;
UPDATE long SET v = repeat('m', 7900) WHERE ctid IN ('(10,1)', '(33000,1)');
-- Updates from one all-visible page to another, whose bits are on the same page of the map or on different ones.
DELETE FROM long WHERE ctid BETWEEN '(20,0)' AND '(30,0)';
VACUUM (FREEZE) long;
UPDATE long SET v = repeat('m', 7900) WHERE ctid IN ('(40,1)', '(32700,1)', '(32701,1)');
-- Truncations clear the map's tail.
DELETE FROM long WHERE ctid > '(32800,0)';
VACUUM long;
DELETE FROM long WHERE ctid > '(100,0)';
VACUUM long;
