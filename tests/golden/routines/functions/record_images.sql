CREATE TYPE mood AS ENUM ('low', 'high')
---
CREATE TYPE pair AS (a int, b numeric)
---
CREATE TABLE kept (id int, n numeric, f float8, i interval, t text, j json, p point, a numeric[], r pair, m mood, g numrange, b jsonb, ms mood[])
---
INSERT INTO kept VALUES (1, 1.0, 0, '1 day', 'a', '{"a":1}', '(1,2)', '{1.0,NULL}', (1, 1.0), 'low', '[1.0,2)', '[1.0]', '{low}')
---
CREATE FUNCTION changes(setting text) RETURNS bool[] LANGUAGE plpgsql AS $$ DECLARE before kept := (SELECT k FROM kept k); after kept; BEGIN EXECUTE 'UPDATE kept SET ' || setting || ' RETURNING *' INTO after; RETURN ARRAY[before *= after, before *<> after, (before *< after) = (after *> before), (before *<= after) = (after *>= before), before *< after OR after *< before]; END $$
---
SELECT s, changes(s) FROM unnest(ARRAY['id = 1', 'n = 1.00', 'n = 1.00', 'n = NULL', 'n = NULL', 'f = ''-0''', 'f = ''NaN''', 'f = ''NaN''', 'i = ''24 hours''', 't = ''a ''', 'j = ''{"a": 1}''', 'p = p', 'p = ''(1,3)''', 'a = ''{1.00,NULL}''', 'a = ''[0:1]={1.00,NULL}''', 'a = a', 'r.b = 1.00', 'm = ''high''', 'g = ''[1.00,2)''', 'b = ''[1.00]''', 'b = ''[ 1.00 ]''', 'ms = ''{high}''']) s
---
SELECT l, r, l *< r, l *<= r, l *= r, l *>= r, l *> r, btrecordimagecmp(l, r) FROM unnest(ARRAY['(1,1)', '(2,1)', '(-1,1)', '(,1)']::pair[]) WITH ORDINALITY x(a, b, n), unnest(ARRAY['(1,1)', '(1,)']::pair[]) y, LATERAL (SELECT (x.a, x.b)::pair, y) s(l, r)
---
SELECT NULL::pair *= (1, 1)::pair
---
CREATE TYPE other AS (a int, b text)
---
CREATE TYPE shorter AS (a int)
---
SELECT (1, 1)::pair *< (2, 'a')::other
---
SELECT (1, 1)::pair *< (1, 'a')::other
---
SELECT (1, 1)::pair *<> ROW(1)::shorter
---
CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'changed'; RETURN NULL; END $$
---
CREATE TRIGGER told AFTER UPDATE ON kept FOR EACH ROW WHEN (old *<> new) EXECUTE FUNCTION tell()
---
UPDATE kept SET j = j
---
UPDATE kept SET j = '[]'
---
SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE tgname = 'told'
---
CREATE TRIGGER differs AFTER UPDATE OF id ON kept FOR EACH ROW WHEN (old *<> new AND new.id > 1 AND (new).t <> '') EXECUTE FUNCTION tell()
---
ALTER TABLE kept ADD later int
---
UPDATE kept SET later = 1
---
ALTER TABLE kept RENAME id TO number
---
UPDATE kept SET number = 2
