SET TimeZone = 'Europe/Berlin'
---
CREATE DOMAIN needed AS int NOT NULL
---
CREATE TYPE pair AS (x needed, y text[])
---
CREATE SEQUENCE s
---
CREATE TABLE docs (id int PRIMARY KEY, doc jsonb)
---
INSERT INTO docs VALUES (1, '{"k": "a", "l": [1, 2], "m": [{"n": [3, 4]}, {}]}'), (2, '{"k": "a", "l": []}'), (3, NULL)
---
SELECT json_object(), json_array(), json_object(1: NULL, true: date '2020-01-02', 'r': (1, 'x')), json_array(NULL, ARRAY[1], '{ }' FORMAT JSON), pg_typeof(json_array('1'::jsonb)), json_array('é' RETURNING bytea), json_object('{a,1}')
---
SELECT json_object('a': 1, 'b': 'x')
---
SELECT json_object('c': 2, 'b': 'y')
---
SELECT json_object(1: NULL, '1': 2 ABSENT ON NULL WITH UNIQUE)
---
SELECT json_object(1: 1, '1': 2 WITH UNIQUE RETURNING jsonb)
---
SELECT json_object(NULL: 1)
---
SELECT json_array(123 RETURNING varchar(3))
---
SELECT json_array(1 RETURNING int)
---
SELECT json_array(1 FORMAT JSON)
---
SELECT json_array('1' FORMAT JSON ENCODING UTF8)
---
SELECT json_array(RETURNING bytea FORMAT JSON ENCODING UTF16)
---
SELECT json_array(RETURNING record)
---
SELECT json_array(generate_series(1, 2))
---
SELECT json_array(SELECT id FROM docs WHERE id < q.id ORDER BY id DESC) FROM docs q ORDER BY id
---
SELECT json_array(SELECT 1, 2)
---
SELECT json_array(SELECT generate_series(1, 3) UNION SELECT 9 ORDER BY 1 DESC LIMIT 2)
---
SELECT json_arrayagg(doc -> 'k' ORDER BY id), json_arrayagg(NULL::int), json_arrayagg(nullif(ARRAY[id], '{2}') ORDER BY id NULL ON NULL), json_objectagg(id: doc -> 'k' ABSENT ON NULL), json_objectagg(id: 1) FILTER (WHERE false), jsonb_agg_strict(doc -> 'k') FROM docs
---
SELECT json_arrayagg(id RETURNING jsonb) OVER w, json_objectagg(id: 0 WITH UNIQUE) OVER w FROM docs WINDOW w AS (ORDER BY id)
---
SELECT json_objectagg(id % 2: id WITH UNIQUE) FROM docs
---
SELECT json_objectagg(NULL: 1)
---
SELECT x IS JSON, x IS JSON SCALAR, x IS JSON ARRAY, x IS JSON OBJECT, x IS JSON WITH UNIQUE FROM unnest(ARRAY[NULL, '', ' 1 ', 'NaN', ' [{"a": 1, "\u0061": 2}]', '{"a": {"a": 1}}', '{} x', '"\u0000"']) x
---
SELECT 1 IS JSON
---
SELECT '\xff'::bytea IS JSON
---
SELECT json_value(x, '$'), json_value(x, '$' RETURNING int DEFAULT -1 ON ERROR), json_value(x, '$' RETURNING jsonb), json_query(x, '$' RETURNING varchar(4)), json_query(x, '$' OMIT QUOTES), json_query(x, '$[*]' WITH CONDITIONAL WRAPPER EMPTY OBJECT ON EMPTY), json_query(x, '$' RETURNING int[]), json_query(x, '$' RETURNING pair), json_exists(x, 'strict $.x' UNKNOWN ON ERROR) FROM unnest(ARRAY[NULL, 'null', 'true', '1.5', '"7"', '"a"', '[]', '[1, "2"]', '{"x": 1, "y": ["a"]}', '{}']) x
---
SELECT json_value('{', '$' NULL ON ERROR)
---
SELECT json_value('1', '$x' NULL ON ERROR)
---
SELECT json_value('1', '$.a' ERROR ON EMPTY NULL ON ERROR)
---
SELECT json_value('[1, 2]', '$[*]' ERROR ON ERROR)
---
SELECT json_value('[1]', '$' ERROR ON ERROR)
---
SELECT json_query('[1, 2]', '$[*]' ERROR ON ERROR)
---
SELECT json_value('"a"', '$' RETURNING needed)
---
SELECT json_value('1', '$' EMPTY ON ERROR)
---
SELECT json_query('1', '$' WITH WRAPPER OMIT QUOTES)
---
SELECT json_value('1', '$' RETURNING text FORMAT JSON)
---
SELECT json_value(1, '$')
---
SELECT json_value('1', 1)
---
SELECT json_value(doc, '$' DEFAULT id ON ERROR) FROM docs
---
SELECT json_value(doc, '$' DEFAULT id + 1 ON ERROR) FROM docs
---
SELECT json_value(doc, '$.l[0]' RETURNING int DEFAULT 10 + (SELECT nextval('s')) ON EMPTY) FROM docs WHERE id = 1
---
SELECT json_value(doc, '$.l[0]' RETURNING int DEFAULT 10 + nextval('s') ON EMPTY) FROM docs WHERE id < 3 ORDER BY id
---
SELECT json_value('1', '$.a' RETURNING int DEFAULT 5 ON EMPTY)
---
SELECT json_value('2', '$.b' RETURNING int DEFAULT 6 ON EMPTY)
---
SELECT json_value('1', '$t' PASSING timestamptz '2020-01-01 10:00+03' AS t), json_query('1', '$t' PASSING timetz '10:00+03' AS t), json_exists('"2020-01-02"', '$ ? (@.date() > $t)' PASSING date '2020-01-01' AS t), json_query('1', '$t' PASSING ARRAY[1] AS t, 2 AS t), json_value('"nothing"', '$' RETURNING regclass)
---
SELECT json_value(doc, '$.k'), count(*), json_object('n': max(id)) FROM docs GROUP BY json_value(doc, '$.k') ORDER BY json_value
---
SELECT json_value(doc, '$.k') FROM docs GROUP BY json_value(doc, '$.l')
---
SELECT d.id, o.made FROM docs d LEFT JOIN (SELECT id, json_array(doc -> 'k') made FROM docs WHERE id = 1) o USING (id) ORDER BY 1
---
SELECT json_value(x, '$') COLLATE "C" FROM unnest(ARRAY['"a"', '"B"']) x, json_table(x, '$' PASSING x COLLATE "C" AS x COLUMNS (n FOR ORDINALITY, t text)) ORDER BY 1, t
---
SELECT id, j.* FROM docs LEFT JOIN json_table(doc, '$' COLUMNS (NESTED '$.l[*]' COLUMNS (l int PATH '$'), k text, NESTED '$.m[*]' COLUMNS (m FOR ORDINALITY, has int EXISTS PATH '$.n', NESTED '$.n[*]' COLUMNS (n int PATH '$')))) j ON true ORDER BY id, l, m, n
---
SELECT j, to_json(j) FROM json_table((SELECT doc FROM docs WHERE id = 1), '$.l[*] ? (@ > $x)' PASSING 1 AS x COLUMNS (n int PATH '$')) j
---
SELECT id FROM docs WHERE EXISTS (SELECT FROM json_table(doc, '$.l[*]' COLUMNS (n int PATH '$')) WHERE n = id)
---
SELECT * FROM json_table('[{"a": 1}, 2]', 'strict $[*].a' COLUMNS (n int PATH '$'))
---
SELECT * FROM json_table('[{"a": 1}, 2]', 'lax $[*].a' COLUMNS (n int PATH '$ + 1'))
---
SELECT * FROM json_table('1', '$' COLUMNS (NESTED 'strict $.a' COLUMNS (n int)) ERROR ON ERROR)
---
SELECT * FROM json_table('"a"', '$' COLUMNS (n int PATH '$') ERROR ON ERROR)
---
SELECT * FROM json_table('1', '$' COLUMNS (n int ERROR ON EMPTY))
---
SELECT * FROM json_table('1', '$' AS n COLUMNS (n int))
---
SELECT * FROM json_table('1', '$' COLUMNS (m FOR ORDINALITY, n FOR ORDINALITY))
---
SELECT * FROM json_table('1', '$' COLUMNS (n int) NULL ON ERROR)
---
SELECT * FROM json_table('1', '$' COLUMNS (n int TRUE ON EMPTY))
---
SELECT * FROM json_table('1', '$' || '' COLUMNS (n int))
---
SELECT * FROM json_table(jsonb_array_elements('[1]'), '$' COLUMNS (n int))
---
SELECT * FROM json_value('1', '$'), json_array(2)
---
UPDATE docs SET doc = j.doc FROM json_table('[{"id": 3, "doc": [0]}]', '$[*]' COLUMNS (id int, doc jsonb)) j WHERE j.id = docs.id RETURNING json_array(docs.doc RETURNING text)
---
PREPARE made AS SELECT JSON_OBJECT((($1)::text) VALUE $2, (('n')::text) VALUE JSON_ARRAY($3, id NULL ON NULL RETURNING JSONB) RETURNING JSONB), json_value($4, $5 PASSING $6 AS v), $7 IS JSON FROM docs WHERE id = 1
---
SELECT parameter_types FROM pg_prepared_statements WHERE name = 'made'
---
EXECUTE made('k', 'v', NULL, '1', '$v', 'x', '[')
---
SELECT x, json_query(x, '$.integer()'), json_query(x, '$.bigint()'), json_query(x, '$.number()'), json_query(x, '$.decimal(3, 1)'), json_query(x, '$.boolean()'), json_query(x, '$.string()') FROM unnest(ARRAY['null', 'true', '0', '-2.55', '3e9', '"1.5"', '" 12"', '"off"', '"NaN"', '[7]', '{}']) x
---
SELECT x, json_query(x, '$.date()'), json_query(x, '$.time(1)'), json_query(x, '$.time_tz()'), json_query(x, '$.timestamp(0)'), json_query(x, '$.timestamp_tz().string()') FROM unnest(ARRAY['1', '"x"', '"1800-03-04"', '"23:59:59.99+02"', '"2024-07-01 10:00:00.5"', '"2024-07-01T23:00:00-03"']) x
---
SELECT jsonb_path_query('"2024-07-01"', '$.timestamp_tz()')
---
SELECT jsonb_path_query('"2024-07-01"', '$.time()')
---
SELECT jsonb_path_query('"1.5"', '$.integer()')
---
SELECT '$.Date.decimal(+4, -2).TIME(3)'::jsonpath
---
SELECT '$.decimal(1, 2, 3)'::jsonpath
---
SELECT id FROM docs WHERE doc ? 'm' AND json_exists(doc, 'strict $.m' ERROR ON ERROR)
---
SELECT json_value('1', '$' DEFAULT 'x' COLLATE "C" ON ERROR)
