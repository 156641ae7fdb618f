CREATE TABLE item (id int PRIMARY KEY, name text DEFAULT 'new', secret int DEFAULT 7, gone bool DEFAULT false)
---
CREATE TABLE journal (what text, id int, secret int DEFAULT -1, day date DEFAULT '2001-01-01')
---
CREATE VIEW live AS SELECT id, name, secret FROM item WHERE NOT gone
---
CREATE VIEW shop (number, title, shout) AS SELECT id, name, upper(name) FROM live WHERE id < 100
---
ALTER VIEW live ALTER secret SET DEFAULT 8
---
CREATE RULE added AS ON INSERT TO item DO ALSO INSERT INTO journal VALUES ('added ' || new.name, new.id, new.secret)
---
CREATE RULE renamed AS ON UPDATE TO live DO ALSO INSERT INTO journal VALUES (old.name || ' to ' || new.name, new.id, old.secret)
---
CREATE RULE hidden AS ON DELETE TO item DO INSTEAD UPDATE item SET gone = true WHERE id = old.id RETURNING *
---
INSERT INTO shop VALUES (1, 'pen'), (2, DEFAULT), (200, 'far') RETURNING *
---
INSERT INTO shop (shout) VALUES ('X')
---
INSERT INTO shop VALUES (1, 'pen') ON CONFLICT DO NOTHING
---
UPDATE shop SET title = shout || '!' WHERE number <> 2 RETURNING *
---
DELETE FROM shop AS s WHERE s.title = 'new' RETURNING s.number, shout
---
SELECT * FROM item ORDER BY id
---
SELECT * FROM journal ORDER BY what
---
TRUNCATE journal
---
CREATE RULE kept AS ON UPDATE TO item WHERE old.secret = 9 DO INSTEAD INSERT INTO journal VALUES ('kept', old.id)
---
CREATE RULE turned AS ON INSERT TO item WHERE new.id = 13 DO INSTEAD INSERT INTO journal VALUES ('turned', new.id, new.secret)
---
INSERT INTO live VALUES (3, 'ink', 9)
---
INSERT INTO shop VALUES (13, 'bad'), (14, 'good')
---
UPDATE shop SET title = 'all'
---
SELECT * FROM item ORDER BY id
---
SELECT * FROM journal ORDER BY what, id
---
TRUNCATE journal
---
CREATE VIEW names AS SELECT DISTINCT name FROM item
---
CREATE VIEW short_names AS SELECT name FROM names WHERE length(name) < 4 WITH CHECK OPTION
---
CREATE RULE several AS ON INSERT TO names DO INSTEAD
  INSERT INTO journal VALUES (new.name, 1, DEFAULT, '2002-02-02'), ('again', 2, 5, DEFAULT)
---
INSERT INTO short_names VALUES ('too long')
---
UPDATE short_names SET name = 'x'
---
CREATE RULE counted AS ON DELETE TO names DO INSTEAD
  UPDATE journal SET secret = same.count FROM (SELECT count(*) FROM item WHERE name = old.name) same WHERE id = 2
---
DELETE FROM short_names WHERE name = 'all'
---
SELECT * FROM journal ORDER BY what
---
SELECT table_name, is_updatable, is_insertable_into FROM information_schema.views WHERE table_schema = 'public' ORDER BY 1
---
SELECT pg_relation_is_updatable('short_names', false), pg_column_is_updatable('shop', 3::int2, false)
---
CREATE ROLE shop_clerk
---
GRANT INSERT, DELETE ON shop TO shop_clerk
---
SET ROLE shop_clerk
---
INSERT INTO shop VALUES (20, 'cap')
---
DELETE FROM shop RETURNING (SELECT count(*) FROM item)
---
DELETE FROM shop
---
RESET ROLE
---
SELECT id, gone FROM item ORDER BY id
---
DROP OWNED BY shop_clerk
---
DROP ROLE shop_clerk
