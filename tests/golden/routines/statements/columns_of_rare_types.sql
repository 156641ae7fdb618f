CREATE TABLE paths (id int PRIMARY KEY, p jsonpath DEFAULT '$.a', more jsonpath[], c refcursor, t tid, ts tid[])
---
INSERT INTO paths VALUES (1, 'strict $.a[*] ? (@ > 1.50 && @.type() == "number")', '{$.b,NULL}', 'name', '(4294967295,7)', '{"(0,1)"}'), (2, DEFAULT, NULL, NULL, '(0,2)', NULL), (3, '$."k\"é" like_regex "^a\\d" flag "i"', '{}', '', NULL, '{}')
---
SELECT * FROM paths ORDER BY t
---
SELECT id, jsonb_path_query_array('{"a": [1, 2]}', p) FROM paths ORDER BY id
---
UPDATE paths SET p = '$.size()' WHERE t = '(0,2)' RETURNING p
---
SELECT t, count(*) FROM paths WHERE t > '(0,1)' GROUP BY t ORDER BY t DESC
---
ALTER TABLE paths ALTER p DROP DEFAULT, ALTER p TYPE text
---
SELECT p FROM paths ORDER BY id
---
CREATE TABLE twice (name text)
---
INSERT INTO twice VALUES ('a'), ('a'), ('b')
---
CREATE TABLE keyed (name text PRIMARY KEY)
---
INSERT INTO keyed VALUES ('a'), ('b')
---
CREATE TABLE surplus AS SELECT max(ctid) AS place FROM twice GROUP BY name HAVING count(*) > 1
---
DELETE FROM twice WHERE ctid IN (SELECT place FROM surplus) RETURNING name
---
CREATE TABLE places AS SELECT ctid AS place, name FROM keyed
---
SELECT p.name, k.name FROM places p JOIN keyed k ON k.ctid = p.place ORDER BY 1
---
GRANT SELECT ON keyed TO PUBLIC
---
CREATE TABLE classes AS SELECT * FROM pg_class WHERE relname = 'keyed'
---
SELECT relname, grantee, privilege_type FROM classes, aclexplode(relacl) WHERE grantee = 0
---
CREATE TABLE defaults AS SELECT adbin, adrelid FROM pg_attrdef
