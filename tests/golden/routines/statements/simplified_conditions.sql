CREATE TABLE t (id int PRIMARY KEY, a int, name varchar(8), kind text, flag bool, x float8)
---
INSERT INTO t VALUES (1, 1, '10', 'num', true, 1), (2, 2, 'b', 'word', false, 'NaN'), (3, NULL, NULL, NULL, NULL, NULL), (4, 0, '4', 'num', true, -1)
---
CREATE INDEX ON t (a)
---
CREATE INDEX ON t (name)
---
CREATE SEQUENCE counter
---
CREATE VIEW ids AS SELECT id, a = 1 AS is_one, a IS NULL AS lacks FROM t
---
SELECT id FROM t WHERE a = coalesce(2, a)
---
SELECT id FROM t WHERE a = coalesce(NULL, a) ORDER BY id
---
SELECT id FROM t WHERE x >= coalesce(NULL, x) ORDER BY id
---
SELECT id FROM t WHERE a < coalesce(NULL, a)
---
SELECT id FROM t WHERE name = coalesce(nullif('', ''), name) ORDER BY id
---
SELECT id FROM t WHERE name = coalesce(nullif('b', ''), name) ORDER BY id
---
SELECT id FROM t WHERE CASE WHEN 0 = 0 THEN true ELSE a = 2 / 0 END ORDER BY id
---
SELECT id FROM t WHERE CASE WHEN 1 = 0 THEN true ELSE a = 2 / 1 END ORDER BY id
---
SELECT id FROM t WHERE CASE WHEN nullif(1, 1) IS NULL THEN true ELSE a = name::int END ORDER BY id
---
SELECT id FROM t WHERE (a = 1) = true
---
SELECT id FROM t WHERE false = (a = 1) ORDER BY id
---
SELECT id FROM t WHERE (a = 1) <> true ORDER BY id
---
SELECT id FROM t WHERE (a = 1) = NULL
---
SELECT id FROM t WHERE (a = 1) IS FALSE ORDER BY id
---
SELECT id FROM t WHERE NOT (a = 1) IS TRUE ORDER BY id
---
SELECT id FROM t WHERE NOT coalesce(a = 1, false) ORDER BY id
---
SELECT id FROM t WHERE CASE WHEN a = 1 THEN true ELSE false END = false ORDER BY id
---
SELECT id FROM t WHERE NOT (x < 0 OR a = 1) ORDER BY id
---
SELECT id FROM t WHERE NOT a NOT IN (1, NULL, 0) ORDER BY id
---
SELECT id FROM t WHERE NOT (a, name) IS NOT NULL ORDER BY id
---
SELECT id FROM t WHERE NOT (a, id) IS NULL ORDER BY id
---
SELECT id FROM t WHERE NOT ARRAY[a] < '{2}' ORDER BY id
---
SELECT id FROM t WHERE NOT name < 'C' COLLATE "en-x-icu"
---
SELECT id FROM t WHERE (id IN (SELECT a FROM t)) = false
---
SELECT id FROM t WHERE EXISTS (SELECT FROM t u WHERE (u.a = t.id) IS TRUE) = false ORDER BY id
---
SELECT id FROM t WHERE (kind || '' || '' || '' = 'num' AND name::int > 5) IS TRUE
---
SELECT id FROM t WHERE (a > 0) IS TRUE AND 2 / coalesce(a, 0) > 1
---
SELECT id FROM t WHERE id = 9 OR (a > 0) IS TRUE AND 2 / coalesce(a, 0) > 1
---
SELECT t.id, u.id FROM t LEFT JOIN t u ON (u.a = t.id) IS TRUE AND 2 / coalesce(u.a, 0) > 1 AND u.id <> 3 AND u.id <> 4 ORDER BY 1
---
SELECT t.id FROM t LEFT JOIN t u ON u.a = t.id WHERE u.id = coalesce(NULL, u.id) ORDER BY 1
---
SELECT id FROM ids WHERE is_one = true OR NOT lacks = false ORDER BY id
---
SELECT id, (a = 1) IS TRUE, a = coalesce(NULL, a) FROM t WHERE id = 3
---
PREPARE optional (int, text) AS SELECT id FROM t WHERE a = coalesce($1, a) AND name LIKE coalesce($2, name) ORDER BY id
---
EXECUTE optional(NULL, NULL)
---
EXECUTE optional(1, NULL)
---
EXECUTE optional(NULL, 'b%')
---
EXECUTE optional(1, 'b%')
---
PREPARE typed (text) AS SELECT id FROM t WHERE CASE WHEN $1 = '' THEN true WHEN $1::int > 0 THEN a = $1::int END ORDER BY id
---
EXECUTE typed('')
---
EXECUTE typed('2')
---
EXECUTE typed('0')
---
EXECUTE typed(NULL)
---
EXECUTE typed('two')
---
PREPARE spared (int) AS SELECT id FROM t WHERE $1 <> 0 AND CASE WHEN 2 / $1 = 2 THEN id = 1 ELSE a = 2 END
---
EXECUTE spared(0)
---
EXECUTE spared(1)
---
EXECUTE spared(2)
---
PREPARE compared (bool) AS SELECT id FROM t WHERE (a <= 1) = $1 ORDER BY id
---
EXECUTE compared(true)
---
EXECUTE compared(false)
---
EXECUTE compared(NULL)
---
PREPARE listed (int[]) AS SELECT id FROM t WHERE a = ANY (coalesce($1, ARRAY[a])) ORDER BY id
---
EXECUTE listed('{0,2}')
---
EXECUTE listed('{}')
---
EXECUTE listed(NULL)
---
PREPARE counting (bool) AS SELECT count(*), currval('counter') FROM t WHERE CASE WHEN $1 THEN nextval('counter') > 0 ELSE id = 1 END
---
EXECUTE counting(true)
---
EXECUTE counting(false)
---
PREPARE joined (int) AS SELECT t.id, u.id FROM t LEFT JOIN t u ON u.id = t.a AND t.a = coalesce($1, t.a) ORDER BY 1
---
EXECUTE joined(2)
---
EXECUTE joined(NULL)
---
PREPARE changed (int) AS WITH c AS (UPDATE t SET kind = 'new' WHERE a = coalesce($1, a) RETURNING id) SELECT * FROM c ORDER BY id
---
EXECUTE changed(2)
---
EXECUTE changed(NULL)
---
DELETE FROM t WHERE CASE WHEN 4 > 0 THEN id = 4 ELSE true END RETURNING id
---
CREATE TABLE parted (id int, a int) PARTITION BY RANGE (id)
---
CREATE TABLE low PARTITION OF parted FOR VALUES FROM (0) TO (5)
---
CREATE TABLE high PARTITION OF parted DEFAULT
---
INSERT INTO parted VALUES (1, 1), (7, 7), (NULL, 0)
---
PREPARE of_parts (text) AS SELECT a FROM parted WHERE id = CASE WHEN $1 = '' THEN id ELSE $1::int END ORDER BY a
---
EXECUTE of_parts('7')
---
EXECUTE of_parts('')
