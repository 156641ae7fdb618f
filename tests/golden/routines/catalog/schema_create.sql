CREATE ROLE locked_out
---
CREATE SCHEMA closed
---
CREATE SCHEMA open
---
GRANT ALL ON SCHEMA closed, open TO locked_out
---
SET ROLE locked_out
---
SET search_path = closed
---
CREATE TABLE t (id int PRIMARY KEY, a int, b int CONSTRAINT positive CHECK (b > 0), c text UNIQUE, r int4range, s serial)
---
CREATE TABLE bare (id int NOT NULL, a int)
---
INSERT INTO t VALUES (1, 1, 1, 'x'), (2, 1, 2, 'y')
---
CREATE INDEX plain ON t (a)
---
CREATE UNIQUE INDEX ready ON t (b)
---
CREATE UNIQUE INDEX ready_key ON bare (id)
---
CREATE VIEW v AS SELECT 1 AS one
---
CREATE MATERIALIZED VIEW m AS SELECT 1 AS one
---
CREATE UNIQUE INDEX m_one ON m (one)
---
CREATE SEQUENCE q
---
CREATE FUNCTION open.same(int) RETURNS int LANGUAGE sql AS 'SELECT $1'
---
CREATE OPERATOR open.## (rightarg = int, function = open.same)
---
CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 1'
---
CREATE PROCEDURE p() LANGUAGE sql AS 'SELECT 1'
---
CREATE AGGREGATE total(int) (sfunc = int4pl, stype = int)
---
CREATE TYPE mood AS ENUM ('ok')
---
CREATE TYPE pair AS (a int, b int)
---
CREATE TYPE span AS RANGE (subtype = int)
---
CREATE DOMAIN whole AS int CONSTRAINT above CHECK (VALUE > 0)
---
CREATE COLLATION bytes FROM "C"
---
CREATE STATISTICS both_columns ON a, b FROM t
---
CREATE TEXT SEARCH DICTIONARY words (template = simple)
---
CREATE TEXT SEARCH CONFIGURATION prose (copy = pg_catalog.simple)
---
CREATE POLICY everyone ON t USING (true)
---
CREATE TRIGGER same BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()
---
CREATE TABLE open.parent (k int NOT NULL, a int, b int) PARTITION BY LIST (k)
---
CREATE TABLE part PARTITION OF open.parent FOR VALUES IN (1)
---
CREATE INDEX part_b ON part (b)
---
CREATE UNIQUE INDEX ON open.parent (k, b)
---
CREATE TABLE loose (k int NOT NULL, a int, b int)
---
CREATE TABLE open.elder (k int)
---
CREATE TABLE heir () INHERITS (open.elder)
---
RESET ROLE
---
CREATE FUNCTION theirs() RETURNS int LANGUAGE sql AS 'SELECT 1'
---
CREATE TABLE theirs (a int)
---
REVOKE CREATE ON SCHEMA closed FROM locked_out
---
SET ROLE locked_out
---
ALTER TABLE t RENAME TO other
---
ALTER TABLE t RENAME TO bare
---
ALTER TABLE IF EXISTS missing RENAME TO other
---
ALTER TABLE theirs RENAME TO other
---
ALTER INDEX plain RENAME TO other
---
ALTER TABLE t_pkey RENAME TO other
---
ALTER VIEW v RENAME TO other
---
ALTER MATERIALIZED VIEW m RENAME TO other
---
ALTER SEQUENCE q RENAME TO other
---
ALTER FUNCTION f RENAME TO other
---
ALTER FUNCTION theirs RENAME TO other
---
ALTER ROUTINE f() RENAME TO other
---
ALTER PROCEDURE p RENAME TO other
---
ALTER AGGREGATE total(int) RENAME TO other
---
ALTER COLLATION bytes RENAME TO other
---
ALTER STATISTICS both_columns RENAME TO other
---
ALTER TEXT SEARCH DICTIONARY words RENAME TO other
---
ALTER TEXT SEARCH CONFIGURATION prose RENAME TO other
---
ALTER TYPE mood RENAME TO other_mood
---
ALTER TYPE pair RENAME TO other_pair
---
ALTER TYPE span RENAME TO other_span
---
ALTER DOMAIN whole RENAME CONSTRAINT above TO other
---
ALTER DOMAIN whole RENAME TO other_whole
---
ALTER TABLE t RENAME COLUMN s TO number
---
ALTER VIEW v RENAME COLUMN one TO first
---
ALTER TABLE t RENAME CONSTRAINT positive TO other
---
ALTER TABLE t RENAME CONSTRAINT t_c_key TO other_key
---
ALTER POLICY everyone ON t RENAME TO other
---
ALTER TRIGGER same ON t RENAME TO other
---
CREATE INDEX ON t (b)
---
CREATE UNIQUE INDEX ON t (a)
---
CREATE INDEX ON t (missing)
---
CREATE INDEX IF NOT EXISTS plain ON t (a)
---
CREATE INDEX CONCURRENTLY ON t (b)
---
CREATE INDEX ON m (one)
---
CREATE INDEX ON theirs (a)
---
ALTER TABLE t ADD UNIQUE (a)
---
ALTER TABLE t ADD UNIQUE (b) DEFERRABLE
---
ALTER TABLE t ADD EXCLUDE USING gist (r WITH &&)
---
ALTER TABLE bare ADD PRIMARY KEY (id)
---
ALTER TABLE t DROP CONSTRAINT other_key, ADD CONSTRAINT other_key UNIQUE (c)
---
ALTER TABLE t ADD d int UNIQUE
---
ALTER TABLE t ADD IF NOT EXISTS c text UNIQUE
---
ALTER TABLE t ADD d serial
---
ALTER TABLE bare ALTER id ADD GENERATED ALWAYS AS IDENTITY
---
ALTER TABLE t ADD CONSTRAINT adopted UNIQUE USING INDEX ready
---
ALTER TABLE bare ADD CONSTRAINT adopted_key PRIMARY KEY USING INDEX ready_key
---
ALTER TABLE t ADD d int CHECK (d > 0) REFERENCES t, ADD FOREIGN KEY (a) REFERENCES t
---
ALTER TABLE t ALTER id TYPE bigint, ALTER c TYPE varchar(9) USING upper(c), ALTER b TYPE bigint
---
ALTER TABLE bare DROP CONSTRAINT adopted_key
---
REINDEX TABLE t
---
REINDEX INDEX CONCURRENTLY plain
---
VACUUM FULL t
---
REFRESH MATERIALIZED VIEW m
---
REFRESH MATERIALIZED VIEW CONCURRENTLY m
---
TRUNCATE t
---
CREATE INDEX ON open.parent (a)
---
ALTER TABLE open.parent ADD PRIMARY KEY (k)
---
CREATE INDEX ON ONLY open.parent (k, a)
---
CREATE INDEX ON open.parent (b)
---
DROP INDEX open.parent_k_a_idx
---
ALTER TABLE open.parent ATTACH PARTITION loose FOR VALUES IN (2)
---
ALTER TABLE open.parent ALTER a TYPE bigint, ALTER b TYPE bigint
---
ALTER TABLE open.parent DETACH PARTITION loose
---
ALTER TABLE open.elder ADD PRIMARY KEY (k), ADD u int UNIQUE
---
CREATE OR REPLACE VIEW v AS SELECT 2 AS first
---
CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 2'
---
CREATE OR REPLACE FUNCTION theirs() RETURNS int LANGUAGE sql AS 'SELECT 2'
---
CREATE OR REPLACE PROCEDURE p() LANGUAGE sql AS 'SELECT 2'
---
CREATE OR REPLACE AGGREGATE total(int) (sfunc = int4mi, stype = int)
---
CREATE OR REPLACE TRIGGER other BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()
---
CREATE TABLE t (a int)
---
CREATE TABLE IF NOT EXISTS t (a int)
---
CREATE TABLE IF NOT EXISTS t AS SELECT 1
---
CREATE MATERIALIZED VIEW IF NOT EXISTS m AS SELECT 1
---
CREATE SEQUENCE IF NOT EXISTS q
---
CREATE COLLATION IF NOT EXISTS bytes FROM "C"
---
CREATE STATISTICS IF NOT EXISTS both_columns ON a, b FROM t
---
CREATE TYPE other_mood AS ENUM ()
---
ALTER FUNCTION f STABLE
---
ALTER TYPE other_mood ADD VALUE 'glad'
---
ALTER TABLE t SET SCHEMA closed
---
ALTER FUNCTION f SET SCHEMA closed
---
ALTER TABLE IF EXISTS missing SET SCHEMA closed
---
CREATE OPERATOR ## (rightarg = int, function = open.same)
---
ALTER OPERATOR open.## (NONE, int) SET SCHEMA closed
---
ALTER TYPE other_mood SET SCHEMA closed
---
CREATE TEMP TABLE scratch (a int)
---
CREATE OR REPLACE TEMP VIEW glimpse AS SELECT 1
---
CREATE OR REPLACE VIEW glimpse AS SELECT 1 FROM scratch
---
CREATE INDEX ON scratch (a)
---
ALTER TABLE scratch ADD PRIMARY KEY (a)
---
ALTER TABLE scratch RENAME TO other
---
ALTER TABLE t SET SCHEMA open
---
ALTER TABLE open.t RENAME TO renamed
---
CREATE INDEX ON open.renamed (b)
---
DROP VIEW glimpse
---
DROP TABLE other
---
RESET ROLE
---
DROP OWNED BY locked_out
---
DROP ROLE locked_out
