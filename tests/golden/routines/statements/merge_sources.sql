CREATE TABLE bin (id int PRIMARY KEY, n int)
---
INSERT INTO bin VALUES (1, 10), (2, 20)
---
CREATE TABLE inbox (id int, n int)
---
CREATE TABLE done (id int)
---
INSERT INTO inbox VALUES (1, 1), (3, 3)
---
WITH got AS (DELETE FROM inbox RETURNING *) MERGE INTO bin USING got ON bin.id = got.id WHEN MATCHED THEN UPDATE SET n = bin.n + got.n WHEN NOT MATCHED THEN INSERT VALUES (got.id, got.n)
---
SELECT *, (SELECT count(*) FROM inbox) FROM bin ORDER BY id
---
WITH unread AS (INSERT INTO done VALUES (1)) MERGE INTO bin USING (VALUES (2)) v (id) ON bin.id = v.id WHEN MATCHED THEN UPDATE SET n = (SELECT count(*) FROM done)
---
WITH unread AS (INSERT INTO done VALUES (2)) MERGE INTO bin USING inbox ON false WHEN MATCHED THEN DELETE
---
WITH late AS (INSERT INTO done VALUES (3) RETURNING id) MERGE INTO bin USING (VALUES (3)) v (id) ON bin.id = v.id WHEN MATCHED THEN UPDATE SET n = (SELECT id * 100 FROM late)
---
SELECT *, (SELECT array_agg(id ORDER BY id) FROM done) FROM bin ORDER BY id
---
WITH first AS (UPDATE bin SET n = 0 WHERE id = 1 RETURNING id) MERGE INTO bin USING first ON bin.id = first.id WHEN MATCHED THEN UPDATE SET n = 5
---
WITH first AS (DELETE FROM bin WHERE id = 1 RETURNING id) MERGE INTO bin USING first ON bin.id = first.id WHEN MATCHED THEN DELETE
---
WITH first AS (INSERT INTO bin VALUES (7, 7) RETURNING id) MERGE INTO bin USING first ON bin.id = first.id WHEN NOT MATCHED THEN INSERT VALUES (first.id, 0)
---
WITH first AS (UPDATE bin SET n = -1 WHERE id = 1 RETURNING id) MERGE INTO bin USING first ON bin.id = first.id + 1 WHEN MATCHED THEN UPDATE SET n = (SELECT n FROM bin WHERE id = 1)
---
WITH last AS (UPDATE bin SET n = -3 WHERE id = 3) MERGE INTO bin USING (VALUES (3)) v (id) ON bin.id = v.id WHEN MATCHED THEN UPDATE SET n = 33
---
SELECT * FROM bin ORDER BY id
---
CREATE TABLE child (id int PRIMARY KEY, bin int REFERENCES bin)
---
WITH made AS (INSERT INTO child VALUES (1, 8) RETURNING bin) MERGE INTO bin USING made ON bin.id = made.bin WHEN NOT MATCHED THEN INSERT VALUES (made.bin, 8)
---
WITH made AS (INSERT INTO child VALUES (2, 9) RETURNING bin) MERGE INTO bin USING made ON bin.id = made.bin WHEN NOT MATCHED THEN DO NOTHING
---
CREATE TABLE feed (id int, kind text, value text)
---
INSERT INTO feed VALUES (1, 'set', '5'), (2, 'drop', 'none'), (4, 'set', '44'), (5, 'drop', '?')
---
CREATE VIEW typed AS SELECT id, kind, value::int AS n, (SELECT n FROM bin WHERE bin.id = value::int) AS other FROM feed
---
MERGE INTO bin USING (SELECT id, kind, value::int AS n FROM feed) s ON bin.id = s.id WHEN MATCHED AND kind = 'drop' THEN DELETE WHEN MATCHED THEN UPDATE SET n = s.n WHEN NOT MATCHED AND kind = 'set' THEN INSERT VALUES (s.id, s.n)
---
MERGE INTO bin USING typed s ON bin.id = s.id WHEN NOT MATCHED THEN INSERT VALUES (s.id, CASE WHEN kind = 'set' THEN s.n END) WHEN MATCHED AND s.n > 5 THEN UPDATE SET n = s.n + (SELECT s.n)
---
SELECT * FROM bin ORDER BY id
---
WITH s AS (SELECT id, kind, value::int AS n FROM feed) MERGE INTO bin USING s ON bin.id = s.id WHEN MATCHED THEN UPDATE SET n = CASE WHEN kind = 'set' THEN s.n + 1 ELSE 0 END
---
MERGE INTO bin USING typed s ON bin.id = s.id WHEN MATCHED AND kind = 'set' THEN UPDATE SET n = coalesce(s.other, -s.n) WHEN MATCHED THEN DO NOTHING
---
SELECT * FROM bin ORDER BY id
---
MERGE INTO bin USING typed s ON bin.id = s.id WHEN MATCHED THEN UPDATE SET n = s.n
