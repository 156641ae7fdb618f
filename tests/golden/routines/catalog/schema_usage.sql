CREATE ROLE shut_out
---
CREATE SCHEMA s
---
CREATE SCHEMA lobby
---
GRANT ALL ON SCHEMA s, lobby TO shut_out
---
SET ROLE shut_out
---
CREATE TABLE s.t (id int CONSTRAINT k PRIMARY KEY, a int, b int)
---
CREATE INDEX i ON s.t (a)
---
CREATE VIEW s.v AS SELECT 1 AS a
---
CREATE MATERIALIZED VIEW s.m AS SELECT 1 AS a
---
CREATE SEQUENCE s.q
---
CREATE STATISTICS s.x ON a, b FROM s.t
---
CREATE TYPE s.e AS ENUM ('x')
---
CREATE TYPE s.c AS (n int)
---
CREATE DOMAIN s.d AS int CONSTRAINT positive CHECK (VALUE > 0)
---
CREATE FUNCTION s.f(int, int) RETURNS bool LANGUAGE sql AS 'SELECT true'
---
CREATE OPERATOR s.### (leftarg = int, rightarg = int, function = s.f)
---
CREATE FUNCTION s.fired() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'
---
CREATE TRIGGER g BEFORE INSERT ON s.t EXECUTE FUNCTION s.fired()
---
CREATE POLICY p ON s.t USING (true)
---
CREATE RULE r AS ON DELETE TO s.t DO INSTEAD NOTHING
---
CREATE COLLATION s.l (locale = 'C')
---
CREATE TEXT SEARCH DICTIONARY s.words (template = simple)
---
CREATE TEXT SEARCH CONFIGURATION s.search (parser = default)
---
CREATE FUNCTION lobby.taking(s.e) RETURNS int LANGUAGE sql AS 'SELECT 1'
---
CREATE CAST (s.e AS int) WITH FUNCTION lobby.taking
---
CREATE TABLE lobby.parted (a int) PARTITION BY LIST (a)
---
CREATE TABLE s.part PARTITION OF lobby.parted DEFAULT
---
CREATE TABLE lobby.parent (a int)
---
CREATE TABLE s.child () INHERITS (lobby.parent)
---
CREATE TYPE lobby.shape AS (a int)
---
CREATE TABLE s.typed OF lobby.shape
---
RESET ROLE
---
CREATE OPERATOR FAMILY s.fam USING hash
---
ALTER OPERATOR FAMILY s.fam USING hash OWNER TO shut_out
---
REVOKE USAGE ON SCHEMA s FROM shut_out
---
SET ROLE shut_out
---
COMMENT ON TABLE s.t IS 'noted'
---
COMMENT ON COLUMN s.t.a IS 'noted'
---
COMMENT ON CONSTRAINT k ON s.t IS 'noted'
---
COMMENT ON TYPE s.e IS 'noted'
---
COMMENT ON CONSTRAINT positive ON DOMAIN s.d IS 'noted'
---
COMMENT ON FUNCTION s.f IS 'noted'
---
COMMENT ON OPERATOR s.### (int, int) IS 'noted'
---
COMMENT ON COLLATION s.l IS 'noted'
---
COMMENT ON OPERATOR FAMILY s.fam USING hash IS 'noted'
---
COMMENT ON CAST (s.e AS int) IS 'noted'
---
COMMENT ON FUNCTION lobby.taking(s.e) IS 'noted'
---
DROP TABLE s.t
---
DROP TABLE IF EXISTS s.absent
---
DROP INDEX s.i
---
DROP INDEX CONCURRENTLY s.i
---
DROP VIEW s.v
---
DROP SEQUENCE s.q
---
DROP TRIGGER g ON s.t
---
DROP POLICY p ON s.t
---
DROP RULE r ON s.t
---
DROP TYPE s.c
---
DROP DOMAIN s.d
---
DROP FUNCTION IF EXISTS s.absent()
---
DROP OPERATOR s.### (int, int)
---
DROP STATISTICS s.x
---
DROP TEXT SEARCH DICTIONARY s.words
---
ALTER TABLE s.t RENAME TO u
---
ALTER TABLE s.t RENAME a TO z
---
ALTER TABLE s.t OWNER TO shut_out
---
ALTER TABLE s.t SET SCHEMA lobby
---
ALTER TABLE IF EXISTS s.absent ADD z int
---
ALTER TYPE s.e RENAME TO u
---
ALTER TYPE s.e ADD VALUE 'y'
---
ALTER TYPE s.c ADD ATTRIBUTE z int
---
ALTER DOMAIN s.d SET NOT NULL
---
ALTER FUNCTION s.f SET SCHEMA lobby
---
ALTER FUNCTION s.f STABLE
---
ALTER COLLATION s.l OWNER TO shut_out
---
ALTER STATISTICS s.x SET STATISTICS 1
---
ALTER SEQUENCE s.q RESTART
---
ALTER TEXT SEARCH CONFIGURATION s.search DROP MAPPING IF EXISTS FOR word
---
SET search_path = s
---
DROP TABLE t
---
DROP TABLE s.t
---
RESET search_path
---
TRUNCATE s.t
---
BEGIN
---
LOCK s.t
---
ROLLBACK
---
REFRESH MATERIALIZED VIEW s.m
---
REINDEX TABLE s.t
---
ANALYZE s.t
---
GRANT SELECT ON s.t TO PUBLIC
---
GRANT USAGE ON TYPE s.e TO PUBLIC
---
GRANT SELECT ON ALL TABLES IN SCHEMA s TO PUBLIC
---
CREATE INDEX ON s.t (b)
---
CREATE TABLE lobby.n (LIKE s.t)
---
CREATE TABLE lobby.n () INHERITS (s.t)
---
CREATE TABLE lobby.n (a int REFERENCES s.t)
---
CREATE TABLE lobby.n (a s.e)
---
CREATE TABLE lobby.n (a text COLLATE s.l)
---
CREATE COLLATION lobby.n FROM s.l
---
CREATE TEXT SEARCH CONFIGURATION lobby.n (copy = s.search)
---
CREATE FUNCTION lobby.n(s.e) RETURNS int LANGUAGE sql AS 'SELECT 1'
---
CREATE AGGREGATE lobby.n(int, int) (sfunc = s.absent, stype = bool)
---
CREATE OPERATOR lobby.### (leftarg = int, rightarg = int, function = s.f)
---
CREATE TRIGGER n BEFORE INSERT ON lobby.parent EXECUTE FUNCTION s.fired()
---
CREATE TABLE s.created (a int)
---
CREATE TABLE IF NOT EXISTS s.created (a int)
---
CREATE TYPE s.created_type AS (a int)
---
CREATE SEQUENCE s.created_sequence
---
CREATE FUNCTION s.created() RETURNS int LANGUAGE sql AS 'SELECT 1'
---
CREATE COLLATION s.created (locale = 'C')
---
CREATE VIEW s.created_view AS SELECT 1
---
ALTER TABLE lobby.parted ADD b int
---
ALTER TABLE lobby.parent ADD b int
---
ALTER TYPE lobby.shape ADD ATTRIBUTE b int CASCADE
---
ALTER TABLE lobby.parted RENAME b TO c
---
ALTER TABLE lobby.parent RENAME b TO c
---
ALTER TYPE lobby.shape RENAME ATTRIBUTE b TO c CASCADE
---
CREATE INDEX ON lobby.parted (a)
---
TRUNCATE lobby.parted
---
DROP TABLE lobby.parted
---
ALTER TABLE lobby.parent SET SCHEMA s
---
CREATE TEMPORARY TABLE brief (a pg_catalog.int4)
---
COMMENT ON TABLE pg_temp.brief IS 'noted'
---
DROP TABLE pg_temp.brief
---
RESET ROLE
---
DROP SCHEMA s, lobby CASCADE
---
DROP ROLE shut_out
