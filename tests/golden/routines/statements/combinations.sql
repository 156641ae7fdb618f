DO $$ BEGIN IF to_regrole('combiner') IS NULL THEN CREATE ROLE combiner; END IF; END $$
---
CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  RAISE NOTICE '%', concat_ws(' ', TG_NAME, TG_WHEN, TG_OP, TG_TABLE_NAME, OLD, NEW);
  IF TG_OP = 'DELETE' THEN RETURN OLD; END IF; RETURN NEW; END $$
---
CREATE TABLE readable (id int PRIMARY KEY, v int)
---
INSERT INTO readable VALUES (1, 1), (2, 2), (3, 3)
---
ALTER TABLE readable ENABLE ROW LEVEL SECURITY
---
CREATE POLICY writes ON readable USING (v < 5) WITH CHECK (v < 9)
---
CREATE POLICY changes ON readable AS RESTRICTIVE FOR UPDATE USING (id <> 2)
---
CREATE VIEW readable_too WITH (security_invoker) AS SELECT * FROM readable
---
GRANT ALL ON readable, readable_too TO combiner
---
SET ROLE combiner
---
SELECT id FROM readable ORDER BY id FOR UPDATE
---
SELECT id FROM readable WHERE id = 2 FOR KEY SHARE
---
SELECT id FROM readable_too ORDER BY id FOR SHARE
---
SELECT a.id, b.id FROM readable a JOIN readable b ON b.id = a.id + 1 ORDER BY 1 FOR UPDATE OF a
---
INSERT INTO readable VALUES (4, 7) RETURNING *
---
INSERT INTO readable VALUES (4, 7) ON CONFLICT (id) DO NOTHING
---
INSERT INTO readable VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET v = 7
---
UPDATE readable SET v = 7 WHERE id = 1
---
INSERT INTO readable VALUES (4, 7)
---
RESET ROLE
---
CREATE TABLE late_key (id int PRIMARY KEY, v int UNIQUE DEFERRABLE)
---
INSERT INTO late_key VALUES (1, 1)
---
INSERT INTO late_key VALUES (1, 2) ON CONFLICT DO NOTHING
---
INSERT INTO late_key SELECT 2, 2 WHERE false ON CONFLICT (v) DO NOTHING
---
INSERT INTO late_key VALUES (NULL, 2) ON CONFLICT (v) DO NOTHING
---
INSERT INTO late_key VALUES (1, 2), (2, 2) ON CONFLICT DO NOTHING
---
CREATE TABLE late_parts (id int, v int) PARTITION BY LIST (id)
---
CREATE TABLE late_part PARTITION OF late_parts (UNIQUE (v) DEFERRABLE) DEFAULT
---
INSERT INTO late_parts VALUES (1, 1) ON CONFLICT DO NOTHING
---
CREATE TABLE emptied (id int PRIMARY KEY)
---
CREATE TABLE refers (r int REFERENCES emptied)
---
CREATE TABLE refers_not () INHERITS (refers)
---
INSERT INTO refers_not VALUES (1)
---
TRUNCATE emptied CASCADE
---
SELECT * FROM refers
---
CREATE TABLE deep (k int) PARTITION BY RANGE (k)
---
CREATE TABLE deep_low PARTITION OF deep FOR VALUES FROM (0) TO (5) PARTITION BY LIST (k)
---
CREATE TABLE deep_one PARTITION OF deep_low FOR VALUES IN (1)
---
CREATE TABLE deep_high PARTITION OF deep DEFAULT
---
INSERT INTO deep VALUES (1), (7)
---
CREATE TRIGGER told AFTER DELETE ON deep FOR EACH ROW EXECUTE FUNCTION tell()
---
DELETE FROM deep
---
CREATE TABLE region (id int PRIMARY KEY)
---
CREATE TABLE shop (id int, region int DEFAULT 3 REFERENCES region ON UPDATE CASCADE ON DELETE SET DEFAULT)
  PARTITION BY LIST (region)
