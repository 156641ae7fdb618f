CREATE EXTENSION pgaudit
SET pgaudit.log = 'all'
CREATE ROLE auditor
CREATE ROLE ann PASSWORD 'secret'
ALTER ROLE ann SET work_mem = '8MB'
ALTER ROLE ann RENAME TO anna
GRANT auditor TO anna
REVOKE auditor FROM anna
DROP ROLE anna
CREATE SCHEMA shop
CREATE TABLE account (id int, name text, pin text)
CREATE TABLE shop."Order" (id int)
CREATE INDEX by_name ON account (name)
REINDEX INDEX by_name
DROP INDEX by_name
ALTER TABLE account ADD note text
COMMENT ON TABLE account IS 'people'
CREATE VIEW names AS SELECT name FROM account
CREATE SEQUENCE numbers
CREATE TYPE mood AS ENUM ('glad')
ALTER TYPE mood ADD VALUE 'sad'
CREATE DOMAIN age AS int
INSERT INTO account VALUES (1, 'a', 'p')
SELECT 1
SELECT * FROM account, shop."Order"
SELECT * FROM account FOR UPDATE
UPDATE account SET name = 'b' WHERE id = 1
TRUNCATE shop."Order"
COPY account TO STDOUT
COPY (SELECT name FROM account) TO STDOUT
PREPARE one (int) AS SELECT name FROM account WHERE id = $1
PREPARE two AS DELETE FROM shop."Order"
EXECUTE one (1)
EXECUTE two
DEALLOCATE one
DEALLOCATE ALL
EXPLAIN SELECT * FROM account
BEGIN
DECLARE c CURSOR FOR SELECT * FROM account
FETCH c
MOVE c
CLOSE c
SAVEPOINT s
LOCK account
ROLLBACK TO s
RELEASE s
SET CONSTRAINTS ALL DEFERRED
COMMIT
SHOW work_mem
RESET work_mem
VACUUM account
ANALYZE account
CHECKPOINT
NOTIFY somebody
DISCARD TEMP
ALTER SYSTEM RESET work_mem
CREATE TABLE copied AS SELECT * FROM account
SELECT * INTO again FROM account
CREATE MATERIALIZED VIEW kept AS SELECT id FROM account
REFRESH MATERIALIZED VIEW kept
DROP TABLE copied, again
CREATE FUNCTION total(int) RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM account); END'
SELECT total(1)
CREATE PROCEDURE clear() LANGUAGE sql AS 'DELETE FROM shop."Order"'
CALL clear()
DO 'BEGIN EXECUTE ''DELETE FROM account WHERE false''; END'
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO shop."Order" VALUES (1); RETURN NEW; END'
CREATE TRIGGER noted AFTER INSERT ON account FOR EACH ROW EXECUTE FUNCTION note()
INSERT INTO account VALUES (2)
DROP TRIGGER noted ON account
CREATE POLICY own ON account USING (true)
ALTER DEFAULT PRIVILEGES GRANT USAGE ON TYPES TO auditor
SET pgaudit.log_relation = on
SELECT * FROM names
SELECT count(*) FROM pg_class
INSERT INTO shop."Order" SELECT id FROM account
SET pgaudit.log_catalog = off
SELECT count(*) FROM pg_class
SELECT count(*) FROM pg_class, account
SELECT 1
GRANT SELECT (pin), UPDATE (pin), DELETE ON account TO auditor
GRANT SELECT ON shop."Order" TO PUBLIC
SET pgaudit.log = 'misc, -misc_set'
SET pgaudit.log = 'misc'
SET pgaudit.log = 'none'
SET pgaudit.role = 'auditor'
SELECT name FROM account
SELECT count(*) FROM account
SELECT pin FROM account
SELECT * FROM shop."Order"
UPDATE account SET name = 'c'
UPDATE account SET name = 'c' WHERE pin = 'p'
UPDATE account SET pin = 'q'
COPY account TO STDOUT
DELETE FROM account
TRUNCATE account
