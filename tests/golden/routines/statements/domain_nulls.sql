CREATE DOMAIN d AS int NOT NULL
---
CREATE DOMAIN other AS int NOT NULL
---
CREATE DOMAIN checked AS varchar(3) CHECK (VALUE IS NOT NULL AND VALUE <> '')
---
CREATE TYPE pair AS (x d, y d)
---
CREATE TABLE a (id int PRIMARY KEY)
---
CREATE TABLE b (id int PRIMARY KEY, x d, s checked)
---
CREATE TABLE c (id int PRIMARY KEY, x d DEFAULT 0, s checked DEFAULT 's', n int)
---
CREATE TABLE nested (p pair, l d[])
---
CREATE TABLE whole (id int PRIMARY KEY, x d, n int) PARTITION BY RANGE (id)
---
CREATE TABLE low PARTITION OF whole FOR VALUES FROM (0) TO (10)
---
CREATE TABLE high (n int, x d, id int NOT NULL)
---
ALTER TABLE whole ATTACH PARTITION high FOR VALUES FROM (10) TO (20)
---
INSERT INTO a VALUES (1), (2)
---
INSERT INTO b VALUES (1, 1, 'b')
---
CREATE VIEW joined AS SELECT id, x, s FROM a LEFT JOIN b USING (id)
---
CREATE FUNCTION takes(v d) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN v; END'
---
CREATE FUNCTION takes_pair(v pair) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN v.x; END'
---
SELECT x::d, s::checked, d(x), takes(x), ARRAY[x]::d[] FROM a LEFT JOIN b USING (id) ORDER BY id
---
SELECT (SELECT x FROM b WHERE false)::d, coalesce(x, x)::d FROM joined ORDER BY id
---
SELECT ROW(x, 1)::pair, takes_pair(ROW(x, x)) FROM joined ORDER BY id
---
SELECT x::other FROM joined
---
SELECT x::int::d FROM joined
---
SELECT (x + 0)::d FROM joined
---
SELECT takes(x + 0) FROM joined
---
SELECT ROW(x, NULL)::pair FROM joined
---
SELECT s::text::checked FROM joined
---
INSERT INTO c SELECT id, x, s FROM a LEFT JOIN b USING (id) RETURNING *
---
INSERT INTO c (id, x) VALUES (3, (SELECT x FROM b WHERE false)) RETURNING *
---
INSERT INTO c (id, x) SELECT id + 10, x + 0 FROM joined
---
INSERT INTO c (id, x) VALUES (4, (SELECT x FROM b)), (5, NULL)
---
INSERT INTO c (id, x) SELECT 4, x FROM b UNION ALL SELECT 5, NULL
---
PREPARE adding AS INSERT INTO c (id, x) VALUES (6, $1)
---
EXECUTE adding (NULL)
---
UPDATE c SET x = j.x, s = j.s FROM joined j WHERE j.id = 2 AND c.id = 1 RETURNING c.*
---
UPDATE c SET (x, n) = (SELECT x, 1 FROM b WHERE false) WHERE id = 1 RETURNING *
---
UPDATE c SET x = x, n = 2 WHERE id = 2 RETURNING *
---
UPDATE c SET x = NULL WHERE id = 2
---
INSERT INTO c SELECT * FROM joined ON CONFLICT (id) DO UPDATE SET x = excluded.x RETURNING *
---
INSERT INTO c SELECT * FROM joined ON CONFLICT (id) DO UPDATE SET x = 7 RETURNING *
---
INSERT INTO c SELECT * FROM joined ON CONFLICT (id) DO UPDATE SET x = NULL
---
INSERT INTO c VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET x = (SELECT x FROM b WHERE false) RETURNING *
---
INSERT INTO c VALUES (1, NULL) ON CONFLICT (id) DO UPDATE SET x = excluded.x
---
INSERT INTO c VALUES (99, NULL) ON CONFLICT (id) DO UPDATE SET x = excluded.x
---
MERGE INTO c USING (SELECT id, x FROM joined UNION ALL SELECT id + 20, x FROM joined) j ON j.id = c.id
WHEN MATCHED THEN UPDATE SET x = j.x WHEN NOT MATCHED THEN INSERT (id, x) VALUES (j.id, j.x)
---
WITH made AS (INSERT INTO c (id, x) SELECT id + 30, x FROM joined RETURNING id, x) TABLE made
---
SELECT * FROM c ORDER BY id
---
INSERT INTO whole SELECT id, x FROM joined UNION ALL SELECT id + 10, x FROM joined RETURNING *
---
UPDATE whole SET id = 13, n = 1 WHERE id = 2 RETURNING *
---
INSERT INTO whole VALUES (14, NULL)
---
INSERT INTO whole VALUES (13, 1) ON CONFLICT (id) DO UPDATE SET n = 2 RETURNING *
---
INSERT INTO whole VALUES (13, NULL) ON CONFLICT (id) DO UPDATE SET x = excluded.x
---
INSERT INTO nested SELECT ROW(x, 1)::pair, ARRAY[x] FROM joined RETURNING *
---
INSERT INTO nested SELECT * FROM nested RETURNING *
---
INSERT INTO nested VALUES (ROW(1, NULL))
---
INSERT INTO nested VALUES ('(1,)')
---
UPDATE nested SET p.y = NULL
---
UPDATE nested SET l[1] = NULL
---
CREATE FUNCTION stamps() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN IF new.n = 0 THEN new.x := NULL; END IF; new.n := new.n + 1; RETURN new; END $$
---
CREATE TRIGGER stamps BEFORE INSERT OR UPDATE ON c FOR EACH ROW EXECUTE FUNCTION stamps()
---
UPDATE c SET n = 5 WHERE id = 2 RETURNING *
---
UPDATE c SET n = 0 WHERE id = 1
---
INSERT INTO c SELECT id + 40, x, s, 1 FROM joined RETURNING *
---
CREATE OR REPLACE FUNCTION stamps() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN new.x := NULL; RETURN new; END'
---
UPDATE c SET n = 0 WHERE id = 1
---
UPDATE c SET x = x WHERE id = 1
---
INSERT INTO c SELECT id + 50, x FROM b
---
CREATE OR REPLACE FUNCTION stamps() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN ROW(new.id, NULL::d, new.s, 1); END'
---
UPDATE c SET n = 0 WHERE id = 1
---
CREATE FUNCTION f0() RETURNS d LANGUAGE sql AS $$ SELECT x FROM joined WHERE id = 2 $$
---
SELECT * FROM f0()
---
CREATE FUNCTION f1() RETURNS d LANGUAGE sql AS $$ SELECT x FROM b WHERE false $$
---
SELECT * FROM f1()
---
CREATE FUNCTION f2() RETURNS d LANGUAGE sql AS $$ SELECT x + 0 FROM joined WHERE id = 2 $$
---
SELECT * FROM f2()
---
CREATE FUNCTION f3() RETURNS SETOF d LANGUAGE sql AS $$ SELECT x FROM joined ORDER BY id $$
---
SELECT * FROM f3()
---
CREATE FUNCTION f4() RETURNS TABLE (i int, v d) LANGUAGE sql AS $$ SELECT id, x FROM a LEFT JOIN b USING (id) ORDER BY id $$
---
SELECT * FROM f4()
---
CREATE FUNCTION f5() RETURNS TABLE (i int, v d) LANGUAGE sql AS $$ SELECT id, x + 0 FROM a LEFT JOIN b USING (id) ORDER BY id $$
---
SELECT * FROM f5()
---
CREATE FUNCTION f6() RETURNS SETOF b LANGUAGE sql AS $$ SELECT * FROM joined ORDER BY id $$
---
SELECT * FROM f6()
---
CREATE FUNCTION f7() RETURNS TABLE (i int, v d) LANGUAGE plpgsql AS $$ BEGIN RETURN QUERY SELECT id, x FROM a LEFT JOIN b USING (id) ORDER BY id; END $$
---
SELECT * FROM f7()
---
CREATE FUNCTION f8() RETURNS SETOF d LANGUAGE plpgsql AS $$ BEGIN RETURN QUERY SELECT x FROM a LEFT JOIN b USING (id) ORDER BY id; END $$
---
SELECT * FROM f8()
---
CREATE FUNCTION f9() RETURNS d LANGUAGE plpgsql AS $$ BEGIN RETURN (SELECT x FROM joined WHERE id = 2); END $$
---
SELECT * FROM f9()
---
CREATE FUNCTION f10() RETURNS d LANGUAGE plpgsql AS $$ BEGIN RETURN (SELECT x + 0 FROM joined WHERE id = 2); END $$
---
SELECT * FROM f10()
---
CREATE FUNCTION f11() RETURNS d LANGUAGE plpgsql AS $$ DECLARE v d := 1; w d := 1; BEGIN SELECT x INTO v FROM joined WHERE id = 2; w := v; RETURN w; END $$
---
SELECT * FROM f11()
---
CREATE FUNCTION f12() RETURNS int LANGUAGE plpgsql AS $$ DECLARE v d := 1; BEGIN SELECT x + 0 INTO v FROM joined WHERE id = 2; RETURN v; END $$
---
SELECT * FROM f12()
---
CREATE FUNCTION f13() RETURNS int LANGUAGE plpgsql AS $$ DECLARE v d := 1; BEGIN v := (SELECT x FROM joined WHERE id = 2); RETURN v; END $$
---
SELECT * FROM f13()
---
CREATE FUNCTION f14() RETURNS int LANGUAGE plpgsql AS $$ DECLARE v d := 1; BEGIN FOR v IN SELECT x FROM joined ORDER BY id LOOP END LOOP; RETURN v; END $$
---
SELECT * FROM f14()
---
CREATE FUNCTION f15() RETURNS int LANGUAGE plpgsql AS $$ DECLARE v d := 1; BEGIN v := NULL; RETURN v; END $$
---
SELECT * FROM f15()
---
CREATE FUNCTION f16() RETURNS SETOF d LANGUAGE plpgsql AS $$ BEGIN RETURN QUERY SELECT x FROM joined; RETURN NEXT NULL; END $$
---
SELECT * FROM f16()
---
CREATE FUNCTION f17() RETURNS SETOF d LANGUAGE plpgsql AS $$ BEGIN RETURN NEXT (SELECT x FROM b WHERE false); END $$
---
SELECT * FROM f17()
---
CREATE FUNCTION f18() RETURNS d LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$
---
SELECT * FROM f18()
---
CREATE FUNCTION f19() RETURNS int LANGUAGE plpgsql AS $$ DECLARE r b := (1, 1, 'a'); BEGIN r.x := (SELECT x FROM b WHERE false); RETURN r.x; END $$
---
SELECT * FROM f19()
---
CREATE FUNCTION f20() RETURNS int LANGUAGE plpgsql AS $$ DECLARE r b; BEGIN SELECT * INTO r FROM joined WHERE id = 2; RETURN takes(r.x); END $$
---
SELECT * FROM f20()
---
CREATE FUNCTION f21() RETURNS int LANGUAGE plpgsql AS $$ DECLARE r record; v d := 1; BEGIN SELECT * INTO r FROM joined WHERE id = 2; v := r.x; RETURN v; END $$
---
SELECT * FROM f21()
---
CREATE FUNCTION f22() RETURNS int LANGUAGE plpgsql AS $$ DECLARE r record; BEGIN FOR r IN TABLE joined LOOP INSERT INTO whole VALUES (r.id + 5, r.x); END LOOP; RETURN 1; END $$
---
SELECT * FROM f22()
---
CREATE FUNCTION f23() RETURNS int LANGUAGE plpgsql AS $$ DECLARE r record; BEGIN SELECT x + 0 AS x INTO r FROM joined WHERE id = 2; RETURN r.x::d; END $$
---
SELECT * FROM f23()
---
CREATE TABLE fresh (x d)
---
INSERT INTO fresh SELECT x FROM jsonb_to_recordset('[{}]') AS r (x d)
---
SELECT takes(x) FROM jsonb_to_record('{}') AS r (x d)
---
CREATE FUNCTION untyped() RETURNS record LANGUAGE sql AS 'SELECT NULL::int'
---
INSERT INTO fresh SELECT x FROM untyped() AS r (x d)
---
CREATE FUNCTION cleared(v anyelement) RETURNS anyelement LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'
---
INSERT INTO fresh SELECT cleared(x) FROM b
---
DO $$ DECLARE v d := 1; BEGIN v := cleared(v); END $$
---
DO $$ DECLARE v d := 1; BEGIN SELECT x INTO v FROM jsonb_to_record('{}') AS r (x d); END $$
---
DO $$ DECLARE r record; v d := 1;
BEGIN FOR r IN SELECT * FROM jsonb_to_recordset('[{}]') AS j (x d) LOOP INSERT INTO fresh VALUES (r.x); END LOOP; END $$
---
TABLE fresh
