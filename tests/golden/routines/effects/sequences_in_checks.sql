CREATE SEQUENCE s
---
CREATE TABLE t (id int PRIMARY KEY, a bigint, b bigint)
---
CREATE TABLE numbered (id int PRIMARY KEY, a bigint DEFAULT nextval('s'))
---
CREATE VIEW v AS SELECT * FROM t WHERE nextval('s') > 0 WITH CHECK OPTION
---
CREATE VIEW skipping AS SELECT * FROM t WHERE nextval('s') <> 3 WITH CHECK OPTION
---
CREATE VIEW current AS SELECT * FROM t WHERE a = currval('s') WITH CHECK OPTION
---
CREATE VIEW nested AS SELECT * FROM t WHERE (SELECT nextval('s') + id) > 0 WITH CHECK OPTION
---
CREATE VIEW numbering AS SELECT * FROM numbered WHERE nextval('s') > 0 WITH CHECK OPTION
---
CREATE TABLE parted (id int, a bigint) PARTITION BY RANGE (id)
---
CREATE TABLE part PARTITION OF parted (CHECK (nextval('s') > 0)) FOR VALUES FROM (0) TO (100)
---
INSERT INTO t SELECT generate_series(1, 3)
---
INSERT INTO parted SELECT generate_series(1, 3)
---
BEGIN
---
SELECT setval('s', 1, false)
---
UPDATE skipping SET a = id RETURNING id
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
SELECT setval('s', 1, false)
---
UPDATE nested SET a = id RETURNING nextval('s')
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
SELECT setval('s', 1, false)
---
INSERT INTO v SELECT i, nextval('s') FROM generate_series(4, 6) i
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
SELECT setval('s', 1, false)
---
INSERT INTO nested SELECT i, nextval('s') FROM generate_series(4, 6) i
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
SELECT setval('s', 1, false)
---
INSERT INTO current SELECT i, nextval('s') FROM generate_series(4, 6) i
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
SELECT setval('s', 1, false)
---
INSERT INTO v SELECT i FROM generate_series(4, 6) i RETURNING nextval('s')
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
SELECT setval('s', 1, false)
---
INSERT INTO numbering SELECT i FROM generate_series(4, 6) i
---
SELECT * FROM numbered ORDER BY id
---
ROLLBACK
---
BEGIN
---
SELECT setval('s', 1, false)
---
INSERT INTO v VALUES (1), (2), (3) ON CONFLICT (id) DO UPDATE SET a = nextval('s')
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
SELECT setval('s', 1, false)
---
INSERT INTO t VALUES (1), (2), (3) ON CONFLICT (id) DO UPDATE SET a = nextval('s') WHERE nextval('s') > 0
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
SELECT setval('s', 1, false)
---
INSERT INTO t SELECT i, nextval('s') FROM generate_series(4, 6) i RETURNING (SELECT nextval('s') + id)
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
SELECT setval('s', 1, false)
---
DELETE FROM t WHERE nextval('s') > 0 RETURNING (SELECT nextval('s') + id)
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
SELECT setval('s', 1, false)
---
UPDATE parted SET a = nextval('s')
---
SELECT * FROM parted ORDER BY id
---
ROLLBACK
---
BEGIN
---
SELECT setval('s', 1, false)
---
MERGE INTO numbered USING generate_series(1, 4) i ON id = i WHEN NOT MATCHED AND i % 2 = 0 THEN INSERT VALUES (i) WHEN NOT MATCHED THEN INSERT VALUES (-i)
---
SELECT * FROM numbered ORDER BY id
---
ROLLBACK
---
BEGIN
---
SELECT setval('s', 1, false)
---
MERGE INTO t USING generate_series(2, 5) i ON id = i WHEN MATCHED THEN UPDATE SET a = nextval('s') WHEN NOT MATCHED THEN INSERT VALUES (i, nextval('s'))
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
ALTER TABLE t ENABLE ROW LEVEL SECURITY
---
GRANT ALL ON t, s TO pg_monitor
---
CREATE POLICY p ON t USING (true) WITH CHECK (nextval('s') > 0)
---
SELECT setval('s', 1, false)
---
SET LOCAL ROLE pg_monitor
---
UPDATE t SET a = nextval('s')
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
ALTER TABLE t ENABLE ROW LEVEL SECURITY
---
GRANT ALL ON t, s TO pg_monitor
---
CREATE POLICY p ON t USING (true) WITH CHECK (nextval('s') > 0)
---
SELECT setval('s', 1, false)
---
SET LOCAL ROLE pg_monitor
---
INSERT INTO t SELECT i, nextval('s') FROM generate_series(4, 6) i
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
---
BEGIN
---
ALTER TABLE t ENABLE ROW LEVEL SECURITY
---
GRANT ALL ON t, s TO pg_monitor
---
CREATE POLICY p ON t USING (true) WITH CHECK (nextval('s') > 0)
---
SELECT setval('s', 1, false)
---
SET LOCAL ROLE pg_monitor
---
MERGE INTO t USING generate_series(2, 5) i ON id = i WHEN MATCHED THEN UPDATE SET a = nextval('s')
---
SELECT * FROM t ORDER BY id
---
ROLLBACK
