CREATE DOMAIN positive AS int CHECK (VALUE > 0)
---
CREATE TYPE mood AS ENUM ('sad', 'glad')
---
CREATE TYPE pair AS (x int, y text)
---
CREATE TABLE t (a int PRIMARY KEY, s text, j json, b jsonb, y bytea, v varchar(9), z timestamptz)
---
CREATE TABLE one AS SELECT 1 AS k
---
INSERT INTO t VALUES (1, '1', '{"a": 1}', '{"a": 2, "t": [1, 2]}', '[1]', '$.a')
---
CREATE VIEW made AS SELECT json_object('a': 1, s: 'x', a + 1: NULL, 'f': s FORMAT JSON, 'g': y FORMAT JSON ENCODING UTF8, 'h': j FORMAT JSON ABSENT ON NULL WITH UNIQUE) a, json_array(b, 'x', NULL NULL ON NULL) b, json_array(RETURNING bytea) c, json_object(RETURNING varchar(5) FORMAT JSON) d, s IS JSON f, y IS NOT JSON OBJECT WITH UNIQUE g, v IS JSON h, (s || s) IS JSON SCALAR AND true i, json_array(1 RETURNING jsonb FORMAT JSON) j, json_array() k, (s IS JSON) = true l, (json_array(b))[0] m, json_array(a)::text n FROM t, one
---
TABLE made
---
SELECT pg_get_viewdef('made'), pg_get_viewdef('made', true)
---
CREATE VIEW asked AS SELECT json_value(j, v) a, json_value('1', '$"X y"' PASSING 3 AS "X y", 'a' AS "select", s FORMAT JSON AS z, v AS v RETURNING positive DEFAULT 1 ON EMPTY DEFAULT '2' ON ERROR) b, json_query(j, '$."\\''"') c, json_query(y FORMAT JSON, '$.a' RETURNING text FORMAT JSON OMIT QUOTES EMPTY ON EMPTY EMPTY OBJECT ON ERROR) d, json_exists(b, 'strict $.x' UNKNOWN ON ERROR) e, json_value(b, '$' RETURNING numeric(4,1) DEFAULT 1 ON EMPTY DEFAULT 1 + 1 ON ERROR) f, json_value(b, '$' RETURNING char(2) DEFAULT 'a' ON EMPTY DEFAULT NULL ON ERROR) g, json_query(b, '$.t[*]' WITH CONDITIONAL WRAPPER ERROR ON EMPTY ERROR ON ERROR) h, json_exists(b, '$.a') i, json_query(b, '$.a' WITH WRAPPER) j, (json_query(b, '$.x' RETURNING pair DEFAULT '(1,a)' ON EMPTY)).x, json_value(b, '$.' || 'a') l FROM t, one
---
TABLE asked
---
SELECT pg_get_viewdef('asked'), pg_get_viewdef('asked', true)
---
SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'asked'::regclass AND attname <> 'b' ORDER BY attnum
---
CREATE VIEW gathered AS SELECT json_arrayagg(a ORDER BY a DESC) FILTER (WHERE a > 0) a, json_objectagg('a': b ABSENT ON NULL WITH UNIQUE RETURNING text) b, json_arrayagg('1' FORMAT JSON NULL ON NULL) OVER w c FROM t, one WINDOW w AS ()
---
TABLE gathered
---
SELECT pg_get_viewdef('gathered')
---
CREATE VIEW all_keys AS SELECT json_arrayagg(a) FROM t
---
DELETE FROM all_keys
---
CREATE VIEW listed AS SELECT json_array(SELECT s FROM t ORDER BY a FORMAT JSON RETURNING jsonb) a, json_array(SELECT a FROM t WHERE a = k RETURNING text) b FROM one, one other (l)
---
TABLE listed
---
SELECT replace(pg_get_viewdef('listed'), '"', '')
---
CREATE VIEW spread AS SELECT x.*, json_table.k FROM t, json_table(b, '$' AS "Top" PASSING 1 AS "A", s AS b COLUMNS ("N" FOR ORDINALITY, NESTED '$.t[*]' AS "p q" COLUMNS (z jsonb PATH '$', NESTED '$' COLUMNS (zz int[] PATH '$' WITH WRAPPER)), a int DEFAULT 1 ON EMPTY, e int EXISTS TRUE ON ERROR, f text FORMAT JSON PATH '$A', g text OMIT QUOTES, h positive ERROR ON ERROR, NESTED '$' COLUMNS ("it's" json)) ERROR ON ERROR) x, json_table('1', '$' COLUMNS (k int) EMPTY ON ERROR)
---
TABLE spread
---
SELECT replace(pg_get_viewdef('spread'), '"json_table"', 'json_table')
---
CREATE VIEW renamed AS SELECT * FROM json_table('1', '$' COLUMNS (k int PATH '$')) x (m)
---
ALTER TABLE t RENAME b TO doc
---
TABLE spread
---
DO $$DECLARE v text; d text; BEGIN FOREACH v IN ARRAY '{made,asked,gathered,listed,spread}'::text[] LOOP d := pg_get_viewdef(v); EXECUTE format('CREATE OR REPLACE VIEW %I AS %s', v, d); ASSERT d = pg_get_viewdef(v), pg_get_viewdef(v); END LOOP; END$$
---
SELECT * FROM made, asked, gathered, listed, renamed
---
DROP DOMAIN positive
---
ALTER TABLE t DROP y
---
CREATE TABLE orders (id int PRIMARY KEY, raw varchar CHECK (raw IS JSON OBJECT WITH UNIQUE), doc jsonb DEFAULT json_object('n': 5, 'm': 'sad' RETURNING jsonb) CHECK (json_exists(doc, '$.n ? (@ < $most)' PASSING 10000 AS most)), n int GENERATED ALWAYS AS (json_value(doc, '$.n' RETURNING positive DEFAULT 1 ON ERROR)) STORED, m mood GENERATED ALWAYS AS (json_value(doc, '$.m' RETURNING mood DEFAULT 'glad' ON EMPTY DEFAULT NULL ON ERROR)) STORED, pair jsonb GENERATED ALWAYS AS (json_array(id, raw FORMAT JSON)) STORED)
---
INSERT INTO orders (id) VALUES (1) RETURNING *
---
INSERT INTO orders VALUES (2, '{}', '{"n": -1}') RETURNING *
---
INSERT INTO orders VALUES (3, '{"a": 1, "a": 2}')
---
INSERT INTO orders VALUES (3, NULL, '{"n": 10000}')
---
CREATE UNIQUE INDEX by_n ON orders (json_value(doc, '$.n' RETURNING int))
---
CREATE INDEX ON orders (json_query(raw, '$."\\"'), (raw IS JSON), json_array(id RETURNING text)) WHERE json_exists(doc, '$.m')
---
INSERT INTO orders (id) VALUES (3)
---
SELECT id FROM orders WHERE json_value(doc, '$.n' RETURNING int) = 5
---
SELECT id FROM orders WHERE json_value(doc, '$.x' RETURNING int) = 5
---
INSERT INTO orders (id) VALUES (3) ON CONFLICT (json_value(doc, '$.n' RETURNING int)) DO UPDATE SET doc = json_object('n': excluded.id) RETURNING *
---
ALTER TABLE orders RENAME doc TO body
---
SELECT pg_get_constraintdef(oid), pg_get_constraintdef(oid, true) FROM pg_constraint WHERE conrelid = 'orders'::regclass AND contype = 'c' ORDER BY conname
---
SELECT pg_get_expr(adbin, adrelid), pg_get_expr(adbin, adrelid, true) FROM pg_attrdef WHERE adrelid = 'orders'::regclass ORDER BY adnum
---
SELECT pg_get_indexdef(indexrelid), pg_get_indexdef(indexrelid, 0, true) FROM pg_index WHERE indrelid = 'orders'::regclass ORDER BY 1
---
DROP TYPE mood
---
CREATE INDEX ON t (json_array(z RETURNING text))
---
CREATE INDEX ON t (json_value(doc, s))
---
CREATE INDEX ON t (json_value(doc, '$' DEFAULT now()::text ON ERROR))
---
CREATE INDEX ON t (json_value(doc, '$.date()'))
---
CREATE INDEX ON t (json_exists(doc, '$.datetime() ? (@ < $z)' PASSING z AS z))
---
CREATE INDEX ON t (json_exists(doc, '$.datetime("YYYY") ? (@ < $z)' PASSING z AS z))
---
CREATE INDEX ON t (json_exists(doc, '$.datetime("YYYY HH TZH") ? (@ < $z)' PASSING z AS z))
---
ALTER TABLE t ADD CHECK (json_array(SELECT 1) IS JSON)
---
CREATE PUBLICATION documents FOR TABLE t WHERE (s IS JSON)
---
CREATE DOMAIN named AS text CHECK (json_value(VALUE, '$.name' RETURNING positive DEFAULT 1 ON EMPTY) IS NOT NULL AND json_query(VALUE, '$.l' RETURNING positive[]) IS NULL)
---
SELECT '{"name": 1}'::named
---
SELECT '{"name": 0}'::named
---
CREATE FUNCTION total(doc jsonb, least_n int) RETURNS bigint BEGIN ATOMIC SELECT sum(n) FROM json_table(doc, '$[*] ? (@ >= $l)' PASSING least_n AS l COLUMNS (n int PATH '$')) j; END
---
CREATE FUNCTION first_of(doc text) RETURNS int IMMUTABLE RETURN json_value(doc, '$[0]' RETURNING int)
---
CREATE FUNCTION described(doc jsonb) RETURNS text LANGUAGE plpgsql AS $$DECLARE n int := json_value(doc, '$[1]' RETURNING int); r json; BEGIN IF doc IS JSON ARRAY THEN SELECT json_arrayagg(x RETURNING json) INTO r FROM json_table(doc, '$[*]' COLUMNS (x text PATH '$')); END IF; RETURN json_object('n': n, 'r': r, 'q' VALUE json_array(SELECT n)); END$$
---
SELECT total('[1, 2, 3]', 2), first_of('[7]'), described('[1, 2]')
---
SELECT pg_get_functiondef('total'::regproc), pg_get_functiondef('first_of'::regproc)
---
CREATE POLICY own ON t USING (json_value(doc, '$.owner') = current_user)
---
CREATE TABLE log (entry json)
---
CREATE RULE logged AS ON INSERT TO one DO INSERT INTO log VALUES (json_object('k': new.k))
---
INSERT INTO one VALUES (2)
---
SELECT (TABLE log), (SELECT qual FROM pg_policies), (SELECT definition FROM pg_rules WHERE rulename = 'logged')
---
SELECT DISTINCT deptype FROM pg_depend JOIN pg_constraint c ON c.oid = objid WHERE conname = 'named_check' AND refobjid = 'positive'::regtype
