CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  RAISE NOTICE '% % % % on %: % -> %, depth %', TG_NAME, TG_WHEN, TG_LEVEL, TG_OP, TG_TABLE_NAME, OLD, NEW, pg_trigger_depth();
  RETURN coalesce(NEW, OLD); END $$
---
CREATE FUNCTION tell_old() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  RAISE NOTICE '% on %: %', TG_NAME, TG_TABLE_NAME, (SELECT string_agg(gone::text, ' ' ORDER BY gone::text) FROM gone);
  RETURN NULL; END $$
---
CREATE TABLE author (id int PRIMARY KEY)
---
CREATE TABLE book (id int PRIMARY KEY, author int DEFAULT 9 REFERENCES author ON DELETE CASCADE ON UPDATE CASCADE)
---
INSERT INTO author VALUES (1), (2), (3), (4), (5), (9)
---
INSERT INTO book VALUES (10, 1), (11, 1), (20, 2), (30, 3), (40, 4)
---
CREATE TRIGGER a_before BEFORE UPDATE OR DELETE ON book EXECUTE FUNCTION tell()
---
CREATE TRIGGER b_each BEFORE UPDATE OR DELETE ON book FOR EACH ROW EXECUTE FUNCTION tell()
---
CREATE TRIGGER c_each AFTER UPDATE OR DELETE ON book FOR EACH ROW EXECUTE FUNCTION tell()
---
CREATE TRIGGER d_after AFTER DELETE ON book REFERENCING OLD TABLE AS gone EXECUTE FUNCTION tell_old()
---
CREATE TRIGGER e_after AFTER UPDATE OF author ON book EXECUTE FUNCTION tell()
---
CREATE TRIGGER own AFTER UPDATE OR DELETE ON author FOR EACH ROW EXECUTE FUNCTION tell()
---
CREATE TRIGGER "Early" AFTER DELETE ON author FOR EACH ROW EXECUTE FUNCTION tell()
---
DELETE FROM author WHERE id < 3
---
DELETE FROM author WHERE id = 5
---
UPDATE author SET id = id + 10 WHERE id < 5
---
UPDATE author SET id = id WHERE id = 13
---
SELECT * FROM book ORDER BY id
---
CREATE TABLE folder (id int PRIMARY KEY, parent int REFERENCES folder ON DELETE CASCADE)
---
CREATE TRIGGER first BEFORE DELETE ON folder EXECUTE FUNCTION tell()
---
CREATE TRIGGER last AFTER DELETE ON folder REFERENCING OLD TABLE AS gone EXECUTE FUNCTION tell_old()
---
INSERT INTO folder VALUES (1, NULL), (2, 1), (3, 2), (4, 3), (5, NULL), (6, 5), (7, 6)
---
DELETE FROM folder WHERE id = 1
---
CREATE TRIGGER each AFTER DELETE ON folder REFERENCING OLD TABLE AS gone FOR EACH ROW EXECUTE FUNCTION tell_old()
---
DELETE FROM folder WHERE id = 5
---
CREATE TABLE region (id int PRIMARY KEY) PARTITION BY RANGE (id)
---
CREATE TABLE region_low PARTITION OF region FOR VALUES FROM (0) TO (10)
---
CREATE TABLE region_high PARTITION OF region FOR VALUES FROM (10) TO (100) PARTITION BY RANGE (id)
---
CREATE TABLE region_teens PARTITION OF region_high FOR VALUES FROM (10) TO (20)
---
CREATE TABLE region_rest PARTITION OF region_high FOR VALUES FROM (20) TO (100)
---
CREATE TABLE shop (name text, region int DEFAULT 50 REFERENCES region ON UPDATE CASCADE ON DELETE SET DEFAULT) PARTITION BY LIST (region)
---
CREATE TABLE shop_one PARTITION OF shop FOR VALUES IN (1, 2)
---
CREATE TABLE shop_other (region int, name text)
---
ALTER TABLE shop ATTACH PARTITION shop_other DEFAULT
---
INSERT INTO region VALUES (1), (2), (50)
---
INSERT INTO shop VALUES ('north', 1), ('south', 2)
---
CREATE TRIGGER each AFTER INSERT OR UPDATE OR DELETE ON shop FOR EACH ROW EXECUTE FUNCTION tell()
---
CREATE TRIGGER whole AFTER UPDATE ON shop REFERENCING OLD TABLE AS gone EXECUTE FUNCTION tell_old()
---
UPDATE region SET id = 15 WHERE id = 1
---
DELETE FROM region WHERE id = 2
---
SELECT tableoid::regclass, * FROM shop ORDER BY name
---
DO $$ BEGIN DELETE FROM region WHERE id = 50; EXCEPTION WHEN foreign_key_violation THEN RAISE NOTICE 'the default is gone'; END $$
---
CREATE TABLE depot (region int REFERENCES region_teens ON DELETE CASCADE ON UPDATE RESTRICT)
---
INSERT INTO depot VALUES (15)
---
UPDATE region SET id = 25 WHERE id = 15
---
SELECT (SELECT count(*) FROM depot), (SELECT region FROM shop WHERE name = 'north')
---
CREATE TABLE office (region int REFERENCES region_high ON UPDATE CASCADE)
---
UPDATE region SET id = 3 WHERE id = 25
---
CREATE TABLE rank (id int PRIMARY KEY, amount numeric UNIQUE)
---
CREATE TABLE holder (rank int REFERENCES rank ON UPDATE CASCADE, amount numeric REFERENCES rank (amount) ON UPDATE CASCADE)
---
INSERT INTO rank VALUES (2, 2.0), (1, 1.0)
---
INSERT INTO holder VALUES (1, 1.0), (2, 2.0)
---
CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'
---
CREATE TRIGGER each AFTER UPDATE ON rank FOR EACH ROW EXECUTE FUNCTION nothing()
---
UPDATE rank SET id = id + 1, amount = amount * 1.0
---
SELECT * FROM holder ORDER BY rank
---
CREATE TABLE code (id int PRIMARY KEY)
---
CREATE TABLE coded (code int REFERENCES code ON UPDATE RESTRICT)
---
INSERT INTO code VALUES (2), (1)
---
INSERT INTO coded VALUES (2)
---
UPDATE code SET id = id + 1
---
CREATE TABLE pair (a int, b int, PRIMARY KEY (a, b))
---
CREATE TABLE half (a int, b int, FOREIGN KEY (a, b) REFERENCES pair MATCH FULL DEFERRABLE INITIALLY DEFERRED)
---
BEGIN
---
INSERT INTO half VALUES (1, NULL)
---
UPDATE half SET a = NULL
---
COMMIT
---
INSERT INTO half VALUES (1, NULL)
---
INSERT INTO pair VALUES (1, 1), (2, 2)
---
INSERT INTO half VALUES (1, 1), (2, 2)
---
BEGIN
---
DELETE FROM pair WHERE a = 1
---
TRUNCATE half
---
COMMIT
---
INSERT INTO half VALUES (2, 2)
---
BEGIN
---
DELETE FROM pair
---
DROP TABLE half
---
COMMIT
---
CREATE ROLE keeper_of_books
---
ALTER TABLE book OWNER TO keeper_of_books
---
CREATE OR REPLACE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  RAISE NOTICE '% as the owner: %', TG_NAME, current_user = 'keeper_of_books';
  RETURN coalesce(NEW, OLD); END $$
---
UPDATE author SET id = 3 WHERE id = 13
---
DROP TABLE book
---
DROP ROLE keeper_of_books
