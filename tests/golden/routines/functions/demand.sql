CREATE TABLE j (id int PRIMARY KEY)
---
INSERT INTO j SELECT generate_series(1, 300)
---
CREATE TABLE log (id int)
---
CREATE FUNCTION note(n int) RETURNS boolean LANGUAGE sql AS 'INSERT INTO log VALUES (n) RETURNING true'
---
CREATE FUNCTION noted() RETURNS bigint LANGUAGE sql AS 'WITH gone AS (DELETE FROM log RETURNING id) SELECT count(*) FROM gone'
---
SELECT id FROM j WHERE note(id) LIMIT 1
---
SELECT noted()
---
SELECT note(id) FROM j LIMIT 2 OFFSET 1
---
SELECT noted()
---
SELECT EXISTS (SELECT FROM j WHERE note(id))
---
SELECT noted()
---
WITH w AS MATERIALIZED (SELECT id FROM j ORDER BY id) SELECT id FROM w WHERE note(id) LIMIT 1
---
SELECT noted()
---
WITH w AS (SELECT id, note(id) FROM j) SELECT id FROM w WHERE id > 2 LIMIT 1
---
SELECT noted()
---
SELECT g FROM generate_series(1, 99) g WHERE note(g) AND g > 0 LIMIT 3
---
SELECT noted()
---
SELECT id FROM j WHERE (SELECT note(id)) LIMIT 2
---
SELECT noted()
---
SELECT id, x FROM j, LATERAL (SELECT note(id) AS x) s LIMIT 2
---
SELECT noted()
---
SELECT * FROM (VALUES (note(1)), (note(2)), (note(3))) v LIMIT 1
---
SELECT noted()
---
DO $$ DECLARE n int; BEGIN SELECT id INTO n FROM j WHERE note(id); END $$
---
SELECT noted()
---
DO $$ DECLARE c CURSOR FOR SELECT note(id) FROM j; b boolean; BEGIN OPEN c; FETCH c INTO b; FETCH c INTO b; END $$
---
SELECT noted()
---
DO $$ DECLARE r record; BEGIN FOR r IN SELECT id FROM j WHERE id <= 4 AND note(id) LOOP INSERT INTO log VALUES (r.id); COMMIT; END LOOP; END $$
---
SELECT noted()
---
WITH w AS (SELECT id, note(id) FROM j WHERE id <= 5) SELECT count(*) FROM w a, w b
---
SELECT noted()
---
CREATE SEQUENCE s
---
SELECT id FROM j WHERE nextval('s') > 0 LIMIT 1
---
SELECT nextval('s')
---
BEGIN
---
DECLARE c CURSOR FOR SELECT id FROM j WHERE note(id)
---
SELECT count(*) FROM log
---
FETCH 2 FROM c
---
DELETE FROM j WHERE id = 3
---
FETCH 1 FROM c
---
SELECT count(*) FROM log
---
ROLLBACK
---
WITH RECURSIVE a (n) AS (SELECT 1 UNION ALL (WITH RECURSIVE b (n) AS (SELECT 5 UNION ALL (SELECT n FROM a UNION ALL SELECT n FROM b)) SELECT n FROM b)) SELECT count(*) FROM (SELECT * FROM a LIMIT 6) s
---
WITH RECURSIVE a (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM a) SELECT (SELECT n FROM a WHERE n > 4 LIMIT 1)
---
DECLARE h CURSOR WITH HOLD FOR SELECT id FROM j WHERE id < 4 AND note(id)
---
FETCH 1 FROM h
---
BEGIN
---
DECLARE k CURSOR WITH HOLD FOR SELECT 1
---
ROLLBACK
---
FETCH 1 FROM h
---
FETCH 1 FROM k
---
FETCH 1 FROM h
---
CLOSE h
---
SELECT noted()
---
CREATE TABLE parent (a int PRIMARY KEY, b int)
---
CREATE TABLE child () INHERITS (parent)
---
INSERT INTO parent VALUES (1, 0)
---
INSERT INTO child VALUES (1, 5)
---
CREATE TABLE whole (a int, b int) PARTITION BY LIST (a)
---
CREATE TABLE one PARTITION OF whole FOR VALUES IN (1)
---
CREATE TABLE two PARTITION OF whole FOR VALUES IN (2)
---
INSERT INTO whole VALUES (1, 0), (2, 5)
---
BEGIN
---
DECLARE c CURSOR FOR SELECT b FROM parent
---
FETCH 1 FROM c
---
UPDATE parent SET b = b + 10 WHERE CURRENT OF c
---
FETCH 1 FROM c
---
UPDATE parent SET b = b + 100 WHERE CURRENT OF c RETURNING b
---
COMMIT
---
SELECT b FROM parent ORDER BY 1
---
BEGIN
---
DECLARE c CURSOR FOR SELECT b FROM whole
---
FETCH 1 FROM c
---
UPDATE whole SET b = b + 10 WHERE CURRENT OF c
---
FETCH 1 FROM c
---
UPDATE whole SET b = b + 100 WHERE CURRENT OF c RETURNING b
---
COMMIT
---
SELECT b FROM whole ORDER BY 1
---
BEGIN
---
DECLARE c CURSOR FOR SELECT count(*) FROM j
---
FETCH 1 FROM c
---
DELETE FROM j WHERE CURRENT OF c
---
ROLLBACK
---
CREATE TEMP TABLE scratch (id serial, a int)
---
BEGIN READ ONLY
---
INSERT INTO scratch (a) VALUES (1), (2)
---
UPDATE scratch SET a = 5 WHERE a = 1
---
SELECT * FROM scratch ORDER BY 1
---
INSERT INTO log VALUES (1)
---
ROLLBACK
---
BEGIN
---
SAVEPOINT s
---
SET TRANSACTION READ ONLY
---
RELEASE s
---
SHOW transaction_read_only
---
SELECT pg_current_xact_id_if_assigned() IS NULL
---
INSERT INTO log VALUES (1)
---
SELECT pg_current_xact_id_if_assigned() = pg_current_xact_id()
---
ROLLBACK
---
SELECT a, b, (a, b) NOT IN (VALUES (1, 1), (2, NULL)), (a, b) IN (SELECT 1, 1 UNION SELECT 3, 3), a NOT IN (SELECT 1 UNION SELECT NULL) FROM (VALUES (1, 1), (1, 2), (2, 2), (NULL, 1), (3, NULL), (4, NULL), (NULL, NULL)) v (a, b)
