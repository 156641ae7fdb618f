CREATE PROCEDURE split(whole int, OUT half int, by int) LANGUAGE sql AS 'SELECT whole / by'
---
CALL split(by => 2, half => NULL, whole => 9)
---
CALL split(9, NULL, by => 3)
---
DO $$ DECLARE h int; BEGIN CALL split(half => h, by => 4, whole => 9); RAISE NOTICE '%', h; END $$
---
CREATE TYPE pair AS (a int, b int)
---
CREATE PROCEDURE fill(INOUT p pair) LANGUAGE sql AS 'SELECT ROW(3, 4)::pair'
---
CALL fill(NULL)
---
CREATE PROCEDURE fill_too(INOUT p pair) LANGUAGE plpgsql AS 'BEGIN p.b := 7; END'
---
CALL fill_too(ROW(1, 2))
---
CREATE PROCEDURE split(a int, b int, c int) LANGUAGE sql AS 'SELECT 1'
---
DROP PROCEDURE split(int, int, int)
---
DROP PROCEDURE split(IN int, IN int, IN int)
---
DROP PROCEDURE split(int, int, int)
---
CREATE PROCEDURE wrong() LANGUAGE sql STRICT AS 'SELECT 1'
---
ALTER PROCEDURE fill IMMUTABLE
---
CREATE PROCEDURE wrong(VARIADIC a int[], OUT b int) LANGUAGE sql AS 'SELECT 1'
---
CREATE FUNCTION wrong() RETURNS int LANGUAGE sql AS 'SELECT 1' RETURN 2
---
CREATE FUNCTION wrong(a anyelement) RETURNS int LANGUAGE sql RETURN 2
---
CREATE FUNCTION wrong(int) RETURNS int LANGUAGE sql AS 'SELECT $2'
---
CREATE FUNCTION greet(a int) RETURNS text LANGUAGE sql AS $$ SELECT 'one' $$
---
CREATE FUNCTION greet(a int, b int DEFAULT 0) RETURNS text LANGUAGE sql AS $$ SELECT 'two' $$
---
CREATE FUNCTION greet(VARIADIC a text[] DEFAULT '{x,y}') RETURNS text LANGUAGE sql AS $$ SELECT a::text $$
---
SELECT greet(1)
---
SELECT greet(a => 1)
---
SELECT greet(1, 2), greet(b => 1, a => 1), greet(), greet('p'::text, 'q')
---
CREATE FUNCTION either(c bool, a anyelement, b anyelement) RETURNS anyelement LANGUAGE sql AS 'SELECT CASE WHEN c THEN a ELSE b END'
---
CREATE FUNCTION told(n int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'told %', n; RETURN n; END $$
---
SELECT either(n = 0, -1, 12 / n), either(n > 0, told(n), told(-1)) FROM generate_series(0, 1) n
---
CREATE FUNCTION twice(n int) RETURNS numeric LANGUAGE sql AS 'SELECT n + n'
---
SELECT twice(told(2)), pg_typeof(twice(1))
---
CREATE FUNCTION factorial_of(n int) RETURNS int LANGUAGE sql AS 'SELECT CASE WHEN n < 2 THEN 1 ELSE n * factorial_of(n - 1) END'
---
SELECT factorial_of(5)
---
CREATE FUNCTION loose() RETURNS SETOF record LANGUAGE sql AS $$ SELECT 1, 'x'::text $$
---
SELECT * FROM loose() AS t (a numeric(4, 1), b varchar)
---
SELECT * FROM loose() AS t (a point, b text)
---
SELECT * FROM loose() AS t (a int)
---
CREATE FUNCTION whole() RETURNS record LANGUAGE sql AS 'SELECT ROW(1, 2)'
---
SELECT whole(), t.* FROM whole() AS t (a int, b int)
---
CREATE FUNCTION too_wide(OUT a int, OUT b int) LANGUAGE sql AS 'SELECT (1, 2, 3)'
---
SELECT * FROM too_wide()
---
CREATE FUNCTION nothing() RETURNS void LANGUAGE sql AS 'SELECT 1'
---
CREATE FUNCTION passes_nothing() RETURNS void LANGUAGE sql AS 'SELECT nothing()'
---
SELECT passes_nothing()
---
CREATE DOMAIN rising AS pair CHECK ((VALUE).a < (VALUE).b)
---
CREATE FUNCTION rising_of(int, int) RETURNS rising LANGUAGE sql AS 'SELECT ROW($1, $2)'
---
CREATE FUNCTION rising_too(int, int) RETURNS SETOF rising LANGUAGE plpgsql AS 'BEGIN RETURN NEXT ROW($1, $2); END'
---
SELECT rising_of(1, 2), * FROM rising_too(3, 4)
---
SELECT * FROM rising_of(2, 1)
---
CREATE FUNCTION last_of(anyarray) RETURNS anyelement LANGUAGE sql AS 'SELECT $1[cardinality($1)]'
---
CREATE AGGREGATE latest(int) (SFUNC = array_append, STYPE = int[], FINALFUNC = last_of)
---
CREATE FUNCTION lowest(anyelement, VARIADIC anyarray) RETURNS anyelement LANGUAGE sql AS 'SELECT least($1, min(x)) FROM unnest($2) x'
---
CREATE AGGREGATE least_of(VARIADIC anyarray) (SFUNC = lowest, STYPE = anyelement)
---
CREATE AGGREGATE gathered(anycompatible) (SFUNC = array_append, STYPE = anycompatiblearray, INITCOND = '{}')
---
SELECT latest(n) + 1, least_of(n, 5 - n), gathered(n::text) FROM generate_series(2, 4) n
---
CREATE AGGREGATE wrong(int) (SFUNC = int8pl, STYPE = bigint, INITCOND = '0')
---
CREATE AGGREGATE wrong(anyelement) (SFUNC = int4pl, STYPE = int, INITCOND = '0')
---
CREATE AGGREGATE wrong(int) (SFUNC = int4pl, STYPE = int, MSTYPE = int, MSFUNC = int4pl, MINVFUNC = int4eq)
---
CREATE FUNCTION sets(how text) RETURNS text LANGUAGE plpgsql SET app.a = 'clause' AS $$ BEGIN EXECUTE how; RETURN current_setting('app.a'); END $$
---
CREATE FUNCTION defines() RETURNS text LANGUAGE sql SECURITY DEFINER AS $$ SELECT set_config('app.b', 'definer', false) $$
---
SET app.a = 'outside'
---
SELECT sets('SET LOCAL app.a = local'), current_setting('app.a')
---
SELECT sets('SET LOCAL app.b = local'), current_setting('app.a'), current_setting('app.b')
---
SELECT sets('SET app.a = lasting'), defines()
---
SELECT current_setting('app.a'), current_setting('app.b')
---
SELECT sets('SET app.a = lost'), 1 / (random() * 0)::int
---
SHOW app.a
---
DO 'BEGIN END'
---
SET plpgsql.check_asserts = off
---
DO 'BEGIN ASSERT told(1) = 0; END'
---
SET plpgsql.check_asserts = perhaps
---
SET plpgsql.extra_errors = 'everything'
---
SET plpgsql.extra_warnings = 'all'
---
DO 'DECLARE x int; p pair; BEGIN SELECT n, n INTO x FROM generate_series(1, 2) n; SELECT 1 INTO p; END'
---
CREATE FUNCTION shadows(x int) RETURNS int LANGUAGE plpgsql AS 'DECLARE x int; BEGIN RETURN 1; END'
---
SET plpgsql.extra_errors = 'too_many_rows, shadowed_variables'
---
DO 'DECLARE x int; BEGIN SELECT n INTO x FROM generate_series(1, 2) n; END'
---
CREATE FUNCTION wrong(x int) RETURNS int LANGUAGE plpgsql AS 'DECLARE x int; BEGIN RETURN 1; END'
---
RESET ALL
---
SET plpgsql.variable_conflict = use_variable
---
DO $$ DECLARE n int := 7; BEGIN RAISE NOTICE '%', (SELECT n FROM generate_series(1, 1) n); END $$
---
RESET ALL
---
CREATE FUNCTION inner_place() RETURNS text LANGUAGE plpgsql AS $$ DECLARE c text; BEGIN GET DIAGNOSTICS c = PG_CONTEXT; RAISE NOTICE '%', c; RAISE 'no'; END $$
---
CREATE FUNCTION outer_place() RETURNS text LANGUAGE plpgsql AS $$ DECLARE c text; BEGIN PERFORM inner_place(); EXCEPTION WHEN OTHERS THEN GET STACKED DIAGNOSTICS c = PG_EXCEPTION_CONTEXT; RETURN c; END $$
---
DO $$ BEGIN RAISE NOTICE '%', outer_place(); END $$
---
DO 'BEGIN RETURN 1; END'
---
DO $$ BEGIN RAISE division_by_zero USING ERRCODE = 'P0002'; END $$
---
DO 'DECLARE x int; BEGIN FOREACH x SLICE 1 IN ARRAY ARRAY[1] LOOP END LOOP; END'
---
DO 'DECLARE c CONSTANT refcursor := NULL; BEGIN OPEN c FOR SELECT 1; END'
---
CREATE TABLE watched (n int)
---
CREATE FUNCTION sums() RETURNS trigger LANGUAGE plpgsql AS $$ DECLARE n int; BEGIN EXECUTE 'SELECT sum(n) * $1 FROM added' INTO n USING 10; RAISE NOTICE '%', n; RETURN NULL; END $$
---
CREATE TRIGGER sums AFTER INSERT ON watched REFERENCING NEW TABLE AS added EXECUTE FUNCTION sums()
---
INSERT INTO watched VALUES (1), (2)
---
CREATE DOMAIN needed AS int NOT NULL CHECK (VALUE > 0)
---
CREATE TYPE line_of AS (amount needed, span pair)
---
CREATE TABLE lines (amount needed)
---
SELECT jsonb_populate_record(ROW(1, ROW(2, 3))::line_of, '{"span": {"b": 9}}')
---
SELECT * FROM json_populate_record(NULL::line_of, '{}')
---
SELECT * FROM jsonb_populate_recordset(NULL::lines, '[{"amount": 1}, {"amount": 0}]')
---
CREATE PROCEDURE one_argument(a int) LANGUAGE sql AS 'SELECT 1'
---
CALL one_argument((SELECT 1))
---
CALL one_argument(max(1))
---
CALL one_argument(missing)
---
CALL one_argument(generate_series(1, 2))
