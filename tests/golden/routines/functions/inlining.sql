CREATE TABLE item (id int PRIMARY KEY, owner int, name varchar(8), price numeric(6, 2))
---
INSERT INTO item SELECT n, nullif(n % 4, 3), 'n' || n, n * 1.5 FROM generate_series(1, 8) n
---
CREATE INDEX ON item (owner)
---
CREATE SEQUENCE counter
---
CREATE FUNCTION belongs(owner int, wanted int) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT owner = wanted'
---
CREATE FUNCTION twice(int) RETURNS bigint RETURN $1 + $1
---
CREATE FUNCTION pick(bool, int, int) RETURNS int LANGUAGE sql AS 'SELECT CASE WHEN $1 THEN $2 ELSE $3 END'
---
CREATE FUNCTION or_zero(int) RETURNS int STRICT RETURN coalesce($1, 0)
---
CREATE FUNCTION earlier(anyelement, anyelement) RETURNS anyelement LANGUAGE sql IMMUTABLE STRICT AS 'SELECT $1'
---
CREATE FUNCTION both_of(bool, bool) RETURNS bool STRICT RETURN $1 AND $2
---
CREATE FUNCTION larger(anyelement, anyelement) RETURNS anyelement LANGUAGE sql AS 'SELECT CASE WHEN $1 > $2 THEN $1 ELSE $2 END'
---
CREATE FUNCTION rounded(numeric) RETURNS int LANGUAGE sql AS 'SELECT $1'
---
CREATE FUNCTION label(item) RETURNS text LANGUAGE sql STABLE AS $$SELECT $1.name || '/' || coalesce($1.owner, -1)$$
---
CREATE FUNCTION factorial_of(n int) RETURNS int LANGUAGE sql AS 'SELECT CASE WHEN n = 0 THEN 1 ELSE n * factorial_of(n - 1) END'
---
CREATE FUNCTION total(a int, b int DEFAULT 10, VARIADIC c int[] DEFAULT '{}') RETURNS int RETURN a + b + cardinality(c)
---
SELECT id FROM item WHERE belongs(owner, 1) ORDER BY id
---
SELECT id FROM item WHERE NOT belongs(wanted => 1, owner => owner) ORDER BY id
---
SELECT twice(nextval('counter')::int), currval('counter')
---
SELECT twice(twice(id)::int), twice((SELECT max(id) FROM item)), pg_typeof(twice(id)) FROM item WHERE id = 2
---
SELECT twice(2000000000)
---
SELECT pick(owner = 0, 0, 10 / owner) FROM item ORDER BY id
---
SELECT pick(true, 0, 1 / 0)
---
SELECT pick(false, nextval('counter')::int, 0), currval('counter')
---
SELECT CASE WHEN false THEN twice(2000000000) END
---
SELECT CASE WHEN id > 100 THEN pick(true, 1 / (id - id), 0) END FROM item WHERE id = 1
---
SELECT or_zero(owner), earlier(id, owner), both_of(false, owner > 0) FROM item WHERE id IN (2, 3) ORDER BY id
---
SELECT larger(id, 3), larger(name, 'n4'), larger(price, 4.0), larger(ARRAY[id], '{4}') FROM item WHERE id IN (1, 5) ORDER BY id
---
SELECT larger(ROW(1, 2), ROW(1, 3))
---
SELECT rounded(price), total(id), total(id, 1, 7, 7), factorial_of(id), twice(factorial_of(id)) FROM item WHERE id < 4 ORDER BY id
---
SELECT i.label, label(j), label(NULL) FROM item i LEFT JOIN item j ON j.id = i.id + 5 WHERE i.id IN (3, 4) ORDER BY i.id
---
SELECT twice(generate_series(1, 2)), pick(true, generate_series(1, 3), 7)
---
SELECT twice(owner), sum(twice(id)), rank() OVER (ORDER BY twice(owner) DESC) FROM item GROUP BY twice(owner) ORDER BY 1
---
SELECT DISTINCT ON (pick(true, 1, id)) id FROM item ORDER BY pick(true, 1, id), id DESC
---
SELECT * FROM twice(4) a, pick(false, 1, a::int) b
---
SELECT i.id, s.x FROM item i LEFT JOIN (SELECT id, pick(true, 5, id) AS x FROM item WHERE id = 1) s USING (id) WHERE i.id < 3 ORDER BY 1
---
CREATE FUNCTION next_one() RETURNS bigint RETURN nextval('counter')
---
SELECT CASE next_one() WHEN 0 THEN 'a' WHEN 1 THEN 'b' WHEN 2 THEN 'c' ELSE 'd' END, currval('counter')
---
CREATE FUNCTION near(int, int) RETURNS bool RETURN $1 >= $2 AND $1 <= $2 + 1
---
CREATE OPERATOR <~> (FUNCTION = near, LEFTARG = int, RIGHTARG = int)
---
SELECT id FROM item WHERE id <~> 3 ORDER BY id
---
SELECT id FROM item WHERE twice(id)::int <~> ANY (SELECT id FROM item WHERE belongs(owner, 1)) ORDER BY id
---
SELECT id FROM item WHERE NOT id <~> ANY (SELECT owner FROM item WHERE id < 4) ORDER BY id
---
CREATE DOMAIN positive AS int CHECK (VALUE > 0)
---
CREATE FUNCTION less_one(positive) RETURNS positive RETURN $1 - 1
---
CREATE FUNCTION doubled(positive) RETURNS int RETURN $1 + $1
---
SELECT less_one(id), doubled(id) FROM item WHERE id = 2
---
SELECT less_one(id) FROM item WHERE id = 1
---
SELECT doubled(owner) FROM item WHERE id = 4
---
CREATE FUNCTION before(text, text) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT $1 < $2'
---
CREATE FUNCTION fixed_before(text, text) RETURNS bool IMMUTABLE RETURN $1 < $2
---
SELECT before('a', 'B'), before('a' COLLATE "en-x-icu", 'B'), fixed_before('a' COLLATE "en-x-icu", 'B')
---
CREATE FUNCTION items() RETURNS SETOF item LANGUAGE sql STABLE AS 'SELECT * FROM item'
---
CREATE FUNCTION owned(wanted int, most int DEFAULT 9) RETURNS TABLE (id bigint, name text) STABLE BEGIN ATOMIC SELECT id, name FROM item WHERE owner = wanted ORDER BY id DESC LIMIT most; END
---
CREATE FUNCTION counted(int) RETURNS SETOF bigint LANGUAGE sql STABLE AS 'WITH w AS MATERIALIZED (SELECT id FROM items() WHERE id <= $1) SELECT sum($1) FROM w, w v'
---
CREATE FUNCTION up_to(int) RETURNS SETOF int LANGUAGE sql IMMUTABLE AS 'WITH RECURSIVE r (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < $1) SELECT n FROM r'
---
CREATE FUNCTION down_from(n int) RETURNS SETOF int LANGUAGE sql STABLE AS 'SELECT n UNION ALL SELECT d FROM down_from(n - 1) d WHERE n > 1'
---
CREATE FUNCTION pairs() RETURNS SETOF record LANGUAGE sql STABLE AS 'SELECT id, price FROM item'
---
CREATE FUNCTION whole() RETURNS SETOF item LANGUAGE sql STABLE AS 'SELECT item FROM item'
---
CREATE FUNCTION strictly(int) RETURNS SETOF int LANGUAGE sql STABLE STRICT AS 'SELECT id FROM item WHERE id = 1'
---
CREATE FUNCTION made_up() RETURNS SETOF item LANGUAGE sql STABLE AS $$SELECT 1, 2, 'far too long'::text, 1.239$$
---
CREATE FUNCTION elements(anyarray) RETURNS SETOF anyelement LANGUAGE sql IMMUTABLE AS 'SELECT e FROM unnest($1) e ORDER BY e'
---
CREATE FUNCTION positives() RETURNS SETOF positive LANGUAGE sql STABLE AS 'SELECT id - 1 FROM item'
---
CREATE FUNCTION locked() RETURNS SETOF item LANGUAGE sql STABLE AS 'SELECT * FROM item FOR UPDATE'
---
SELECT * FROM items() WHERE id = 7
---
SELECT a, b.id FROM items() a FULL JOIN items() b ON b.id = a.id + 7 WHERE a.id < 3 OR b.id < 2 ORDER BY a.id
---
SELECT * FROM owned(1)
---
SELECT * FROM owned(1, 1) WHERE id < 5
---
SELECT i.id, o FROM item i LEFT JOIN owned(i.owner, i.id / 3) o ON true WHERE i.id IN (1, 3, 5, 6) ORDER BY 1, 2
---
SELECT id, (SELECT max(o.id) FROM owned(item.owner) o) FROM item WHERE EXISTS (SELECT FROM owned(owner)) ORDER BY id
---
SELECT * FROM owned(1) WITH ORDINALITY
---
SELECT * FROM ROWS FROM (owned(1), up_to(3))
---
WITH w AS MATERIALIZED (SELECT 2 AS n UNION ALL SELECT 3) SELECT n, c, (SELECT count(*) FROM w) FROM w, counted(n) c ORDER BY n
---
SELECT id, array_agg(u ORDER BY u) FROM item, up_to(id) u WHERE id < 4 GROUP BY id ORDER BY id
---
SELECT * FROM down_from(3)
---
CREATE FUNCTION windowed(int) RETURNS SETOF bigint LANGUAGE sql STABLE AS 'SELECT sum(id) OVER (ORDER BY id ROWS $1 PRECEDING) FROM item ORDER BY id OFFSET $1 + 4'
---
CREATE FUNCTION grouped(int) RETURNS TABLE (k int, p int, n bigint) LANGUAGE sql STABLE AS 'SELECT $1, percentile_disc($1 / 4.0) WITHIN GROUP (ORDER BY id), count(*) FILTER (WHERE id > $1) FROM item GROUP BY 1'
---
CREATE FUNCTION sampled(int) RETURNS SETOF bigint LANGUAGE sql STABLE AS 'SELECT count(*) FROM item TABLESAMPLE BERNOULLI ($1)'
---
CREATE FUNCTION joined(int) RETURNS SETOF int LANGUAGE sql STABLE AS 'SELECT b.id FROM item a FULL JOIN (SELECT id, $1 AS k FROM item) b ON a.id = b.id + $1 WHERE b.k IS NULL OR b.id NOT IN (SELECT id + $1 FROM item) EXCEPT SELECT $1'
---
SELECT n, w FROM generate_series(1, 3) n, windowed(n) w ORDER BY 1, 2
---
SELECT i, g.* FROM generate_series(1, 3) i, grouped(i) g ORDER BY 1, 2
---
SELECT * FROM grouped(2) ORDER BY 1
---
SELECT n, s FROM generate_series(0, 100, 100) n, sampled(n) s ORDER BY 1
---
SELECT n, j FROM generate_series(1, 3) n LEFT JOIN joined(n) j ON true ORDER BY 1, 2
---
SELECT * FROM pairs() AS (id bigint, price numeric(3, 0)) WHERE id = 3
---
SELECT * FROM pairs() AS (id int)
---
SELECT * FROM whole() WHERE id = 3
---
SELECT * FROM strictly(NULL)
---
SELECT * FROM made_up()
---
SELECT * FROM elements(ARRAY['a', 'B']) UNION ALL SELECT * FROM elements(ARRAY['a', 'B'] COLLATE "en-x-icu")
---
SELECT * FROM positives()
---
SELECT * FROM locked()
---
SELECT count(*), currval('counter') FROM owned(nextval('counter')::int % 1 + 1)
---
SELECT * FROM strictly(1 / 0)
---
SELECT * FROM owned((SELECT 2))
---
SELECT i.id FROM item i JOIN items() f ON f.id = i.id + 1 WHERE f.id = 2 FOR UPDATE
---
SELECT (SELECT next_one() FROM items() WHERE id = 1) BETWEEN 0 AND 100, currval('counter')
---
UPDATE item SET price = twice(item.id) FROM owned(2) o WHERE o.id = item.id AND belongs(owner, 2) RETURNING twice(price::int) > 0
---
UPDATE item SET (owner, price) = (SELECT owner, next_one() FROM items() f WHERE f.id = item.id) WHERE id = 1 RETURNING owner, price
---
INSERT INTO item SELECT id + 10, owner, name, twice(id) FROM items() WHERE id > 6 RETURNING *
---
MERGE INTO item USING owned(0) o ON o.id = item.id WHEN MATCHED AND belongs(item.id, 18) THEN DELETE WHEN MATCHED THEN UPDATE SET price = twice(item.id)
---
WITH gone AS (DELETE FROM item WHERE belongs(id, 17) RETURNING id) SELECT (SELECT count(*) FROM gone), count(*) FROM items()
---
SELECT * FROM item ORDER BY id
---
CREATE OR REPLACE FUNCTION belongs(owner int, wanted int) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT owner > wanted'
---
SELECT id FROM item WHERE belongs(owner, 1) ORDER BY id
---
ALTER FUNCTION pick STRICT
---
SELECT pick(owner = 0, 0, 10 / owner) FROM item ORDER BY id
---
CREATE SCHEMA other CREATE TABLE item (id int, owner int, name varchar(8), price numeric(6, 2))
---
INSERT INTO other.item VALUES (7, 7, 'other', 7)
---
SET search_path = other, public
---
SELECT * FROM items() WHERE id = 7
---
SELECT * FROM owned(1)
---
RESET search_path
---
ALTER FUNCTION items SET search_path = other
---
SELECT * FROM items() WHERE id = 7
---
ALTER FUNCTION items RESET ALL
---
CREATE TEMP TABLE item AS SELECT 7 AS id, 0 AS owner, 'temp'::varchar(8) AS name, 0.0 AS price
---
SELECT * FROM items() WHERE id = 7
---
DROP TABLE pg_temp.item
---
SELECT * FROM items() WHERE id = 7
---
CREATE ROLE inlining_reader
---
SET ROLE inlining_reader
---
SELECT * FROM items() WHERE id = 7
---
RESET ROLE
---
GRANT SELECT ON item TO inlining_reader
---
SET ROLE inlining_reader
---
SELECT * FROM items() WHERE id = 7
---
RESET ROLE
---
ALTER TABLE item ENABLE ROW LEVEL SECURITY
---
CREATE POLICY own ON item USING (belongs(owner, 1))
---
CREATE VIEW shown AS SELECT id, twice(id) FROM items()
---
CREATE FUNCTION quadrupled(int) RETURNS bigint RETURN twice($1) * 2
---
CREATE VIEW partly AS SELECT id, quadrupled(id) FROM item
---
GRANT SELECT ON shown, partly TO inlining_reader
---
SET ROLE inlining_reader
---
SELECT * FROM items() WHERE id = 7
---
SELECT id FROM items() WHERE pick(true, 10 / owner, 0) > 0 ORDER BY id
---
SELECT * FROM shown ORDER BY id
---
SELECT quadrupled(2)
---
RESET ROLE
---
ALTER FUNCTION items SECURITY DEFINER
---
REVOKE EXECUTE ON FUNCTION twice FROM PUBLIC
---
SET ROLE inlining_reader
---
SELECT * FROM items() WHERE id = 7
---
SELECT quadrupled(2)
---
SELECT count(id) FROM partly
---
RESET ROLE
---
ALTER FUNCTION items SECURITY INVOKER
---
REVOKE EXECUTE ON FUNCTION items FROM PUBLIC
---
SET ROLE inlining_reader
---
SELECT * FROM items() WHERE id = 7
---
RESET ROLE
---
DROP OWNED BY inlining_reader
---
DROP ROLE inlining_reader
---
CREATE FUNCTION slash() RETURNS text LANGUAGE sql AS $$SELECT length('a\tb')::text$$
---
SELECT slash()
---
SET escape_string_warning = off
---
SET standard_conforming_strings = off
---
SELECT slash()
---
RESET standard_conforming_strings
---
CREATE FUNCTION share(int, int) RETURNS int LANGUAGE sql IMMUTABLE STRICT AS 'SELECT coalesce($1 / $2, 0)'
---
CREATE AGGREGATE shares(int) (sfunc = share, stype = int, initcond = 1000)
---
CREATE AGGREGATE first(anyelement) (sfunc = earlier, stype = anyelement)
---
SELECT shares(id ORDER BY id), first(name ORDER BY id DESC), first(owner ORDER BY id DESC) FROM item WHERE id < 4
---
DO $$DECLARE place text; BEGIN PERFORM shares(owner) FROM item; EXCEPTION WHEN division_by_zero THEN GET STACKED DIAGNOSTICS place = PG_EXCEPTION_CONTEXT; RAISE NOTICE '%', place; END$$
---
CREATE TABLE word (id int, body text)
---
INSERT INTO word VALUES (1, 'a'), (2, NULL), (3, 'B')
---
CREATE FUNCTION loud(text) RETURNS text IMMUTABLE STRICT RETURN coalesce(upper($1), 'NONE')
---
CREATE FUNCTION is_short(text) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN length($1) < 2; END'
---
CREATE INDEX ON word (loud(body))
---
CREATE INDEX ON word (id) WHERE is_short(body)
---
INSERT INTO word VALUES (4, NULL), (5, 'b'), (6, 'none')
---
SELECT id FROM word WHERE loud(body) IS NULL ORDER BY id
---
SELECT id FROM word WHERE loud(body) IN ('B', 'NONE') ORDER BY id
---
SELECT loud(body) FROM word ORDER BY loud(body) LIMIT 5
---
SELECT id FROM word WHERE loud(body COLLATE "en-x-icu") < 'b' ORDER BY id
---
SELECT id FROM word WHERE is_short(body) AND id > 1 ORDER BY id
---
ALTER TABLE item ADD extra int
---
SELECT id FROM made_up()
