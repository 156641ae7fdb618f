CREATE SEQUENCE s
---
CREATE TABLE t (id int PRIMARY KEY, a int, b int)
---
INSERT INTO t SELECT generate_series(101, 103)
---
CREATE FUNCTION by_nextval() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.b := nextval('s'); RETURN NEW; END $$
---
CREATE FUNCTION by_currval() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.b := currval('s'); RETURN NEW; END $$
---
BEGIN
---
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION by_nextval()
---
SELECT setval('s', 1, false)
---
INSERT INTO t SELECT nextval('s') FROM generate_series(1, 3)
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION by_nextval()
---
SELECT setval('s', 1, false)
---
INSERT INTO t VALUES (nextval('s')), (nextval('s'))
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION by_nextval()
---
SELECT setval('s', 1, false)
---
WITH n AS (SELECT nextval('s') FROM generate_series(1, 3)) INSERT INTO t TABLE n
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION by_nextval()
---
SELECT setval('s', 1, false)
---
UPDATE t SET a = 1 WHERE nextval('s') % 2 = 1
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION by_nextval()
---
SELECT setval('s', 1, false)
---
UPDATE t SET a = nextval('s')
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION by_nextval()
---
SELECT setval('s', 1, false)
---
MERGE INTO t USING (SELECT nextval('s') AS n FROM generate_series(1, 3)) q ON false WHEN NOT MATCHED THEN INSERT VALUES (n)
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION by_currval()
---
SELECT setval('s', 1, false)
---
INSERT INTO t SELECT nextval('s') FROM generate_series(1, 3)
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION by_currval()
---
SELECT setval('s', 1, false)
---
INSERT INTO t VALUES (nextval('s')), (nextval('s'))
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION by_currval()
---
SELECT setval('s', 1, false)
---
WITH n AS (SELECT nextval('s') FROM generate_series(1, 3)) INSERT INTO t TABLE n
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION by_currval()
---
SELECT setval('s', 1, false)
---
UPDATE t SET a = 1 WHERE nextval('s') % 2 = 1
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION by_currval()
---
SELECT setval('s', 1, false)
---
UPDATE t SET a = nextval('s')
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION by_currval()
---
SELECT setval('s', 1, false)
---
MERGE INTO t USING (SELECT nextval('s') AS n FROM generate_series(1, 3)) q ON false WHEN NOT MATCHED THEN INSERT VALUES (n)
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON t FOR EACH ROW WHEN (nextval('s') > 0) EXECUTE FUNCTION by_currval()
---
SELECT setval('s', 1, false)
---
INSERT INTO t SELECT nextval('s') FROM generate_series(1, 3)
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON t FOR EACH ROW WHEN (nextval('s') > 0) EXECUTE FUNCTION by_currval()
---
SELECT setval('s', 1, false)
---
UPDATE t SET a = nextval('s')
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
CREATE TRIGGER stamp AFTER INSERT OR UPDATE ON t FOR EACH ROW WHEN (nextval('s') > 0) EXECUTE FUNCTION by_currval()
---
SELECT setval('s', 1, false)
---
INSERT INTO t SELECT nextval('s') FROM generate_series(1, 3)
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
CREATE TRIGGER stamp AFTER INSERT OR UPDATE ON t FOR EACH ROW WHEN (nextval('s') > 0) EXECUTE FUNCTION by_currval()
---
SELECT setval('s', 1, false)
---
UPDATE t SET a = nextval('s')
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
