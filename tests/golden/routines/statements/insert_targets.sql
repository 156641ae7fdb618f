CREATE TYPE part AS (name text, sizes int[])
---
CREATE TABLE kit (id int, parts part[], tags int[], main part)
---
INSERT INTO kit (id, parts[1].name, parts[1].sizes[2], parts[2].name) VALUES (1, 'nut', 5, 'bolt'), (2, 'pin', 6, NULL) RETURNING *
---
UPDATE kit SET parts[2].sizes[1] = 9, parts[3].name = 'washer' WHERE id = 1 RETURNING parts
---
UPDATE kit SET parts[1].colour = 'red'
---
UPDATE kit SET tags[1].name = 'x'
---
UPDATE kit SET parts[1].sizes = 'many'::text
---
INSERT INTO kit (id, tags[1]) VALUES (DEFAULT, 1) RETURNING *
---
INSERT INTO kit (tags[1], tags[2]) VALUES (1, DEFAULT)
---
INSERT INTO kit (main.name) VALUES (DEFAULT)
---
INSERT INTO kit (tags, tags[1]) VALUES ('{1}', 2)
---
MERGE INTO kit USING (VALUES (1), (5)) AS given (id) ON kit.id = given.id
  WHEN MATCHED THEN UPDATE SET parts[1].name = 'screw'
  WHEN NOT MATCHED THEN INSERT (id, tags[2], tags[3], main.name) VALUES (given.id, given.id * 2, (SELECT 3), 'lid')
---
SELECT * FROM kit WHERE id IN (1, 5) ORDER BY id
---
WITH kit AS (SELECT 8 AS id) INSERT INTO kit SELECT id FROM kit RETURNING id
---
WITH kit AS (SELECT 8 AS id) DELETE FROM kit WHERE id IN (SELECT id FROM kit) RETURNING id
---
CREATE TABLE tree (id int PRIMARY KEY, parent int REFERENCES tree)
---
INSERT INTO tree VALUES (1, NULL), (2, 1)
---
WITH gone AS (DELETE FROM tree WHERE id = 2 RETURNING *) INSERT INTO tree SELECT id + 1, parent FROM gone RETURNING *
---
CREATE TABLE seat (a int, b int, c int, d int, level int, kind text)
---
CREATE UNIQUE INDEX ON seat (a) WHERE level > 0
---
CREATE UNIQUE INDEX ON seat (b) WHERE level IS NOT NULL
---
CREATE UNIQUE INDEX ON seat (c) WHERE kind IN ('x', 'y')
---
CREATE UNIQUE INDEX ON seat (d) WHERE level <> 0 OR kind = 'x'
---
CREATE FUNCTION infers(target text, condition text) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
  EXECUTE format('INSERT INTO seat DEFAULT VALUES ON CONFLICT (%s) WHERE %s DO NOTHING', target, condition);
  RETURN true; EXCEPTION WHEN invalid_column_reference THEN RETURN false; END $$
---
SELECT condition, infers('a', condition), infers('b', condition), infers('c', condition), infers('d', condition)
  FROM unnest(ARRAY['level > 5', 'level >= 0', 'level >= 1', '0 < level', 'level = 0', 'level = 3', 'level < 0',
    'level <= 0', 'level <> 1', 'level IN (1, 2)', 'level IN (0, 1)', 'level BETWEEN 2 AND 4', 'level > 1 OR a = 1',
    'level + 1 > 5', 'level IS NULL', $$kind = 'x'$$, $$kind = 'z'$$, $$kind IN ('y', 'x')$$,
    $$kind = ANY ('{x}') AND a > 0$$, 'level > 5::int8']) AS condition
