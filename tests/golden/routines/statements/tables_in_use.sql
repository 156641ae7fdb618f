CREATE TABLE owner (id int PRIMARY KEY)
---
CREATE TABLE pet (name text UNIQUE INITIALLY DEFERRED, owner int REFERENCES owner INITIALLY DEFERRED)
---
INSERT INTO owner VALUES (1), (2)
---
CREATE FUNCTION attempt(statement text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN
  EXECUTE statement; RAISE 'done'; EXCEPTION WHEN others THEN RETURN SQLERRM; END $$
---
CREATE TABLE statements (text text)
---
INSERT INTO statements VALUES ('ALTER TABLE pet ADD age int'), ('ALTER TABLE pet DROP CONSTRAINT pet_owner_fkey'),
  ('CREATE INDEX ON pet (owner)'), ('DROP TABLE pet'), ('TRUNCATE pet'), ('ALTER TABLE pet RENAME TO animal'),
  ('ALTER TABLE owner ADD age int')
---
BEGIN
---
INSERT INTO pet VALUES ('Rex', 1)
---
SELECT text, attempt(text) FROM statements ORDER BY 1
---
SET CONSTRAINTS ALL IMMEDIATE
---
SELECT text, attempt(text) FROM statements ORDER BY 1
---
COMMIT
---
BEGIN
---
DELETE FROM owner WHERE id = 2
---
SELECT text, attempt(text) FROM statements ORDER BY 1
---
COMMIT
---
BEGIN
---
UPDATE pet SET name = 'Max'
---
SELECT attempt('ALTER TABLE pet ADD age int')
---
COMMIT
---
CREATE TABLE tag (name text UNIQUE INITIALLY DEFERRED)
---
BEGIN
---
INSERT INTO tag VALUES ('a'), ('a')
---
ALTER TABLE tag DROP CONSTRAINT tag_name_key
---
ROLLBACK
---
SELECT attempt('TRUNCATE pet') FROM pet
---
SELECT attempt('TRUNCATE tag') FROM pet
---
CREATE FUNCTION meddle() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  RAISE NOTICE '%', attempt(TG_ARGV[0]); RETURN NEW; END $$
---
CREATE TABLE visit (day int) PARTITION BY LIST (day)
---
CREATE TABLE visit_1 PARTITION OF visit FOR VALUES IN (1)
---
CREATE TRIGGER a BEFORE INSERT ON visit EXECUTE FUNCTION meddle('CREATE TABLE visit_2 PARTITION OF visit DEFAULT')
---
CREATE TRIGGER b BEFORE INSERT ON visit FOR EACH ROW EXECUTE FUNCTION meddle('CREATE INDEX ON visit_1 (day)')
---
CREATE TRIGGER c AFTER INSERT ON visit EXECUTE FUNCTION meddle('ALTER TABLE visit ADD hour int')
---
INSERT INTO visit VALUES (1)
---
DO $$ BEGIN PERFORM FROM visit; ALTER TABLE visit ADD hour int; END $$
---
BEGIN
---
INSERT INTO pet VALUES ('Stray', 5)
---
DROP TABLE owner CASCADE
---
COMMIT
---
SELECT * FROM pet ORDER BY 1
