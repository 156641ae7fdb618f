CREATE TABLE t (id int PRIMARY KEY, n int, a text, b text, c text)
---
INSERT INTO t SELECT g, 0 FROM generate_series(1, 50) g
---
CREATE TABLE mark AS SELECT max(xmin::text::bigint) AS x FROM t
---
UPDATE t SET n = 1 WHERE id <= 10
---
SELECT count(*) FROM t WHERE xmin::text::bigint > (SELECT x FROM mark)
---
SELECT count(*) FROM t GROUP BY xmin ORDER BY 1
---
SELECT * FROM t WHERE age(xmin) < (SELECT age(x::text::xid) FROM mark) AND age(xmin) > 0 ORDER BY id DESC LIMIT 2
---
SELECT txid_snapshot_xmin(txid_current_snapshot()) >> 32, age('1'::xid), age('2'::xid)
---
CREATE TABLE outbox (n serial, tx xid8 DEFAULT pg_current_xact_id())
---
CREATE INDEX ON outbox (tx)
---
INSERT INTO outbox DEFAULT VALUES
---
INSERT INTO outbox VALUES (7, pg_current_xact_id())
---
SELECT n, pg_xact_status(tx), xmin = tx::xid, pg_visible_in_snapshot(tx, pg_current_snapshot()) FROM outbox ORDER BY n
---
SELECT pg_visible_in_snapshot(pg_current_xact_id(), pg_current_snapshot())
---
BEGIN
---
SELECT count(xmin), min(age(xmin)) > 0, pg_current_snapshot() IS NULL, txid_current_if_assigned() FROM t
---
INSERT INTO outbox DEFAULT VALUES RETURNING pg_xact_status(tx)
---
SELECT n FROM outbox WHERE n = 2 AND tx < pg_snapshot_xmin(pg_current_snapshot())
---
UPDATE t SET n = 2 WHERE id = 20
---
SELECT id FROM t WHERE xmin = pg_current_xact_id()::xid
---
COMMIT
---
SELECT id FROM t JOIN outbox o ON t.xmin = o.xmin
---
CREATE SEQUENCE kept
---
BEGIN
---
SELECT setval('kept', txid_current()) > 0
---
ROLLBACK
---
SELECT txid_status(currval('kept'))
---
BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY
---
SAVEPOINT s
---
SELECT txid_current() > 0
---
ROLLBACK TO s
---
SELECT set_config('my.id', txid_current_if_assigned()::text, false) IS NULL
---
COMMIT
---
SELECT txid_status(current_setting('my.id')::bigint), txid_status(0), txid_status(1), txid_status(2), txid_status(3)
---
SELECT txid_status(4000000000)
---
SELECT DISTINCT pg_xact_status(xmin::text::xid8) FROM t
---
CREATE TABLE seen AS SELECT id, xmin AS was FROM t
---
UPDATE t SET n = n WHERE id = 1
---
SELECT id FROM t JOIN seen USING (id) WHERE t.xmin <> was
---
UPDATE t SET n = 5 FROM seen WHERE t.id = seen.id AND t.id < 3 AND t.xmin = was RETURNING t.id, t.xmin = was
---
DELETE FROM t WHERE id = 3 RETURNING xmin = (SELECT was FROM seen WHERE id = 3)
---
INSERT INTO t VALUES (1), (4) ON CONFLICT (id) DO UPDATE SET n = 9 WHERE t.xmin = (SELECT was FROM seen WHERE id = t.id) RETURNING id, xmin = pg_current_xact_id()::xid
---
MERGE INTO t USING seen ON t.id = seen.id AND t.id IN (4, 5) AND t.xmin = was WHEN MATCHED THEN UPDATE SET n = 77
---
SELECT id FROM t WHERE n = 77
---
SELECT t.xmin = was FROM t JOIN seen USING (id) WHERE id = 6 FOR UPDATE OF t
---
ALTER TABLE t ADD d int DEFAULT 4
---
CREATE INDEX ON t (n)
---
CREATE VIEW versions AS SELECT id, xmin AS version FROM t WHERE n = 0
---
SELECT count(*) FROM versions JOIN seen USING (id) WHERE version = was
---
DO $$ DECLARE x xid; BEGIN FOR i IN 1..3 LOOP SELECT xmin INTO x FROM t WHERE id = 8; UPDATE t SET n = n + 1 WHERE id = 8 AND xmin = x RETURNING xmin INTO STRICT x; COMMIT; RAISE NOTICE '%', pg_xact_status(x::text::xid8); END LOOP; END $$
---
CREATE TABLE p (id int PRIMARY KEY, n int) PARTITION BY RANGE (id)
---
CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (10)
---
CREATE TABLE p2 PARTITION OF p FOR VALUES FROM (10) TO (20)
---
INSERT INTO p VALUES (1, 0), (11, 0)
---
SELECT set_config('my.id', xmin::text, false) IS NULL FROM p WHERE id = 11
---
UPDATE p SET n = 1 WHERE id = 1 AND xmin = current_setting('my.id')::xid RETURNING xmin = pg_current_xact_id()::xid
---
INSERT INTO p VALUES (1), (11) ON CONFLICT (id) DO UPDATE SET n = 2 WHERE p.xmin = current_setting('my.id')::xid RETURNING id
---
BEGIN
---
CREATE TABLE fresh AS SELECT id FROM t
---
ALTER TABLE fresh ADD tx bigint DEFAULT txid_current()
---
SELECT DISTINCT xmin = pg_current_xact_id()::xid, age(xmin) FROM fresh
---
DECLARE held CURSOR WITH HOLD FOR SELECT xmin = pg_current_xact_id()::xid FROM p
---
COMMIT
---
FETCH ALL held
---
CLOSE held
---
SELECT DISTINCT xmin::text = tx::text, txid_status(tx) FROM fresh
---
SELECT '7:4294967296:'::pg_snapshot
---
DO $$ DECLARE a bigint; b bigint; c bigint; s txid_snapshot; BEGIN a := txid_current(); COMMIT; b := txid_current(); ROLLBACK AND CHAIN; s := txid_current_snapshot(); BEGIN c := txid_current(); PERFORM 1 / 0; EXCEPTION WHEN OTHERS THEN NULL; END; RAISE NOTICE '% % % % %', a < b, c = txid_current(), txid_status(a), txid_status(b), txid_visible_in_snapshot(a, s); END $$
