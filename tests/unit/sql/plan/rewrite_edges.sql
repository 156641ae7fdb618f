-- A query a line. One with a comment gets another answer from PostgreSQL 15.
SELECT id FROM a WHERE EXISTS (SELECT FROM b JOIN c ON c.x = b.x AND b.y = a.y)
SELECT id FROM a WHERE EXISTS (SELECT FROM b LEFT JOIN c ON c.x = b.x AND c.y = a.y WHERE c.id IS NULL AND b.id = a.id)
SELECT id FROM a WHERE EXISTS (SELECT FROM (SELECT * FROM b WHERE b.id = a.id) b FULL JOIN c ON c.x = b.x WHERE c.id = 1)
SELECT id FROM a WHERE EXISTS (SELECT FROM (SELECT * FROM b WHERE b.x = a.x) b RIGHT JOIN c USING (y) WHERE b.id IS NULL)
SELECT id FROM a WHERE EXISTS (SELECT FROM c RIGHT JOIN (SELECT * FROM b WHERE b.x = a.x) b USING (y) WHERE c.id IS NULL)
SELECT id FROM a WHERE EXISTS (SELECT FROM b, LATERAL (SELECT * FROM c WHERE c.x = b.x AND c.y = a.y) l WHERE b.x = a.x)
SELECT id FROM a WHERE EXISTS (SELECT FROM b, LATERAL (SELECT * FROM c WHERE c.x = b.x AND c.y = a.y LIMIT 1) l)
SELECT id FROM a WHERE EXISTS (SELECT FROM b, unnest(a.tags) tag WHERE b.id = a.id AND b.x = tag)
SELECT id FROM a WHERE EXISTS (SELECT x FROM b WHERE b.id = a.id GROUP BY x)
SELECT id FROM a WHERE EXISTS (SELECT FROM b WHERE b.id = a.id GROUP BY ())
SELECT id FROM a WHERE EXISTS (SELECT FROM b WHERE b.id = a.id GROUP BY ROLLUP (x))
SELECT id FROM a WHERE EXISTS (SELECT FROM b WHERE b.x = a.x AND EXISTS (SELECT FROM c WHERE c.y = b.y) OFFSET 2)
SELECT id FROM a WHERE EXISTS (SELECT (SELECT max(id) FROM c WHERE c.x = a.x) FROM b WHERE b.id = a.id LIMIT 2)
SELECT id FROM a WHERE EXISTS (SELECT FROM b WHERE b.id = a.id AND b.y > (SELECT min(y) FROM c WHERE c.x = b.x))
SELECT id FROM a WHERE EXISTS (SELECT FROM b WHERE b.id = a.id AND a.y = (SELECT min(y) FROM c WHERE c.x = b.x))
SELECT id FROM a WHERE EXISTS (SELECT FROM b WHERE b.id = a.id AND b.y NOT IN (SELECT y FROM c WHERE c.x = b.x))
SELECT id FROM a WHERE EXISTS (SELECT FROM b WHERE b.id = a.id AND b.y < (SELECT max(x) FROM c))
SELECT id FROM a WHERE EXISTS (SELECT FROM guarded g WHERE g.y = a.y AND leak(g.x) AND g.id IN (SELECT id FROM c))
SELECT id FROM a WHERE id = 1 OR EXISTS (SELECT FROM guarded g WHERE g.y = a.id AND leak(g.x))
SELECT id FROM a WHERE EXISTS (SELECT FROM b WHERE b.x = a.x AND EXISTS (SELECT FROM c WHERE c.y = b.y)) FOR UPDATE
SELECT id FROM a WHERE EXISTS (SELECT FROM b WHERE b.x = a.x AND EXISTS (SELECT FROM c WHERE c.y = b.y) FOR SHARE)
SELECT sum(id), nextval('calls') FROM a WHERE EXISTS (SELECT FROM b JOIN c ON b.id = a.id AND c.id = 5 AND nextval('calls') > 0)
SELECT sum(id), nextval('calls') FROM a WHERE id = 1 OR EXISTS (SELECT FROM c WHERE c.id = a.id AND nextval('calls') > 0)
UPDATE a SET y = id WHERE EXISTS (SELECT FROM b WHERE b.x = a.x AND EXISTS (SELECT FROM a o WHERE o.y = b.y)) RETURNING id
UPDATE c SET x = x + 1 WHERE id = 1 OR EXISTS (SELECT FROM c o WHERE o.x = c.x + 1) RETURNING id, x
UPDATE c SET x = CASE WHEN EXISTS (SELECT FROM c o WHERE o.x = c.x + 1) THEN 2 ELSE 9 END RETURNING id, x
DELETE FROM b WHERE EXISTS (SELECT FROM c WHERE c.x = b.x AND EXISTS (SELECT FROM a WHERE a.y = c.y AND a.x = b.y)) RETURNING id
SELECT id, EXISTS (SELECT FROM b WHERE b.n = a.n AND b.y = a.y), NOT EXISTS (SELECT FROM c WHERE c.y = a.x) FROM a
SELECT id, EXISTS (SELECT FROM nothing WHERE nothing.x = 1 / a.x) FROM a WHERE x > 0
SELECT id, CASE WHEN x <> 0 THEN EXISTS (SELECT FROM c WHERE c.y = 6 / a.x) END FROM a
SELECT id, EXISTS (SELECT FROM a o WHERE o.doc = a.doc AND o.t = a.t AND o.id < 4) FROM a
SELECT id, (WITH w AS MATERIALIZED (SELECT y FROM c WHERE c.x = a.x) SELECT count(*) FROM b WHERE id = 1 OR EXISTS (SELECT FROM w WHERE w.y = b.y)) FROM a
SELECT id, (SELECT count(*) FROM b WHERE id = 1 OR EXISTS (SELECT FROM c WHERE c.x = a.x AND c.y = b.y)) FROM a
SELECT id, set_config('my.x', x::text, true), EXISTS (SELECT FROM c WHERE c.y = a.y AND c.x::text = current_setting('my.x')) FROM a WHERE x >= 0 -- PostgreSQL hashes it before the setting has a value.
SELECT * FROM firsts WHERE x = 2 OR x IS NULL
SELECT * FROM firsts WHERE x > 1 AND y = 2
SELECT * FROM firsts WHERE x = y
SELECT b.id, f.id FROM b LEFT JOIN firsts f ON f.x = b.x AND f.y > 1 WHERE b.id = 2
SELECT b.id FROM b LEFT JOIN firsts f ON f.x = b.x
SELECT b.id FROM b LEFT JOIN firsts f ON f.y = b.x
SELECT b.id FROM b LEFT JOIN (SELECT DISTINCT x, y FROM c) d ON d.x = b.x
SELECT b.id FROM b LEFT JOIN (SELECT DISTINCT x, y FROM c) d ON d.x = b.x AND d.y = b.y
SELECT id FROM (SELECT DISTINCT ON (n) n, id FROM a ORDER BY n, id) q WHERE n::text LIKE '%.0' -- PostgreSQL lets it pass DISTINCT ON, which changes the first rows.
SELECT * FROM (SELECT DISTINCT ON (x) x, id, unnest(tags) FROM a ORDER BY x, id) q WHERE x = 2
SELECT * FROM guarded_firsts WHERE part = 3 -- PostgreSQL divides before it asks the view's condition.
SELECT * FROM guarded_sets WHERE part = 3 -- PostgreSQL divides before it asks the view's condition.
SELECT * FROM guarded_sets WHERE leak(x)
SELECT * FROM tagged WHERE id < 20 AND tag = 1 AND x > tag
SELECT b.id, tag FROM b LEFT JOIN tagged t ON t.id = b.id WHERE b.id IN (3, 4)
SELECT * FROM (SELECT id, generate_series(1, x), unnest(tags) AS tag FROM a) q WHERE id < 9 AND tag IS NULL
SELECT count(*), nextval('calls') FROM (SELECT nextval('calls') AS n, unnest(ARRAY[id]) FROM a) q WHERE n < 5 -- PostgreSQL calls nextval twice for each row.
SELECT * FROM ranked WHERE low = 'p' AND r < 9
SELECT * FROM ranked WHERE t = 'p'
SELECT * FROM ranked WHERE low = t
SELECT id, k FROM (SELECT id, -n AS m, count(*) OVER (PARTITION BY -n) AS k FROM a) q WHERE m::text = '-1.0' -- PostgreSQL lets it pass the window, which changes the counts.
SELECT * FROM (SELECT id, x, count(*) OVER (PARTITION BY x), sum(id) OVER (PARTITION BY y) FROM a) q WHERE x = 1
SELECT a.*, count(b.id), array_agg(b.id ORDER BY b.id) FROM a LEFT JOIN b ON b.x = a.x GROUP BY a.id
SELECT a.*, b.y, count(*) FROM b FULL JOIN a ON b.id = a.x GROUP BY a.id, b.y HAVING a.t IS DISTINCT FROM 'q'
SELECT a.t, upper(a.t), b.x, b.n, count(*) FROM a JOIN b USING (y) GROUP BY upper(a.t), a.t, b.x, b.id, a.id
SELECT a.id, o.t, count(*) FROM a JOIN a o USING (x) GROUP BY a.id, o.t
SELECT a.x, a.doc, sum(b.y) FROM a JOIN b USING (x) GROUP BY a.id ORDER BY a.x, a.id LIMIT 7
SELECT x, t, count(*) FROM pair GROUP BY x, t
SELECT id, t, grouping(t), count(*) FROM a GROUP BY id, ROLLUP (t)
SELECT id, t, count(*) FROM parent GROUP BY id, t
SELECT id, t, count(*) FROM (SELECT id, t FROM a UNION ALL SELECT id, 'other' FROM a) q GROUP BY id, t
SELECT id, t, count(*) FROM (SELECT id, t FROM a GROUP BY ROLLUP (id, t)) q GROUP BY id, t
SELECT id, tag, count(*) FROM tagged GROUP BY id, tag
INSERT INTO late VALUES (1, 'one'), (1, 'two'); SELECT id, t, count(*) FROM late GROUP BY id, t
SELECT id, row_number() OVER (ORDER BY id), sum(x) OVER (ORDER BY id ROWS 1 PRECEDING) FROM a ORDER BY id LIMIT 5
SELECT count(*) FROM (SELECT row_number() OVER (ORDER BY id) AS n FROM a) q WHERE n <= NULL::int
SELECT count(*) FROM (SELECT row_number() OVER () AS n FROM a) q WHERE n < -1 OR n = 50
SELECT count(*) FROM (SELECT row_number() OVER () AS n FROM a) q WHERE n <= -1
SELECT id FROM (SELECT id, rank() OVER (ORDER BY x) AS n FROM a) q WHERE 10 > n
SELECT id FROM (SELECT id, dense_rank() OVER (ORDER BY x DESC) AS n FROM a) q WHERE n = 3
SELECT id FROM (SELECT id, row_number() OVER (ORDER BY id) AS n FROM a) q WHERE n >= 55
SELECT id FROM (SELECT id, row_number() OVER (PARTITION BY x ORDER BY y, id) AS n FROM a) q WHERE n <= 2
SELECT * FROM (SELECT id, row_number() OVER w AS n, count(*) OVER w, ntile(7) OVER w FROM a WINDOW w AS (ORDER BY id)) q WHERE n < 9
SELECT id, (SELECT max(n) FROM (SELECT row_number() OVER (ORDER BY id) AS n FROM b WHERE b.id > a.id) q WHERE n <= 30) FROM a
SELECT a.id FROM a LEFT JOIN b ON b.x = a.x WHERE b.x IS NULL AND b.y IS NULL AND a.y > 1
SELECT a.id FROM a LEFT JOIN b ON b.x = a.x WHERE b.y IS NULL
SELECT a.id, b.y FROM a LEFT JOIN b ON b.x = a.x WHERE b.x IS NULL
SELECT a.id FROM a LEFT JOIN b ON b.x IS NOT DISTINCT FROM a.x WHERE b.x IS NULL
SELECT a.id FROM a LEFT JOIN b ON b.x = a.x OR b.id = a.id WHERE b.x IS NULL
SELECT a.id FROM a LEFT JOIN b ON b.x = a.x WHERE b.x IS NULL AND coalesce(b.y, a.y) = 1
SELECT a.id FROM a LEFT JOIN LATERAL (SELECT x FROM b WHERE b.y = a.y ORDER BY id LIMIT 1) l ON l.x = a.x WHERE l.x IS NULL
SELECT a.id FROM a LEFT JOIN b ON b.x = a.x LEFT JOIN c ON c.y = a.y WHERE b.x IS NULL AND c.y IS NULL
SELECT id FROM a WHERE EXISTS (SELECT FROM b WHERE b.id = a.x AND b.x = 6 AND b.y < a.y)
SELECT id FROM a WHERE EXISTS (SELECT FROM b WHERE b.x = a.x AND b.x = 6 AND b.id > a.id)
SELECT id FROM a WHERE EXISTS (SELECT FROM firsts f WHERE f.x = a.x AND f.y < a.y AND a.id > 9)
SELECT a.id FROM a LEFT JOIN c ON c.id = a.id WHERE EXISTS (SELECT FROM b WHERE b.id = c.y AND b.x = 6 AND b.y < a.id)
SELECT id FROM a WHERE NOT EXISTS (SELECT FROM b WHERE b.id = a.id AND a.x = 1)
SELECT a.id, b.id FROM a JOIN b USING (x) WHERE a.y = 1 AND b.y = 2 OR a.id = 7 AND b.y IS NULL
SELECT a.id, b.id FROM a LEFT JOIN b ON b.x = a.x AND (a.y = 1 AND b.y = 2 OR a.id = 7 AND b.y IS NULL)
SELECT a.id, b.id FROM a FULL JOIN b ON b.x = a.x AND (a.y = 1 AND b.y = 2 OR a.id = 7 AND b.y IS NULL)
SELECT a.id, b.id FROM a LEFT JOIN b USING (x) WHERE a.y = 1 AND b.y = 2 OR a.id < 9 AND b.y IS NULL
SELECT a.id, b.id FROM a FULL JOIN b USING (x) WHERE a.y IS NULL AND b.y = 2 OR a.id < 9 AND b.y IS NULL
SELECT a.id, b.id FROM a JOIN b USING (x) WHERE a.y = 1 AND b.y = 2 OR b.id = 7
SELECT id FROM a WHERE NOT EXISTS (SELECT FROM b WHERE b.x = a.x AND (a.y = 1 AND b.y = 2 OR a.y = 2 AND b.y = 3))
SELECT a.id, b.id FROM a JOIN b USING (id) WHERE b.id = 1 AND 6 / a.x = 6 OR b.id = 2 AND a.y = 2 -- PostgreSQL copies the division.
SELECT a.*, b.*, count(*) FROM c LEFT JOIN a ON a.id = c.y LEFT JOIN b ON b.id = c.x GROUP BY a.id, b.id ORDER BY a.t, a.id, b.id LIMIT 5
SELECT a.id, b.id FROM a LEFT JOIN b ON b.x = a.x AND b.y IN (SELECT y FROM c) AND EXISTS (SELECT FROM c WHERE c.x = a.y)
SELECT a.id, b.id FROM b RIGHT JOIN a ON NOT EXISTS (SELECT FROM c WHERE c.y = b.x) AND b.id = a.id
SELECT a.id, b.id FROM a FULL JOIN b ON b.id = a.id AND EXISTS (SELECT FROM c WHERE c.y = b.x)
SELECT a.id, b.id FROM a LEFT JOIN b ON EXISTS (SELECT FROM c WHERE c.y = b.x AND c.id = 1) WHERE a.id < 3
SELECT a.id, l.id FROM a LEFT JOIN LATERAL (SELECT * FROM b WHERE b.x = a.x) l ON l.y IN (SELECT x FROM c)
SELECT id FROM a WHERE EXISTS (SELECT FROM b LEFT JOIN c ON c.x = b.x AND EXISTS (SELECT FROM b o WHERE o.id = c.y AND o.y = a.y) WHERE c.id IS NULL AND b.id = a.id)
SELECT id FROM a WHERE EXISTS (SELECT FROM b, LATERAL (SELECT FROM c WHERE EXISTS (SELECT FROM b o WHERE o.x = a.x AND o.y = b.y)) l WHERE b.id = a.id)
SELECT id FROM a WHERE EXISTS (SELECT FROM b, LATERAL (SELECT FROM c WHERE NOT EXISTS (SELECT FROM b o WHERE o.x = a.x AND o.y = b.y)) l WHERE b.id = a.id)
SELECT id FROM a WHERE id IN (5, 7) AND (id = 0 OR EXISTS (SELECT FROM c WHERE c.id = a.id AND 6 / c.x = a.y)) -- PostgreSQL hashes it, and divides by zero.
SELECT id FROM a WHERE id > 20 AND (id = 0 OR EXISTS (SELECT FROM c WHERE c.id = a.id AND c.y = 6 / a.x)) -- PostgreSQL hashes it, and divides by zero.
WITH RECURSIVE r (n) AS (SELECT 1 UNION (WITH w AS (TABLE r) SELECT id FROM c WHERE id = 0 OR EXISTS (SELECT FROM w WHERE n + 1 = id))) TABLE r
WITH RECURSIVE r (n) AS (SELECT 1 UNION (WITH w AS (TABLE r) SELECT id FROM c WHERE id = (SELECT max(n) + 1 FROM w))) TABLE r
SELECT a.id, b.id, c.id FROM (a LEFT JOIN b ON b.id = a.id) JOIN c ON c.x = b.x OR b.x IS NULL
SELECT a.id, b.id, c.id FROM (a FULL JOIN b ON b.id = a.id + 30) JOIN c ON c.x = coalesce(b.x, a.x)
SELECT a.id, b.id, c.id FROM (a LEFT JOIN b ON b.id = a.id) LEFT JOIN c ON c.x = b.x
SELECT a.id, b.id, c.id FROM c LEFT JOIN (a FULL JOIN b ON b.id = a.id + 30) ON c.x = b.x
SELECT a.id, b.id, c.id FROM (a LEFT JOIN b ON b.id = a.id) FULL JOIN c ON c.x = b.x
SELECT a.id FROM a LEFT JOIN b ON b.id = a.id WHERE NOT EXISTS (SELECT FROM c WHERE c.x = b.x)
SELECT c.id FROM c WHERE NOT EXISTS (SELECT FROM a LEFT JOIN b ON b.id = a.id WHERE c.y = b.x)
SELECT c.id FROM c WHERE c.y NOT IN (SELECT b.id FROM a LEFT JOIN b ON b.id = a.id + 30)
SELECT a.id, b.id FROM a LEFT JOIN b ON b.id = a.id WHERE (1 = 1 OR b.x = 3) AND (1 = 2 OR b.y = 2 OR b.y IS NULL)
SELECT a.id, b.id FROM a FULL JOIN b ON b.id = a.id + 30 WHERE (1 = 2 OR b.x = 3) AND (NULL = 2 OR a.y = 2)
SELECT id, (SELECT count(*) FROM b LEFT JOIN c USING (id) WHERE a.x = 1 OR c.x = 3) FROM a
SELECT id FROM a WHERE x = 1 AND y > (SELECT min(y) FROM b WHERE b.id = a.id) OR x IS NULL OR x = 2
SELECT id FROM a WHERE x = 0 OR CASE WHEN 1 > 0 THEN 6 / x = 3 ELSE true END OR y = coalesce(NULL, y)
WITH w AS (SELECT x, unnest(tags) AS tag FROM a) SELECT id, (SELECT count(*) FROM w WHERE w.x = b.x AND tag = 1) FROM b
SELECT a.id, b.id FROM a FULL JOIN b ON a.id = b.id AND EXISTS (SELECT FROM c WHERE c.x = a.x AND c.y > b.y)
SELECT a.id, b.id FROM a FULL JOIN b ON a.x = b.x AND NOT EXISTS (SELECT FROM c WHERE c.x = a.y AND c.y = b.y)
SELECT a.id, b.id FROM a FULL JOIN b ON a.id = b.id AND a.x IN (SELECT x FROM c WHERE c.y >= b.y)
SELECT a.id, b.id FROM a FULL JOIN b ON a.id = b.id AND (a.x, b.y) NOT IN (SELECT x, y FROM c WHERE x + y > 0)
SELECT a.id, b.id FROM a FULL JOIN b ON a.id = b.id AND (SELECT max(x) FROM c WHERE y = a.y) < (SELECT b.x)
SELECT a.id, b.id FROM a FULL JOIN b ON a.id = b.id AND (SELECT a.x + b.x) > ALL (SELECT y FROM c WHERE x = a.y)
SELECT a.id, b.id FROM a FULL JOIN b ON a.id = b.id AND CASE WHEN b.x > 0 THEN (SELECT a.id / b.x) > 3 END
SELECT a.id, b.id FROM a FULL JOIN b ON a.id = b.id AND (SELECT nextval('calls') + a.id - b.id) % 1 = 0 UNION ALL SELECT 0, nextval('calls')
SELECT a.id, b.id FROM a FULL JOIN b ON a.id = b.id AND (SELECT a.x < b.x) WHERE a.id < 9
SELECT a.id, b.id FROM a FULL JOIN b ON a.id = b.id AND (SELECT a.x < b.x) WHERE a.y = 1 AND b.x > 2
SELECT a.id, b.id, c.id FROM a FULL JOIN b ON a.id = b.id AND (SELECT a.x < b.x) FULL JOIN c ON c.id = b.id AND (SELECT c.x < a.y)
SELECT l.s, r.s FROM (SELECT id, x + 1 s FROM a) l FULL JOIN (SELECT id, y s FROM b) r ON l.id = r.id AND (SELECT l.s > r.s)
SELECT id, (SELECT count(*) FROM b FULL JOIN c ON b.id = c.id AND (SELECT b.x + c.x > a.x)) FROM a WHERE id < 9
SELECT id FROM a WHERE EXISTS (SELECT FROM b FULL JOIN c ON b.id = c.id AND (SELECT b.x > c.x) WHERE c.y = a.id AND b.id IS NULL)
SELECT g.id, b.id FROM guarded g FULL JOIN b ON g.id = b.id AND (SELECT leak(g.x) AND b.x > 2)
SELECT g.id, b.id FROM guarded g FULL JOIN b ON g.id = b.id AND g.y < (SELECT 7 / g.x + b.x) WHERE b.id < 9 AND g.id > 0
SELECT a.id, b.id FROM a FULL JOIN b ON a.id = b.id AND EXISTS (WITH w AS MATERIALIZED (SELECT a.x) SELECT FROM w WHERE x < b.x)
MERGE INTO b USING a ON a.id = b.id AND (SELECT a.x < b.x) WHEN MATCHED THEN UPDATE SET y = 9 WHEN NOT MATCHED BY SOURCE THEN DELETE; SELECT * FROM b -- BY SOURCE is newer
SELECT o.id, q FROM (VALUES (1), (2), (99)) o (id) LEFT JOIN (SELECT id, 12 / x q FROM a) v USING (id) WHERE q IS NULL OR q > 6
SELECT o.id, q FROM (VALUES (1), (2), (99)) o (id) LEFT JOIN (SELECT id, 12 / x q FROM a) v ON v.id + 0 = o.id AND q > o.id
SELECT o.id, q FROM (SELECT id + 0 id, 12 / x q FROM a) v RIGHT JOIN (VALUES (1), (2)) o (id) ON v.id = o.id WHERE coalesce(q, 0) < 9
SELECT o.id FROM (VALUES (1), (2)) o (id) LEFT JOIN (SELECT * FROM (SELECT id, 12 / x q FROM a) u) v ON v.id + 0 = o.id AND q > o.id
SELECT o.id, q FROM (VALUES (2), (3)) o (id) LEFT JOIN (SELECT id, 12 / tags[1] q FROM a) v ON v.id + 0 = o.id + 8 AND o.id = 2 AND q > o.id
SELECT o.id, q FROM (VALUES (1), (2)) o (id) LEFT JOIN ((SELECT id, 12 / x q FROM a) v JOIN b USING (id)) ON v.id + 0 = o.id AND q > o.id
SELECT o.id, p.id FROM (VALUES (1), (2)) o (id) LEFT JOIN (SELECT id, 12 / x q FROM a) v ON v.id + 0 = o.id LEFT JOIN b p ON p.id = q
