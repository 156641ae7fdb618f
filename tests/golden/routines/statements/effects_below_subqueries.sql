CREATE TABLE t (id int PRIMARY KEY, a int)
---
CREATE TABLE u (id int PRIMARY KEY, a int)
---
CREATE TABLE log (n serial, call text)
---
INSERT INTO t SELECT i, i % 3 FROM generate_series(1, 6) i
---
INSERT INTO u SELECT i, i % 2 FROM generate_series(5, 8) i
---
CREATE FUNCTION f(name text, x bigint) RETURNS int LANGUAGE sql AS 'INSERT INTO log (call) VALUES (name || x) RETURNING x::int'
---
CREATE FUNCTION calls() RETURNS text LANGUAGE sql AS $$
WITH gone AS (DELETE FROM log RETURNING *) SELECT string_agg(call, ' ' ORDER BY call) FROM gone $$
---
CREATE FUNCTION bucket(x int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN x % 2; END'
---
CREATE VIEW guarded AS SELECT id, a FROM t WHERE f('t', id) > 1 UNION ALL SELECT id, a FROM u WHERE f('u', id) > 5
---
SELECT id FROM (SELECT id FROM t UNION SELECT id FROM u) q WHERE f('w', id) % 2 = 0 ORDER BY 1
---
SELECT calls()
---
SELECT id FROM (SELECT id FROM t UNION SELECT id FROM u) q WHERE f('w', id) % 2 = 0 AND id > 2 ORDER BY 1
---
SELECT calls()
---
SELECT id FROM (SELECT id FROM t UNION SELECT id FROM u) q WHERE f('w', id) % 2 = 0 AND id NOT IN (SELECT id FROM u WHERE a = 0) ORDER BY 1
---
SELECT calls()
---
SELECT id FROM (SELECT id FROM t INTERSECT SELECT id FROM u) q WHERE f('w', id) % 2 = 0 ORDER BY 1
---
SELECT calls()
---
SELECT id FROM (SELECT id FROM t EXCEPT SELECT id FROM u) q WHERE f('w', id) % 2 = 0 ORDER BY 1
---
SELECT calls()
---
SELECT id FROM (SELECT id FROM t UNION (SELECT id FROM u LIMIT 3)) q WHERE f('w', id) % 2 = 0 ORDER BY 1
---
SELECT calls()
---
SELECT id FROM (SELECT id FROM t UNION SELECT DISTINCT id FROM u) q WHERE f('w', id) % 2 = 0 ORDER BY 1
---
SELECT calls()
---
SELECT id FROM (SELECT id FROM t UNION SELECT id::bigint FROM u) q WHERE f('w', id) % 2 = 0 ORDER BY 1
---
SELECT calls()
---
SELECT id FROM (SELECT id FROM t UNION SELECT f('u', id) FROM u) q WHERE f('w', id) % 2 = 0 ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, f('t', id) FROM t UNION ALL SELECT id, f('u', id) FROM u) q WHERE f('w', id) % 2 = 0 ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, f('t', id) FROM t UNION ALL SELECT id, f('u', id) FROM u) q WHERE f('w', id) % 2 = 0 AND id NOT IN (SELECT id FROM u WHERE a = 0) ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, 't' AS k FROM t UNION ALL SELECT id, 'u' FROM u) q WHERE (k = 't' OR f('w', id) % 2 = 0) AND id NOT IN (SELECT id FROM u WHERE a = 0) ORDER BY 1, 2
---
SELECT calls()
---
SELECT id FROM (SELECT id FROM t WHERE a > 0 UNION ALL SELECT id FROM u) q WHERE f('w', id) % 2 = 0 AND id NOT IN (SELECT id FROM u WHERE a = 0) ORDER BY 1
---
SELECT calls()
---
SELECT id FROM guarded WHERE f('w', id) % 2 = 0 ORDER BY 1
---
SELECT calls()
---
SELECT id FROM guarded WHERE pg_try_advisory_xact_lock(id) AND f('w', id) % 2 = 0 AND a = 1 ORDER BY 1
---
SELECT calls()
---
SELECT id FROM guarded WHERE id > (SELECT min(id) FROM u) ORDER BY 1
---
SELECT calls()
---
SELECT id FROM guarded WHERE id > (SELECT f('i', 3)) AND f('w', id) % 2 = 0 ORDER BY 1
---
SELECT calls()
---
SELECT id FROM guarded WHERE id NOT IN (SELECT id FROM u WHERE a = 0) ORDER BY 1
---
SELECT calls()
---
SELECT id FROM guarded WHERE f('w', id) % 2 = 0 LIMIT 1
---
SELECT calls()
---
SELECT id FROM (SELECT * FROM guarded WHERE a <> 2) q WHERE f('w', id) % 2 = 0 AND EXISTS (SELECT FROM u WHERE a = 9)
---
SELECT calls()
---
SELECT * FROM (SELECT id, f('t', id) FROM t) q WHERE f('w', id) % 2 = 0 ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, f('t', id) AS v FROM t) q WHERE f('w', id) % 2 = 0 AND v > 2 AND id < 6 ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, f('t', id) AS v FROM t) q WHERE f('w', v) > 2 ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT a AS id, f('t', count(*)) FROM t GROUP BY a) q WHERE f('w', id) % 2 = 0 ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, f('t', id), count(*) OVER () FROM t) q WHERE f('w', id) % 2 = 0 ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, id % 2 AS k, f('t', id), count(*) OVER (PARTITION BY id % 2) FROM t) q WHERE k = 1 ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, id % 2 AS k, sum(f('t', id)) OVER (PARTITION BY id % 2) FROM t) q WHERE k = 1 ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, a AS k, sum(f('t', id)) OVER (PARTITION BY a) FROM t) q WHERE k = 1 ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, id % 2 AS k, f('o', id), sum(f('t', id)) OVER (PARTITION BY id % 2) FROM t) q WHERE k = 1 ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, bucket(id) AS k, f('t', id), count(*) OVER (PARTITION BY bucket(id)) FROM t) q WHERE k = 1 ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, bucket(id) AS k, sum(f('t', id)) OVER (PARTITION BY bucket(id)) FROM t) q WHERE k = 1 ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, id % 2 AS k, f('t', id), count(*) OVER (PARTITION BY id % 2) FROM t) q WHERE k = (SELECT 1) ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, id % 2 AS k, f('t', id), count(*) OVER (PARTITION BY id % 2) FROM t ORDER BY id) q WHERE k = 1 ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, id % 2 AS k, f('t', id), count(*) OVER (PARTITION BY id % 2) FROM t) q WHERE k = 1 LIMIT 0
---
SELECT calls()
---
SELECT k, n FROM (SELECT id % 2 AS k, f('t', id % 2), count(*) OVER (PARTITION BY id % 2) n FROM t) q WHERE n > 1 LIMIT 1
---
SELECT calls()
---
SELECT k FROM (SELECT id % 2 AS k, f('t', id % 2), count(*) OVER (PARTITION BY id % 2) n FROM t) q ORDER BY k LIMIT 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, (id % 2)::text AS k, f('t', id), count(*) OVER (PARTITION BY (id % 2)::text) FROM t) q WHERE k LIKE '1' ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, id % 2.0 AS k, f('t', id), count(*) OVER (PARTITION BY id % 2.0) FROM t) q WHERE k = 1 ORDER BY 1
---
SELECT calls()
---
SELECT * FROM (SELECT id, id % 2 AS k, f('t', id), count(*) OVER (PARTITION BY id % 2), rank() OVER (PARTITION BY id % 2 ORDER BY a) FROM t) q WHERE k = 1 ORDER BY 1
---
SELECT calls()
---
SELECT id, f('t', id), count(*) OVER (PARTITION BY id % 2 ORDER BY id) FROM t LIMIT 1
---
SELECT calls()
---
SELECT id, f('t', id), count(*) OVER (PARTITION BY id % 2 ORDER BY id) FROM t ORDER BY id LIMIT 1
---
SELECT calls()
---
SELECT id % 2, f('t', id % 2), count(*) OVER (PARTITION BY id % 2) FROM t ORDER BY id % 2 LIMIT 1
---
SELECT calls()
---
SELECT id % 2, sum(f('t', id)) OVER (PARTITION BY id % 2) FROM t LIMIT 1
---
SELECT calls()
---
SELECT a, sum(f('t', id)) OVER (PARTITION BY a) FROM t LIMIT 3
---
SELECT calls()
---
SELECT id, sum(f('t', id)) OVER (PARTITION BY id % 2 ORDER BY id) FROM t LIMIT 4
---
SELECT calls()
---
SELECT id, avg(f('t', id)) OVER (ORDER BY a, id) FROM t LIMIT 3
---
SELECT calls()
---
SELECT id, sum(f('t', id)) FILTER (WHERE f('w', id) > 1) OVER (ORDER BY id) FROM t LIMIT 3
---
SELECT calls()
---
SELECT id, lag(f('t', id), 0) OVER (PARTITION BY id % 2 ORDER BY id) FROM t LIMIT 2
---
SELECT calls()
---
SELECT id, max(f('t', id)) OVER (ORDER BY id ROWS BETWEEN UNBOUNDED PRECEDING AND 1 FOLLOWING) FROM t LIMIT 2
---
SELECT calls()
---
SELECT id FROM (SELECT id, sum(f('t', id)) OVER (ORDER BY id) FROM t) q
---
SELECT calls()
---
SELECT * FROM (SELECT id, sum(f('t', id)) OVER (PARTITION BY id % 2 ORDER BY id) AS s FROM t) q WHERE s > 5 LIMIT 1
---
SELECT calls()
---
SELECT id, sum(id) FILTER (WHERE f('t', id) > 2) OVER (ORDER BY id) FROM t LIMIT 2
---
SELECT calls()
