CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  RAISE NOTICE '% % % % on %: % -> %', TG_NAME, TG_WHEN, TG_LEVEL, TG_OP, TG_TABLE_NAME, OLD, NEW;
  RETURN coalesce(NEW, OLD); END $$
---
CREATE FUNCTION tell_new() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  RAISE NOTICE '% on %: %', TG_NAME, TG_TABLE_NAME, (SELECT string_agg(fresh::text, ' ' ORDER BY fresh::text) FROM fresh);
  RETURN NULL; END $$
---
CREATE TABLE switch (is_on bool)
---
INSERT INTO switch VALUES (true)
---
CREATE FUNCTION is_on() RETURNS bool LANGUAGE sql AS 'SELECT is_on FROM switch'
---
CREATE TABLE note (id int PRIMARY KEY, size int, twice int GENERATED ALWAYS AS (size * 2) STORED)
---
CREATE CONSTRAINT TRIGGER late AFTER INSERT ON note INITIALLY DEFERRED FOR EACH ROW WHEN (is_on()) EXECUTE FUNCTION tell()
---
BEGIN
---
INSERT INTO note VALUES (1, 1)
---
UPDATE switch SET is_on = false
---
INSERT INTO note VALUES (2, 2)
---
COMMIT
---
UPDATE switch SET is_on = true
---
BEGIN
---
INSERT INTO note VALUES (3, 3)
---
SET CONSTRAINTS late IMMEDIATE
---
INSERT INTO note VALUES (4, 4)
---
SET CONSTRAINTS late DEFERRED
---
INSERT INTO note VALUES (5, 5)
---
DROP TRIGGER late ON note
---
COMMIT
---
CREATE FUNCTION count_down() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  RAISE NOTICE 'at %', NEW.size;
  IF NEW.size > 0 THEN INSERT INTO note VALUES (NEW.id + 1, NEW.size - 1); END IF;
  RETURN NULL; END $$
---
CREATE CONSTRAINT TRIGGER again AFTER INSERT ON note INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION count_down()
---
INSERT INTO note VALUES (10, 2)
---
DROP TRIGGER again ON note
---
CREATE TRIGGER top AFTER INSERT ON note FOR EACH ROW WHEN (pg_trigger_depth() = 0) EXECUTE FUNCTION count_down()
---
INSERT INTO note VALUES (20, 5)
---
DROP TRIGGER top ON note
---
CREATE TRIGGER derived AFTER UPDATE OF twice ON note FOR EACH ROW EXECUTE FUNCTION tell()
---
UPDATE note SET id = 0 WHERE id = 1
---
UPDATE note SET size = 7 WHERE id = 0
---
CREATE TRIGGER first BEFORE UPDATE ON note FOR EACH ROW EXECUTE FUNCTION tell()
---
UPDATE note SET size = 8 WHERE id = 0
---
CREATE TABLE stock (id int PRIMARY KEY, amount int) PARTITION BY RANGE (id)
---
CREATE TABLE stock_low PARTITION OF stock FOR VALUES FROM (0) TO (10)
---
CREATE TABLE stock_high (amount int, id int NOT NULL)
---
ALTER TABLE stock ATTACH PARTITION stock_high FOR VALUES FROM (10) TO (20)
---
CREATE TRIGGER added AFTER INSERT ON stock REFERENCING NEW TABLE AS fresh EXECUTE FUNCTION tell_new()
---
CREATE TRIGGER changed AFTER UPDATE ON stock REFERENCING NEW TABLE AS fresh EXECUTE FUNCTION tell_new()
---
CREATE TRIGGER each AFTER INSERT OR UPDATE OR DELETE ON stock FOR EACH ROW EXECUTE FUNCTION tell()
---
INSERT INTO stock VALUES (1, 1), (11, 1), (2, 1)
---
INSERT INTO stock VALUES (1, 5), (12, 5), (11, 5) ON CONFLICT (id) DO UPDATE SET amount = stock.amount + excluded.amount
---
INSERT INTO stock VALUES (1, 5) ON CONFLICT (id) DO UPDATE SET id = 15
---
CREATE FUNCTION restock() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  IF NEW.amount < 0 THEN RETURN NULL; END IF;
  IF NEW.amount = 0 THEN NEW.id := 3; END IF;
  NEW.amount := NEW.amount + 100;
  RETURN NEW; END $$
---
CREATE TRIGGER restock BEFORE INSERT ON stock_high FOR EACH ROW EXECUTE FUNCTION restock()
---
UPDATE stock SET id = 13 WHERE id = 1 RETURNING tableoid::regclass, *
---
WITH moved AS (UPDATE stock SET id = 14, amount = -1 WHERE id = 2 RETURNING id) SELECT count(*) FROM moved
---
INSERT INTO stock VALUES (15, 0)
---
DROP TRIGGER restock ON stock_high
---
CREATE TRIGGER restock BEFORE INSERT ON stock FOR EACH ROW EXECUTE FUNCTION restock()
---
INSERT INTO stock VALUES (15, 0)
---
DROP TRIGGER restock ON stock
---
CREATE TRIGGER opening BEFORE INSERT OR UPDATE OR DELETE ON stock EXECUTE FUNCTION tell()
---
CREATE TRIGGER closing AFTER DELETE ON stock EXECUTE FUNCTION tell()
---
CREATE TRIGGER early BEFORE INSERT OR UPDATE OR DELETE ON stock FOR EACH ROW EXECUTE FUNCTION tell()
---
MERGE INTO stock USING (VALUES (11), (12), (13), (14)) AS given (id) ON stock.id = given.id
  WHEN MATCHED AND given.id = 12 THEN DELETE
  WHEN MATCHED AND given.id = 13 THEN UPDATE SET id = 3
  WHEN MATCHED THEN UPDATE SET amount = (SELECT count(*) FROM stock)
  WHEN NOT MATCHED THEN INSERT VALUES (given.id, 0)
---
WITH first AS (INSERT INTO stock VALUES (5, 5) RETURNING id) INSERT INTO stock SELECT id + 1, 6 FROM first
---
CREATE TABLE line (id int PRIMARY KEY, size int CHECK (size > 0))
---
INSERT INTO line VALUES (1, 1), (2, 1), (3, 1)
---
INSERT INTO line VALUES (1, 1), (4, 0)
---
CREATE FUNCTION tell_left() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  RAISE NOTICE '% left', (SELECT count(*) FROM line);
  RETURN OLD; END $$
---
CREATE TRIGGER leaving BEFORE DELETE ON line FOR EACH ROW EXECUTE FUNCTION tell_left()
---
DELETE FROM line
