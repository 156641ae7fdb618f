CREATE ROLE commenter
---
CREATE DOMAIN d AS int
---
CREATE TYPE c AS (a int, b int, z d)
---
CREATE TYPE e AS ENUM ('x')
---
CREATE TABLE t (a int) PARTITION BY LIST (a)
---
CREATE VIEW v AS SELECT 1 AS a
---
CREATE MATERIALIZED VIEW m AS SELECT 1 AS a
---
CREATE FUNCTION fired() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'
---
CREATE CONSTRAINT TRIGGER g AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION fired()
---
CREATE TRIGGER plain AFTER INSERT ON t EXECUTE FUNCTION fired()
---
COMMENT ON COLUMN c.a IS 'attribute a'
---
COMMENT ON COLUMN public.c.b IS 'attribute b'
---
COMMENT ON COLUMN c.z IS 'attribute z'
---
COMMENT ON TYPE c IS 'type c'
---
COMMENT ON TYPE t IS 'row of t'
---
COMMENT ON TABLE t IS 'table t'
---
COMMENT ON TYPE v IS 'row of v'
---
COMMENT ON TYPE m IS 'row of m'
---
COMMENT ON COLUMN v.a IS 'column of v'
---
COMMENT ON CONSTRAINT g ON t IS 'constraint g'
---
COMMENT ON TRIGGER g ON t IS 'trigger g'
---
SELECT pg_describe_object(classoid, objoid, objsubid), description, CASE objsubid WHEN 0 THEN obj_description(objoid, classoid::regclass::name) ELSE col_description(objoid, objsubid) END FROM pg_description WHERE objoid >= 16384 ORDER BY 2, 1
---
COMMENT ON COLUMN c.absent IS 'none'
---
COMMENT ON COLUMN e.x IS 'none'
---
COMMENT ON CONSTRAINT plain ON t IS 'none'
---
COMMENT ON DOMAIN t IS 'none'
---
COMMENT ON TYPE absent IS 'none'
---
SET ROLE commenter
---
COMMENT ON COLUMN c.a IS 'none'
---
COMMENT ON TYPE t IS 'none'
---
COMMENT ON TYPE c IS 'none'
---
COMMENT ON CONSTRAINT g ON t IS 'none'
---
RESET ROLE
---
DROP ROLE commenter
---
CREATE TABLE part PARTITION OF t DEFAULT
---
CREATE OR REPLACE VIEW v AS SELECT 2 AS a
---
REFRESH MATERIALIZED VIEW m
---
ALTER TYPE c RENAME ATTRIBUTE a TO renamed
---
CREATE TABLE like_c (LIKE c INCLUDING ALL)
---
CREATE TABLE like_v (LIKE v INCLUDING ALL)
---
CREATE TABLE like_t (LIKE t INCLUDING ALL)
---
SELECT attrelid::regclass::text, attname, col_description(attrelid, attnum) FROM pg_attribute WHERE attrelid::regclass::text LIKE 'like%' AND attnum > 0 ORDER BY 1, 2
---
DROP TABLE like_c, like_v, like_t
---
SELECT pg_describe_object(classoid, objoid, objsubid), description, CASE objsubid WHEN 0 THEN obj_description(objoid, classoid::regclass::name) ELSE col_description(objoid, objsubid) END FROM pg_description WHERE objoid >= 16384 ORDER BY 2, 1
---
DROP DOMAIN d CASCADE
---
ALTER TYPE c DROP ATTRIBUTE b
---
ALTER TYPE c ADD ATTRIBUTE second int, ADD ATTRIBUTE third int
---
COMMENT ON TYPE v IS NULL
---
DROP TRIGGER g ON t
---
CREATE CONSTRAINT TRIGGER g AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION fired()
---
SELECT pg_describe_object(classoid, objoid, objsubid), description, CASE objsubid WHEN 0 THEN obj_description(objoid, classoid::regclass::name) ELSE col_description(objoid, objsubid) END FROM pg_description WHERE objoid >= 16384 ORDER BY 2, 1
