CREATE ROLE outsider
---
CREATE DOMAIN d AS int CONSTRAINT positive CHECK (VALUE > 0)
---
CREATE TYPE c AS (a int)
---
CREATE TYPE e AS ENUM ('x')
---
CREATE TYPE r AS RANGE (subtype = int)
---
CREATE TABLE t (a int PRIMARY KEY)
---
CREATE VIEW v AS SELECT 1 AS a
---
CREATE MATERIALIZED VIEW m AS SELECT 1 AS a
---
CREATE FUNCTION number(e) RETURNS int LANGUAGE sql AS 'SELECT 1'
---
CREATE CAST (e AS int) WITH FUNCTION number(e)
---
CREATE CAST (varchar AS e) WITH INOUT
---
COMMENT ON TYPE e IS 'e'
---
COMMENT ON TYPE r IS 'r'
---
COMMENT ON TYPE t IS 'row of t'
---
COMMENT ON VIEW v IS 'v'
---
COMMENT ON TYPE d[] IS 'array of d'
---
COMMENT ON TYPE _c IS 'array of c'
---
COMMENT ON TYPE e[] IS 'array of e'
---
COMMENT ON TYPE r[] IS 'array of r'
---
COMMENT ON TYPE r_multirange IS 'multirange'
---
COMMENT ON TYPE r_multirange[] IS 'array of multirange'
---
COMMENT ON TYPE t[] IS 'array of t'
---
COMMENT ON TYPE v[] IS 'array of v'
---
COMMENT ON RULE "_RETURN" ON v IS 'rule of v'
---
COMMENT ON RULE "_RETURN" ON m IS 'rule of m'
---
COMMENT ON CAST (e AS int) IS 'cast by a function'
---
COMMENT ON CAST (varchar AS e) IS 'cast through text'
---
SELECT pg_describe_object(classoid, objoid, objsubid), description, obj_description(objoid, classoid::regclass::name) FROM pg_description WHERE objoid >= 16384 ORDER BY 2, 1
---
SELECT obj_description(oid, 'pg_cast') FROM pg_cast WHERE 'e'::regtype IN (castsource, casttarget) ORDER BY 1
---
SELECT description FROM pg_description WHERE objoid = 't[]'::regtype
---
COMMENT ON TYPE c IS 'c'
---
SELECT obj_description('c'::regtype), obj_description('c[]'::regtype), obj_description(typrelid, 'pg_class') FROM pg_type WHERE oid = 'c'::regtype
---
COMMENT ON DOMAIN d[] IS 'none'
---
COMMENT ON CONSTRAINT positive ON DOMAIN _d IS 'none'
---
COMMENT ON CONSTRAINT positive ON DOMAIN e IS 'none'
---
COMMENT ON TYPE absent[] IS 'none'
---
COMMENT ON RULE "_RETURN" ON t IS 'none'
---
COMMENT ON CAST (e AS bigint) IS 'none'
---
SET ROLE outsider
---
COMMENT ON TYPE e[] IS 'none'
---
COMMENT ON TYPE t[] IS 'none'
---
COMMENT ON TYPE r[] IS 'none'
---
COMMENT ON RULE "_RETURN" ON v IS 'none'
---
COMMENT ON CAST (e AS int) IS 'none'
---
ALTER INDEX t_pkey OWNER TO outsider
---
RESET ROLE
---
ALTER INDEX t_pkey OWNER TO outsider
---
ALTER INDEX t_pkey OWNER TO CURRENT_USER
---
ALTER INDEX t_pkey OWNER TO nobody
---
ALTER INDEX IF EXISTS absent OWNER TO outsider
---
DROP ROLE outsider
---
CREATE OR REPLACE VIEW v AS SELECT 2 AS a
---
CREATE OR REPLACE FUNCTION number(e) RETURNS int LANGUAGE sql AS 'SELECT 2'
---
REFRESH MATERIALIZED VIEW m
---
ALTER TYPE e RENAME TO renamed
---
ALTER TYPE c ADD ATTRIBUTE b int
---
COMMENT ON TYPE r[] IS NULL
---
SELECT pg_describe_object(classoid, objoid, objsubid), description, obj_description(objoid, classoid::regclass::name) FROM pg_description WHERE objoid >= 16384 ORDER BY 2, 1
---
DROP CAST (varchar AS renamed)
---
CREATE CAST (varchar AS renamed) WITH INOUT
---
DROP FUNCTION number CASCADE
---
DROP TYPE r
---
DROP VIEW v
---
SELECT pg_describe_object(classoid, objoid, objsubid), description, obj_description(objoid, classoid::regclass::name) FROM pg_description WHERE objoid >= 16384 ORDER BY 2, 1
