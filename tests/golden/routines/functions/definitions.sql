CREATE SCHEMA kit
---
CREATE EXTENSION citext SCHEMA kit
---
CREATE TYPE mood AS ENUM ('low', 'high')
---
CREATE TYPE pair AS (x int, y text)
---
CREATE TYPE span AS RANGE (subtype = float8)
---
CREATE DOMAIN amount AS int CHECK (VALUE > 0)
---
CREATE SEQUENCE counter
---
CREATE TABLE item (id int PRIMARY KEY, name varchar(20), price numeric(8, 2), made timestamptz, tags text[], doc jsonb, state mood, both_of pair, mail kit.citext, stock amount, big bigint, "Odd Name" char(3))
---
CREATE TABLE sale (id int, item_id int, day date, count smallint, note text)
---
CREATE TABLE kit.sale (id bigint, extra text)
---
CREATE TABLE plain (n int, word text)
---
CREATE FUNCTION kit.scaled(n numeric, by int DEFAULT 2) RETURNS numeric LANGUAGE sql AS 'SELECT n * by'
---
CREATE FUNCTION total(VARIADIC n numeric[]) RETURNS numeric LANGUAGE sql AS 'SELECT n[1]'
---
CREATE FUNCTION label(item) RETURNS text LANGUAGE sql AS 'SELECT $1.name'
---
CREATE FUNCTION pairs(n int) RETURNS SETOF pair LANGUAGE sql AS 'SELECT n, NULL'
---
CREATE FUNCTION near(int, int) RETURNS bool LANGUAGE sql AS 'SELECT true'
---
CREATE OPERATOR kit.~= (FUNCTION = near, LEFTARG = int, RIGHTARG = int)
---
CREATE AGGREGATE joined(text) (SFUNC = textcat, STYPE = text)
---
SET search_path = public, kit
---
SET TIME ZONE 'UTC'
---
CREATE VIEW v1 (a,b,c,d,e,f,g,h,i,j,k,l,m,n,o,p,q,r,s,t,u,v,w,x,y) AS SELECT 1, -1, 1.5, -1.5, 1e3, 3000000000, 'a\b''c', NULL, true, B'01', 1::bigint, '1'::bigint, '1.50'::float8, 1.5::numeric(4, 1), 'a'::char(2), 'a'::varchar(3), NULL::varchar(3), date '2020-01-02', interval '1 day', interval '1' year, '{1,2}'::int[], 'low'::mood, '(1,a)'::pair, '5'::amount, 'counter'::regclass
---
SELECT pg_get_viewdef('v1'), pg_get_viewdef('v1', true)
---
CREATE VIEW v2 AS SELECT upper(name), id, "Odd Name" AS code, id::int AS same, id::text AS t, price::numeric AS wide, price::int AS whole, (id + 1)::numeric(5) AS n, name::text AS v, (id + 1)::text AS sum, stock::int AS plain, id::amount AS checked, int8(id), text(name) FROM item
---
SELECT pg_get_viewdef('v2'), pg_get_viewdef('v2', true)
---
CREATE VIEW v3 AS SELECT id FROM item WHERE id > 1 AND name = 'x' AND (price < 2 OR NOT big = id) AND stock > 0 AND state <> 'low' AND "Odd Name" = 'a' AND made > '2020-01-01' AND mail = 'A'
---
SELECT pg_get_viewdef('v3'), pg_get_viewdef('v3', true)
---
CREATE VIEW v4 AS SELECT (id + 1) * 2 AS a, id + 1 * 2 AS b, id - (big - 1) AS c, id - big - 1 AS d, -id AS e, -(id + 1) AS f, name || id || 'x' AS g, (id > 1) = (big > 1) AS h, (id + 1) IS NULL AS i, (id > 1 OR big > 1) IS NOT TRUE AS j, NOT (id > 1 AND big > 1) AS k, id ~= 1 AS l, doc ->> 'a' = 'b' AS m FROM item
---
SELECT pg_get_viewdef('v4'), pg_get_viewdef('v4', true)
---
CREATE VIEW v5 AS SELECT id IN (1, 2) AS a, name IN ('a', 'b') AS b, id NOT IN (1, big, 2, stock) AS c, id IN (1) AS d, price IN (1, 2.5) AS e, mail IN ('a', 'b') AS f, (id, name) IN ((1, 'a'), (2, 'b')) AS g, id = ANY ('{1}') AS h, name <> ALL (tags) AS i, big = ANY (ARRAY[1, 2]) AS j, name = ANY ((SELECT tags FROM item)::text[]) AS k FROM item
---
SELECT pg_get_viewdef('v5'), pg_get_viewdef('v5', true)
---
CREATE VIEW v6 AS SELECT price BETWEEN 1 AND 2.5 AS a, id NOT BETWEEN SYMMETRIC 1 AND big AS b, name LIKE 'a%' AS c, name NOT ILIKE 'a' ESCAPE '!' AS d, name SIMILAR TO 'a' AS e, name IS DISTINCT FROM 'a' AS f, id IS NOT DISTINCT FROM big AS g, id IS DISTINCT FROM NULL AS h, NULLIF(name, ''), (id, name) < (1, 'a') AS i, (id, big) = (1, 2) AS j, (id, big) IS DISTINCT FROM (1, 2) AS k FROM item
---
SELECT pg_get_viewdef('v6'), pg_get_viewdef('v6', true)
---
CREATE VIEW v7 AS SELECT CASE WHEN id > 1 THEN price WHEN id > 0 THEN CASE name WHEN 'a' THEN 1 END ELSE 0 END AS a, coalesce(name, 'x'), greatest(id, price), coalesce(stock, 0) AS b, 1 + CASE id WHEN 1 THEN 2 END AS c FROM item ORDER BY CASE WHEN id > 1 THEN 1 END
---
SELECT pg_get_viewdef('v7'), pg_get_viewdef('v7', true)
---
CREATE VIEW v8 AS SELECT ARRAY[id, big] AS a, ARRAY[[1], [2]] AS b, ARRAY[]::int[] AS c, ARRAY[id, '1']::text[] AS d, tags[1] AS e, tags[id:] AS f, (tags || tags)[1:2][3] AS g, doc['a'][0] AS h, (both_of).x, ROW(id, 'a')::pair AS i, (pairs(id)).y, ROW(1, 'a') IS NULL AS j FROM item
---
SELECT pg_get_viewdef('v8'), pg_get_viewdef('v8', true)
---
CREATE VIEW v9 AS SELECT i AS whole, to_jsonb(i), to_json(i.*), i.label, count(i.*) OVER (), ROW(s.*) IS NULL AS empty, (i).id, s.tableoid, s.ctid FROM item i, public.sale s
---
SELECT pg_get_viewdef('v9'), pg_get_viewdef('v9', true)
---
CREATE VIEW v10 AS SELECT name COLLATE "C" AS a, name COLLATE "C" < 'a' AS b, 'a' COLLATE "POSIX" AS c, (name || 'a') COLLATE "de-x-icu" AS d FROM item ORDER BY name COLLATE "C" DESC NULLS LAST, id NULLS FIRST, big USING >
---
SELECT pg_get_viewdef('v10'), pg_get_viewdef('v10', true)
---
CREATE VIEW v11 AS SELECT scaled(id), scaled(by => 3, n => price) AS b, total(1, price), total(VARIADIC ARRAY[price]) AS d, concat(id, 'a', NULL), jsonb_extract_path(doc, 'a', name), nextval('counter'), span(1, 2), to_tsvector('english', name), round(price), "left"(name, 1) FROM item
---
SELECT pg_get_viewdef('v11'), pg_get_viewdef('v11', true)
---
CREATE VIEW v12 AS SELECT extract(year FROM made), made AT TIME ZONE 'UTC' AS a, substring(name FROM 1 FOR 2), substring(name FROM 'a') AS b, trim(name) AS c, trim(LEADING 'x' FROM name) AS d, position('a' IN name), overlay(name PLACING 'a' FROM 1), (made, made) OVERLAPS (made, interval '1 day') AS e, normalize(name, NFD), name IS NFC NORMALIZED AS f, current_date, current_timestamp(2), user, collation for (name) FROM item
---
SELECT pg_get_viewdef('v12'), pg_get_viewdef('v12', true)
---
CREATE VIEW v13 AS SELECT xmlelement(NAME a, xmlattributes(id, name AS "N"), price, 'x'), xmlforest(id), xmlconcat('<a/>', '<b/>'), xmlparse(CONTENT name), xmlpi(NAME p, 'a'), xmlserialize(CONTENT '<a/>' AS text), '<a/>'::xml IS DOCUMENT AS d FROM item
---
SELECT pg_get_viewdef('v13'), pg_get_viewdef('v13', true)
---
CREATE VIEW v14 AS SELECT state, lower(name) AS lowered, count(*), count(DISTINCT id) AS b, sum(price) FILTER (WHERE id > 1), string_agg(name, ',' ORDER BY name DESC, id + 1), percentile_cont(0.5) WITHIN GROUP (ORDER BY price), rank(1) WITHIN GROUP (ORDER BY big), joined(name) FROM item GROUP BY 1, lowered, id + 1 HAVING max(id) > 1 ORDER BY 3 DESC, lowered, min(id) LIMIT 10 OFFSET 2
---
SELECT pg_get_viewdef('v14'), pg_get_viewdef('v14', true)
---
CREATE VIEW v15 AS SELECT id, big, grouping(id, big) FROM item GROUP BY DISTINCT name, ROLLUP (id, (big, price)), CUBE (state), GROUPING SETS ((), id, (id, big), GROUPING SETS (ROLLUP (big)))
---
SELECT pg_get_viewdef('v15'), pg_get_viewdef('v15', true)
---
CREATE VIEW v16 AS SELECT DISTINCT ON (big, lower(name)) id, 1 AS one, 'a' AS letter FROM item ORDER BY lower(name), big, 2, 3 FETCH FIRST 2 ROWS WITH TIES
---
SELECT pg_get_viewdef('v16'), pg_get_viewdef('v16', true)
---
CREATE VIEW v17 AS SELECT DISTINCT rank() OVER w, sum(id) OVER (w ROWS BETWEEN 1 PRECEDING AND UNBOUNDED FOLLOWING EXCLUDE TIES), lag(name, 1) OVER (PARTITION BY lower(name), state ORDER BY made RANGE '1 day' PRECEDING), count(*) FILTER (WHERE true) OVER () FROM item WINDOW w AS (PARTITION BY big ORDER BY id DESC), v AS (w GROUPS CURRENT ROW) LIMIT ALL
---
SELECT pg_get_viewdef('v17'), pg_get_viewdef('v17', true)
---
CREATE VIEW v18 AS SELECT (SELECT max(id) FROM item) AS a, ARRAY(SELECT note FROM public.sale WHERE item_id = item.id) AS b FROM item WHERE EXISTS (SELECT 1 FROM item WHERE id > 1) AND name IN (SELECT note FROM public.sale) AND id NOT IN (SELECT 1) AND price > ALL (SELECT id FROM kit.sale) AND (id, name) IN (SELECT 1, 'a') AND (id, big) < (SELECT 1, 2) AND mail IN (SELECT mail FROM item)
---
SELECT pg_get_viewdef('v18'), pg_get_viewdef('v18', true)
---
CREATE VIEW v19 AS SELECT i.id, s.day, k.extra FROM item i JOIN public.sale s ON s.item_id = i.id LEFT JOIN (kit.sale k CROSS JOIN ONLY item) ON k.id = s.id, public.sale RIGHT JOIN kit.sale ON true
---
SELECT pg_get_viewdef('v19'), pg_get_viewdef('v19', true)
---
CREATE VIEW v20 AS SELECT * FROM (SELECT id, name FROM item) i JOIN public.sale USING (id)
---
SELECT pg_get_viewdef('v20'), pg_get_viewdef('v20', true)
---
CREATE VIEW v21 AS SELECT id, extra FROM public.sale FULL JOIN kit.sale USING (id), (SELECT 1) one (n) WHERE id > 0 ORDER BY 1
---
SELECT pg_get_viewdef('v21'), pg_get_viewdef('v21', true)
---
CREATE VIEW v22 AS SELECT j.a, u.id FROM (item NATURAL JOIN public.sale) j (a), item x JOIN item y USING (id) AS u
---
SELECT pg_get_viewdef('v22'), pg_get_viewdef('v22', true)
---
CREATE VIEW v23 AS SELECT s.n, v.column2, l.twice FROM (SELECT id, id FROM item) s (n), (VALUES (1, 'a'), (2.5, NULL)) v, LATERAL (SELECT s.n * 2 AS twice) l
---
SELECT pg_get_viewdef('v23'), pg_get_viewdef('v23', true)
---
CREATE VIEW v24 AS SELECT t, g.g, p.y, r.k FROM item, unnest(tags) t, generate_series(1, 2) WITH ORDINALITY g, pairs(1) p, jsonb_to_record('{}') r (k int, l varchar(2)), coalesce(1, 2) c, CAST(1 + 2 AS bigint) d
---
SELECT pg_get_viewdef('v24'), pg_get_viewdef('v24', true)
---
CREATE VIEW v25 AS SELECT a, c FROM unnest(ARRAY[1], ARRAY['a']) u (a, b), ROWS FROM (generate_series(1, 2), json_to_record('{}') AS (k int)) WITH ORDINALITY f (c)
---
SELECT pg_get_viewdef('v25'), pg_get_viewdef('v25', true)
---
CREATE VIEW v26 AS SELECT i.id FROM item i TABLESAMPLE bernoulli (5) REPEATABLE (1), public.sale, (SELECT 1) s, kit.sale k FOR UPDATE OF i, sale SKIP LOCKED FOR KEY SHARE OF k NOWAIT
---
SELECT pg_get_viewdef('v26'), pg_get_viewdef('v26', true)
---
CREATE VIEW v27 AS SELECT id, name FROM item UNION ALL SELECT 1.5, 'a' UNION ALL (SELECT id, note FROM public.sale ORDER BY day LIMIT 1) ORDER BY name, 1 DESC LIMIT 3
---
SELECT pg_get_viewdef('v27'), pg_get_viewdef('v27', true)
---
CREATE VIEW v28 AS (SELECT 1 AS n UNION SELECT 2) INTERSECT (SELECT 3 EXCEPT ALL VALUES (4))
---
SELECT pg_get_viewdef('v28'), pg_get_viewdef('v28', true)
---
CREATE VIEW v29 AS VALUES (1, 'a'), (2, 'b') ORDER BY 2
---
SELECT pg_get_viewdef('v29'), pg_get_viewdef('v29', true)
---
CREATE VIEW v30 (n, t) AS VALUES (1, 'a')
---
SELECT pg_get_viewdef('v30'), pg_get_viewdef('v30', true)
---
CREATE VIEW v31 AS WITH sale AS (SELECT id FROM item), kept (n) AS MATERIALIZED (SELECT id FROM public.sale) SELECT item.id, n FROM item, kept, sale s WHERE EXISTS (WITH w AS NOT MATERIALIZED (SELECT 1) SELECT FROM w)
---
SELECT pg_get_viewdef('v31'), pg_get_viewdef('v31', true)
---
CREATE VIEW v32 AS WITH RECURSIVE up (n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM up WHERE n < 3) SEARCH DEPTH FIRST BY n SET way CYCLE n SET seen USING path SELECT n FROM up
---
SELECT pg_get_viewdef('v32'), pg_get_viewdef('v32', true)
---
CREATE VIEW v33 AS SELECT new.id, relname FROM item new, pg_class, counter WHERE last_value > 0
---
SELECT pg_get_viewdef('v33'), pg_get_viewdef('v33', true)
---
SELECT pg_get_viewdef('v6'::regclass, 60), pg_get_viewdef('v19'::regclass, 200)
---
SELECT pg_get_ruledef(oid, true) FROM pg_rewrite WHERE ev_class = 'v20'::regclass
---
CREATE RULE noted AS ON UPDATE TO item WHERE new.price > old.price AND new.name <> 'a' DO ALSO (INSERT INTO public.sale VALUES (DEFAULT, new.id, '2020-01-01', 1); UPDATE public.sale s SET note = new.name || 'a', (day, count) = (NULL, 2) FROM kit.sale WHERE s.id = old.id; DELETE FROM kit.sale USING item WHERE sale.id = item.id)
---
CREATE RULE told AS ON DELETE TO item DO NOTIFY gone, 'an item'
---
CREATE RULE ignored AS ON DELETE TO v20 DO INSTEAD NOTHING
---
CREATE RULE upserted AS ON INSERT TO kit.sale DO INSTEAD INSERT INTO item AS i (id, name, tags[1]) VALUES (new.id, new.extra, 'a') ON CONFLICT (id) WHERE id > 0 DO UPDATE SET name = excluded.name, (big, price) = (SELECT 1, 2) WHERE i.id > 1 RETURNING i.big, 'a'::text AS word
---
CREATE RULE copied AS ON INSERT TO public.sale DO (INSERT INTO kit.sale SELECT id, note FROM public.sale WHERE id = new.id; INSERT INTO kit.sale VALUES (1, 'a'), (2, new.note); SELECT new.*)
---
SELECT pg_get_ruledef(oid), pg_get_ruledef(oid, true) FROM pg_rewrite WHERE rulename = 'noted'
---
SELECT definition FROM pg_rules WHERE schemaname IN ('public', 'kit') AND rulename <> 'noted' ORDER BY rulename
---
CREATE POLICY own ON item USING (name = current_user AND state = 'low' AND EXISTS (SELECT FROM item WHERE big = 1) OR id IN (SELECT item_id FROM public.sale WHERE note = name)) WITH CHECK (CASE WHEN price > 0 THEN label(item) <> '' END)
---
SELECT qual, with_check FROM pg_policies
---
SELECT pg_get_expr(polqual, polrelid, true) FROM pg_policy
---
CREATE FUNCTION short(a text, d date, p pair) RETURNS bool RETURN a = 'x' AND $2 > '2020-01-01' AND p.x = CASE WHEN a IS NULL THEN (SELECT max(id) FROM item WHERE name = a) END
---
CREATE PROCEDURE long(n int) LANGUAGE sql BEGIN ATOMIC INSERT INTO item VALUES (n, 'a'); SELECT n + 1, id FROM item; DELETE FROM public.sale WHERE id = n; END
---
SELECT pg_get_functiondef('short'::regproc), pg_get_function_sqlbody('long'::regproc)
---
CREATE PROCEDURE merging() LANGUAGE sql BEGIN ATOMIC MERGE INTO plain t USING item ON item.id = t.n WHEN MATCHED AND name IS NULL THEN DELETE WHEN MATCHED THEN UPDATE SET word = 'a' WHEN NOT MATCHED AND id > 1 THEN INSERT DEFAULT VALUES WHEN NOT MATCHED AND id > 0 THEN DO NOTHING WHEN NOT MATCHED THEN INSERT VALUES (id, name); END
---
SELECT pg_get_function_sqlbody('merging'::regproc)
---
SET search_path = ''
---
SELECT viewname, definition FROM pg_views WHERE viewname IN ('v3', 'v4', 'v5', 'v11', 'v14', 'v18') ORDER BY 1
---
SELECT qual, with_check FROM pg_policies
---
RESET search_path
