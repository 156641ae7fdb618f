SELECT q, websearch_to_tsquery('simple', q) FROM unnest(ARRAY['from:ann to:bob', 'a or', 'or or or', 'a or(b', 'a or-b', 'a|b&c', '--a -"b c" OR d', 'a -', '- a', '(a or b) c', 'a"b c', 'a orb', 'a or "b"', 'a<b']) q
---
SELECT jsonb_path_query_first(to_jsonb(v), ('$.datetime("' || t || '")')::jsonpath), jsonb_path_query_first(to_jsonb(v), ('$.datetime("' || t || '").type()')::jsonpath) FROM (VALUES ('3/4/2021', 'dd/mm/yyyy'), ('9:05 PM', 'HH12:MI AM'), ('12:34 -05:30', 'HH24:MI TZH:TZM'), ('2021-04-03T10:11:12.5 +02 ', 'yyyy-mm-dd\"T\"HH24:MI:SS.FF3 TZH'), ('44 BC', 'yyyy BC')) x (v, t)
---
SELECT jsonb_path_query('["01.02.2020", "01.02.2022", "x"]', '$[*] ? (@.datetime("dd.mm.yyyy") > "2021-01-01".datetime())')
---
SELECT jsonb_path_query('"1-2-2020"', '$.datetime("dd.mm.yyyy")')
---
SELECT jsonb_path_query('"1.2"', '$.datetime("dd.mm.yyyy")')
---
SELECT jsonb_path_query('"1.2.2020 10"', '$.datetime("dd.mm.yyyy")')
---
SELECT jsonb_path_query('"1x2"', '$.datetime("ddxmm")')
---
SELECT jsonb_path_query('"2020 +01"', '$.datetime("yyyy TZH")')
---
SELECT '$.a\u{62}c'::jsonpath
---
SELECT '"\u"'::jsonpath
---
CREATE COLLATION plain_root (provider = icu, locale = '')
---
CREATE COLLATION any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false)
---
SELECT array_agg(x ORDER BY x COLLATE plain_root), array_agg(x ORDER BY x USING ~>~) FROM unnest(ARRAY['b', 'C', 'a']) x
---
SELECT x FROM (VALUES ('b' COLLATE plain_root), ('C'), ('a')) v (x) ORDER BY x USING ~<~
---
SELECT relname, relname <> 'PG_PROC' COLLATE any_case FROM pg_class WHERE 'PG_PROC'::text = relname COLLATE any_case
---
SELECT 'a' COLLATE "C" || 'b' COLLATE "POSIX"
---
SELECT string_agg(x COLLATE "C", x COLLATE "POSIX") FROM unnest(ARRAY['a']) x
---
SELECT ROW('a' COLLATE "C", 'b' COLLATE "POSIX"), ('a' COLLATE "C") COLLATE "POSIX" < 'b'
---
CREATE TABLE spelled (one text COLLATE "C", other text COLLATE plain_root)
---
SELECT one FROM spelled UNION SELECT other FROM spelled
---
SELECT n AS a, n AS b, n + 0 AS c, count(*) FROM generate_series(1, 2) n GROUP BY GROUPING SETS ((a), (a, b)) ORDER BY 1, 2
---
SELECT n AS a, n AS b FROM generate_series(1, 2) n GROUP BY a, b, n ORDER BY n
---
CREATE TABLE links (here int, there int)
---
INSERT INTO links VALUES (1, 2), (2, 1)
---
WITH RECURSIVE walk (n) AS (SELECT 1 UNION ALL SELECT * FROM walk) CYCLE n SET again USING trail SELECT * FROM walk
---
WITH RECURSIVE walk (a, b) AS (SELECT 1, 2 UNION ALL SELECT l.* FROM walk w JOIN links l ON l.here = w.b) CYCLE a SET again USING trail SELECT a, again FROM walk
---
WITH RECURSIVE walk (n) AS (SELECT 1 UNION ALL SELECT w.* FROM walk w, links WHERE here = 1) SEARCH DEPTH FIRST BY n SET place CYCLE n SET again USING trail SELECT n, again FROM walk
---
CREATE TABLE vehicle (wheels int)
---
CREATE TABLE named (name text)
---
CREATE TABLE car (doors int) INHERITS (named, vehicle)
---
CREATE TABLE taxi () INHERITS (car)
---
INSERT INTO taxi VALUES ('cab', 4, 5)
---
CREATE FUNCTION axles(vehicle) RETURNS int LANGUAGE sql AS 'SELECT $1.wheels / 2'
---
CREATE VIEW taxi_axles AS SELECT axles(t), (t::vehicle).wheels FROM taxi t
---
SELECT axles(t), t.axles, to_json(t::car::named), (NULL::taxi)::vehicle, v.* FROM taxi t, taxi_axles v
---
SELECT v::car FROM vehicle v
---
SELECT '0x1F'::xid, '017'::xid8, '\351'::"char"::text, round(5e131071, -131073)
---
SELECT ('{}'::int[])[1][1][1][1][1][1][1]
---
SELECT xml '<!-- a --> <?b c?> <!DOCTYPE d><d/>', xmlconcat('<?xml version="1.1"?><a/>', '<?xml version="1.1" standalone="no"?><b/>')
---
SET xmlbinary = hex
---
SELECT xmlelement(name a, '\xfe01'::bytea), xml_is_well_formed('text'), 'text'::xml
---
SET xmloption = document
---
SELECT xmlelement(name a, '\xfe01'::bytea), xml_is_well_formed('text'), 'text'::xml
---
SELECT xml_is_well_formed('text'), '<a/>'::text::xml
---
RESET ALL
---
SELECT variance(9e131071 + n) FROM generate_series(1, 3) n
---
CREATE OPERATOR @@@@ (FUNCTION = lower, RIGHTARG = anymultirange)
---
SELECT @@@@ int4multirange(int4range(1, 2))
---
CREATE TABLE documents (words tsvector)
---
CREATE INDEX ON documents USING gist (words tsvector_ops (siglen = 0))
---
CREATE INDEX ON documents USING gist (words tsvector_ops (siglen = 16))
---
SELECT to_json(l), l.a FROM links l (a, b) ORDER BY 2
---
CREATE VIEW by_bytes AS SELECT other FROM spelled ORDER BY other USING ~>~
---
SELECT pg_get_viewdef('by_bytes')
---
CREATE FUNCTION first_link() RETURNS links LANGUAGE sql AS 'SELECT * FROM links ORDER BY 1'
---
CREATE VIEW of_function AS SELECT * FROM first_link()
---
SELECT * FROM of_function
---
CREATE TABLE numbers (x xid8)
---
INSERT INTO numbers VALUES ('1'), ('0xffffffffffffffff'), ('0x8000000000000000')
---
CREATE INDEX ON numbers (x)
---
SELECT x FROM numbers WHERE x > '2' ORDER BY x
---
CREATE TABLE places (p pg_lsn PRIMARY KEY)
---
INSERT INTO places VALUES ('0/1'), ('FFFFFFFF/FFFFFFFF'), ('7FFFFFFF/FFFFFFFF')
---
SELECT p, (SELECT count(*) FROM places WHERE p = 'FFFFFFFF/FFFFFFFF') FROM places ORDER BY p DESC
