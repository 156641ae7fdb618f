CREATE TYPE mood AS ENUM ('low')
---
CREATE FUNCTION twice(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 * 2'
---
CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'
---
CREATE TABLE t (a int, b int CONSTRAINT small CHECK (b < 9), c int)
---
CREATE TABLE other (x int, y text)
---
CREATE INDEX computed ON t (twice(a)) WHERE b > 0
---
CREATE INDEX covering ON t (a) INCLUDE (c)
---
CREATE VIEW v AS SELECT twice(a), 'low'::mood FROM t, other
---
CREATE POLICY p ON t USING (twice(c) IN (SELECT x FROM other))
---
CREATE TRIGGER changed AFTER UPDATE OF b ON t EXECUTE FUNCTION nothing()
---
CREATE CONSTRAINT TRIGGER later AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION nothing()
---
CREATE RULE r AS ON DELETE TO other DO DELETE FROM t WHERE a = twice(old.x)
---
SELECT pg_describe_object(classid, objid, objsubid), pg_describe_object(refclassid, refobjid, refobjsubid), deptype FROM pg_depend WHERE objid >= 16384 AND classid <> 'pg_type'::regclass AND refclassid NOT IN ('pg_namespace'::regclass, 'pg_language'::regclass) AND pg_describe_object(classid, objid, objsubid) NOT LIKE '%toast%' AND (refobjid, deptype) <> ('v'::regclass, 'n') ORDER BY 1, 2, 3
---
SELECT tablename, hasrules, hastriggers FROM pg_tables WHERE schemaname = 'public' ORDER BY 1
---
BEGIN
---
CREATE ROLE keeper
---
CREATE ROLE guest
---
ALTER TABLE other OWNER TO keeper
---
ALTER TYPE mood OWNER TO keeper
---
GRANT SELECT ON other TO guest
---
GRANT UPDATE (b) ON t TO guest
---
GRANT EXECUTE ON FUNCTION twice TO guest
---
ALTER POLICY p ON t TO guest
---
SELECT pg_describe_object(classid, objid, objsubid), refobjid::regrole, deptype FROM pg_shdepend WHERE refobjid IN ('keeper'::regrole, 'guest'::regrole) ORDER BY 1, 3
---
ROLLBACK
---
CREATE TABLE named (id int PRIMARY KEY)
---
CREATE TABLE filtered (id int PRIMARY KEY)
---
CREATE FUNCTION of_named(n oid DEFAULT 'named'::regclass::oid) RETURNS oid LANGUAGE sql AS 'SELECT n'
---
SELECT pg_get_function_arguments('of_named'::regproc)
---
DROP TABLE named
---
DROP FUNCTION of_named
---
SET client_min_messages = error
---
CREATE PUBLICATION some_rows FOR TABLE filtered WHERE (id::oid < 'named'::regclass::oid)
---
RESET client_min_messages
---
DROP TABLE named
---
DROP TABLE named CASCADE
---
SELECT count(*) FROM pg_publication_tables
---
CREATE TABLE indexed (id int PRIMARY KEY, a int, b int, c int)
---
CREATE INDEX in_default ON indexed (a)
---
CREATE INDEX in_filter ON indexed (b)
---
CREATE INDEX in_check ON indexed (c)
---
CREATE FUNCTION of_index(n regclass DEFAULT 'in_default') RETURNS oid LANGUAGE sql AS 'SELECT n'
---
ALTER PUBLICATION some_rows ADD TABLE filtered WHERE (id::oid < 'in_filter'::regclass::oid)
---
ALTER TABLE filtered ADD CONSTRAINT below CHECK (id::oid < 'in_check'::regclass::oid)
---
DROP INDEX in_default
---
DROP INDEX in_filter
---
DROP INDEX in_check
---
DROP INDEX in_default CASCADE
---
DROP INDEX in_filter CASCADE
---
DROP INDEX in_check CASCADE
---
SELECT to_regproc('of_index'), (SELECT count(*) FROM pg_publication_tables), (SELECT count(*) FROM pg_constraint WHERE conname = 'below')
---
CREATE FUNCTION widened(a numeric DEFAULT 1, b bigint DEFAULT 2147483647, c float8 DEFAULT 1.5, d varchar DEFAULT lower('A'), e numeric DEFAULT NULL, f bigint DEFAULT 5::bigint) RETURNS text LANGUAGE sql AS $$SELECT concat_ws(' ', a / 4, b + 1, c / 7, d, e, f)$$
---
SELECT pg_get_function_arguments('widened'::regproc), widened(), widened(c => 2)
---
CREATE PROCEDURE widened_too(INOUT a numeric DEFAULT 1, b bigint DEFAULT 2147483647) LANGUAGE plpgsql AS $$BEGIN a := a / 4 + (b + 1); END$$
---
CALL widened_too()
---
CREATE INDEX dropped_beside ON indexed (a)
---
CREATE INDEX with_column ON indexed (b)
---
CREATE FUNCTION doubled(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1 * 2'
---
CREATE INDEX with_function ON indexed (doubled(c))
---
CREATE VIEW of_beside AS SELECT 'dropped_beside'::regclass
---
CREATE VIEW of_column AS SELECT 'with_column'::regclass
---
CREATE VIEW of_function AS SELECT 'with_function'::regclass
---
CREATE VIEW of_key AS SELECT 'indexed_pkey'::regclass
---
DROP INDEX CONCURRENTLY dropped_beside
---
SELECT indisvalid FROM pg_index WHERE indexrelid = 'dropped_beside'::regclass
---
ALTER TABLE indexed DROP COLUMN b
---
ALTER TABLE indexed DROP CONSTRAINT indexed_pkey
---
ALTER TABLE indexed DROP COLUMN b CASCADE
---
ALTER TABLE indexed DROP CONSTRAINT indexed_pkey CASCADE
---
DROP FUNCTION doubled CASCADE
---
SELECT viewname FROM pg_views WHERE viewname LIKE 'of\_%'
---
CREATE TYPE digit AS ENUM ('1', '2')
---
CREATE FUNCTION to_digit(int) RETURNS digit LANGUAGE sql IMMUTABLE AS 'SELECT $1::text::digit'
---
CREATE CAST (int AS digit) WITH FUNCTION to_digit(int) AS IMPLICIT
---
CREATE FUNCTION of_digit(a digit DEFAULT 1) RETURNS text LANGUAGE sql AS 'SELECT a::text'
---
SELECT of_digit()
---
DROP CAST (int AS digit)
---
DROP FUNCTION to_digit
---
SELECT of_digit()
