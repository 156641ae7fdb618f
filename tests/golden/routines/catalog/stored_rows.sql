CREATE SCHEMA a
---
CREATE SCHEMA b
---
CREATE SCHEMA c
---
CREATE TABLE a.t (x int)
---
CREATE TABLE b.t (y int)
---
INSERT INTO a.t VALUES (1), (2)
---
INSERT INTO b.t VALUES (2), (3)
---
CREATE VIEW side_by_side AS SELECT * FROM a.t, b.t WHERE a.t.x = b.t.y
---
CREATE VIEW nested AS SELECT x, t::text AS whole FROM a.t WHERE EXISTS (SELECT FROM b.t WHERE a.t.x = t.y FOR SHARE OF t)
---
ALTER TABLE a.t RENAME TO u
---
SELECT * FROM side_by_side, nested
---
ALTER TABLE b.t SET SCHEMA c
---
ALTER SCHEMA a RENAME TO d
---
SELECT * FROM side_by_side, nested
---
SELECT pg_get_viewdef('side_by_side', true)
---
SELECT * FROM d.u p JOIN d.u q USING (x) AS p
---
CREATE TABLE item (id int, name text, note text)
---
CREATE TABLE history (before item, after item, document jsonb)
---
CREATE RULE kept AS ON UPDATE TO item WHERE old IS DISTINCT FROM new DO ALSO INSERT INTO history VALUES (old, new, to_jsonb(new.*))
---
CREATE TABLE told (document json, fields text)
---
CREATE RULE telling AS ON INSERT TO item DO ALSO INSERT INTO told SELECT row_to_json(new), ROW(new.*)::text
---
INSERT INTO item VALUES (1, 'a', 'n')
---
UPDATE item SET name = 'b'
---
UPDATE item SET name = 'b'
---
SELECT * FROM history, told
---
DROP RULE telling ON item
---
ALTER TABLE item RENAME TO article
---
ALTER TABLE article RENAME name TO title
---
ALTER TABLE article DROP note
---
ALTER TABLE article ADD price int
---
UPDATE article SET price = 3
---
SELECT * FROM history ORDER BY document ? 'price'
---
CREATE TABLE changes (old int)
---
INSERT INTO changes VALUES (1)
---
CREATE RULE counted AS ON DELETE TO article DO ALSO UPDATE changes SET old = old + 1
---
CREATE RULE wrong AS ON DELETE TO article DO ALSO INSERT INTO told VALUES (row_to_json(new))
---
DELETE FROM article
---
SELECT * FROM changes
---
DROP TABLE history CASCADE
---
DROP TABLE article
---
CREATE TABLE member (name text, age int)
---
CREATE FUNCTION members() RETURNS SETOF member LANGUAGE sql AS 'TABLE member'
---
CREATE VIEW numbered AS SELECT * FROM ROWS FROM (generate_series(1, 2), members())
---
ALTER TABLE member DROP age
---
ALTER TABLE member ALTER age TYPE text
---
CREATE ROLE stored_rows_reader
---
CREATE TABLE account (id int PRIMARY KEY, name text, secret text)
---
INSERT INTO account VALUES (1, 'a', 's')
---
CREATE VIEW accounts AS SELECT id AS k, name AS n, secret AS s FROM account
---
GRANT SELECT (k, n), INSERT, UPDATE (n) ON accounts TO stored_rows_reader
---
GRANT CREATE ON SCHEMA public TO stored_rows_reader
---
SET ROLE stored_rows_reader
---
CREATE VIEW everything AS SELECT k, n, s FROM accounts
---
CREATE VIEW allowed AS SELECT k, n FROM accounts
---
CREATE VIEW whole AS SELECT k, n, accounts::text AS a FROM accounts
---
UPDATE everything SET n = s RETURNING s
---
UPDATE whole SET n = a
---
INSERT INTO everything (k, n) VALUES (1, 'b') ON CONFLICT (k) DO UPDATE SET n = excluded.n
---
INSERT INTO allowed VALUES (1, 'b') ON CONFLICT (k) DO UPDATE SET n = excluded.n RETURNING *
---
RESET ROLE
---
DROP OWNED BY stored_rows_reader
---
DROP ROLE stored_rows_reader
---
CREATE TYPE person AS (id int, name text)
---
CREATE TABLE people OF person
---
INSERT INTO people VALUES (1, 'Ann')
---
CREATE FUNCTION greeting(person) RETURNS text LANGUAGE sql AS 'SELECT upper($1.name)'
---
SELECT greeting(people), people::person FROM people
---
SELECT has_table_privilege('people', 'RULE'), has_table_privilege('people', 'rule, select')