---
CREATE TABLE shop_one PARTITION OF shop FOR VALUES IN (1)
---
CREATE TABLE shop_two PARTITION OF shop FOR VALUES IN (2)
---
CREATE TABLE shop_three PARTITION OF shop FOR VALUES IN (3)
---
INSERT INTO region VALUES (1), (3)
---
INSERT INTO shop VALUES (10, 1)
---
UPDATE region SET id = 2 WHERE id = 1
---
SELECT tableoid::regclass, * FROM shop
---
CREATE TRIGGER told BEFORE INSERT OR UPDATE OR DELETE ON shop FOR EACH ROW EXECUTE FUNCTION tell()
---
UPDATE region SET id = 4 WHERE id = 2
---
DELETE FROM region WHERE id = 2
---
SELECT tableoid::regclass, * FROM shop
---
CREATE TABLE listed (k int) PARTITION BY LIST (k)
---
CREATE TABLE listed_rest PARTITION OF listed DEFAULT
---
CREATE TABLE listed_null PARTITION OF listed FOR VALUES IN (NULL)
---
CREATE TABLE listed_middle PARTITION OF listed FOR VALUES IN (3)
---
CREATE TABLE listed_outer PARTITION OF listed FOR VALUES IN (5, 1)
---
INSERT INTO listed VALUES (9), (NULL), (3), (5)
---
CREATE TRIGGER told BEFORE DELETE ON listed FOR EACH ROW EXECUTE FUNCTION tell()
---
DELETE FROM listed
---
CREATE TABLE twice_wrong (v int UNIQUE DEFERRABLE, r int REFERENCES region)
---
INSERT INTO twice_wrong VALUES (1, 3)
---
INSERT INTO twice_wrong VALUES (1, 3), (2, 9)
---
INSERT INTO twice_wrong VALUES (2, 9), (1, 3)
---
INSERT INTO region VALUES (8), (8), (3) ON CONFLICT DO NOTHING RETURNING id
---
CREATE TABLE elder (id int PRIMARY KEY, k int, v int NOT NULL)
---
CREATE TABLE younger (CHECK (k < 7)) INHERITS (elder)
---
INSERT INTO elder VALUES (1, 1, 1), (2, 2, 2)
---
INSERT INTO younger VALUES (1, 3, 3)
---
UPDATE elder SET id = 2, k = 9 WHERE id = 1
---
ALTER TABLE elder ENABLE ROW LEVEL SECURITY
---
CREATE POLICY small ON elder USING (true) WITH CHECK (k < 3)
---
GRANT ALL ON elder TO combiner
---
SET ROLE combiner
---
UPDATE elder SET v = NULL WHERE id = 1
---
RESET ROLE
---
CREATE VIEW small_elders AS SELECT * FROM elder WHERE k < 7 WITH CHECK OPTION
---
UPDATE small_elders SET k = k + 6
---
CREATE FUNCTION drop_second() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  DELETE FROM elder WHERE id = 2; RETURN NULL; END $$
---
CREATE TRIGGER early BEFORE UPDATE ON elder EXECUTE FUNCTION drop_second()
---
UPDATE elder SET v = NULL
---
UPDATE ONLY elder SET v = NULL WHERE id = 2
---
UPDATE elder SET v = 0
---
UPDATE ONLY elder SET v = 0 WHERE id = 2
---
CREATE TABLE meddled (id int PRIMARY KEY)
---
INSERT INTO meddled VALUES (1)
---
CREATE FUNCTION replace_first() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  UPDATE meddled SET id = 2 WHERE id = 1; RETURN NULL; END $$
---
CREATE TRIGGER early BEFORE DELETE ON meddled EXECUTE FUNCTION replace_first()
---
DELETE FROM meddled WHERE id = 1
---
DELETE FROM meddled WHERE id = 2 RETURNING id
---
SELECT * FROM meddled
