CREATE SCHEMA s
---
CREATE DOMAIN s.code AS numeric(4, 1)
---
CREATE TYPE s.mood AS ENUM ('low')
---
CREATE TABLE s."a.b c" (a int, "xml b" text, c char(2), v smallint, u bigint, f float8, t timetz(2), r timestamp(0), q date, p xml, o s.code, b bool, m bytea, e s.mood, l int[], j jsonb)
---
INSERT INTO s."a.b c" VALUES (1, '<&', 'x', NULL, 2, 1.5, '1:00+02', '2020-01-02 03:04', '2020-01-02', '<z/>', 1, true, 'abc', 'low', '{1,NULL}', '["<"]')
---
CREATE VIEW s.nothing AS SELECT 1 AS a WHERE false
---
SELECT table_to_xml('s."a.b c"', nulls, NOT nulls, space) FROM (VALUES (true, ''), (false, 'u:n')) v(nulls, space)
---
SELECT replace(table_to_xml_and_xmlschema('s."a.b c"', true, false, 'u:n')::text, current_database(), 'db')
---
SELECT query_to_xml('SELECT g, NULL AS "no value", 1 + 1 FROM generate_series(1, 2) g;', true, forest, '') FROM unnest('{t,f}'::bool[]) forest
---
SELECT query_to_xml_and_xmlschema('SELECT 1 AS a WHERE false', false, forest, '') FROM unnest('{t,f}'::bool[]) forest
---
SELECT query_to_xmlschema('SELECT 1 / (random() * 0)::int AS a;', false, true, '')
---
SELECT relname, (xpath('/row/n/text()', query_to_xml(format('SELECT count(*) AS n FROM %s', oid::regclass), false, true, '')))[1]::text::int FROM pg_class WHERE relnamespace = 's'::regnamespace AND relkind IN ('r', 'v') ORDER BY 1
---
SELECT query_to_xml('DELETE FROM s."a.b c" RETURNING *', true, true, '')
---
SELECT query_to_xml('SELECT * FROM missing', true, true, '')
---
SELECT count(*) FROM s."a.b c"
---
SELECT count(*) FROM pg_cursors
---
DECLARE numbers CURSOR WITH HOLD FOR SELECT g FROM generate_series(1, 3) g
---
SELECT cursor_to_xmlschema('numbers', true, true, ''), cursor_to_xml('numbers', 2, true, false, 'u:n')
---
SELECT cursor_to_xml('numbers', 2, true, true, '')
---
SELECT cursor_to_xml('missing', 2, true, true, '')
---
DROP TABLE s."a.b c"
---
CREATE TABLE s.t AS SELECT true AS yes
---
SELECT replace(schema_to_xml_and_xmlschema('s', true, forest, '')::text, current_database(), 'db') FROM unnest('{t,f}'::bool[]) forest
---
SELECT replace(database_to_xml_and_xmlschema(true, false, 'u:n')::text, current_database(), 'db')
---
SELECT schema_to_xml('missing', true, true, '')
---
CREATE ROLE xml_reader
---
GRANT USAGE ON SCHEMA s TO xml_reader
---
GRANT SELECT ON s.nothing TO xml_reader
---
SET ROLE xml_reader
---
SELECT table_to_xml('s.t', true, true, '')
---
SELECT schema_to_xml('s', true, false, '')
---
RESET ROLE
---
DROP OWNED BY xml_reader
---
DROP ROLE xml_reader
---
SELECT query_to_xml_and_xmlschema('SELECT 1 AS a', true, true, 'u:n')
---
SELECT md5(query_to_xml('SELECT g FROM generate_series(1, 1500) g', true, false, '')::text)
