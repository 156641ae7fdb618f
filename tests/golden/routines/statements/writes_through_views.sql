CREATE ROLE view_reader
---
CREATE ROLE view_maker
---
GRANT CREATE ON SCHEMA public TO view_maker
---
CREATE TABLE pay (id int PRIMARY KEY, who text, amount int DEFAULT 5)
---
INSERT INTO pay VALUES (1, 'view_reader', 10), (2, 'other', 20)
---
GRANT SELECT (id, who), INSERT, UPDATE ON pay TO view_maker
---
SET ROLE view_maker
---
CREATE VIEW wide AS SELECT * FROM pay
---
CREATE VIEW narrow AS SELECT id, who FROM pay
---
UPDATE wide SET who = who WHERE id = 1 RETURNING amount
---
INSERT INTO wide VALUES (1, 'x') ON CONFLICT (id) DO UPDATE SET who = excluded.who
---
INSERT INTO wide VALUES (3, 'third')
---
INSERT INTO narrow VALUES (3, 'x') ON CONFLICT (id) DO UPDATE SET who = excluded.who RETURNING *
---
RESET ROLE
---
ALTER TABLE pay ENABLE ROW LEVEL SECURITY
---
CREATE POLICY own ON pay USING (who = current_user)
---
CREATE VIEW mine WITH (security_invoker) AS SELECT * FROM pay
---
CREATE VIEW report AS SELECT id, amount FROM mine
---
GRANT ALL ON mine, report TO view_reader
---
SET ROLE view_reader
---
SELECT * FROM report
---
UPDATE report SET amount = 0
---
RESET ROLE
---
GRANT ALL ON pay TO view_reader
---
SET ROLE view_reader
---
SELECT * FROM report
---
UPDATE report SET amount = amount + 1 RETURNING *
---
INSERT INTO pay VALUES (2, 'view_reader') ON CONFLICT (id) DO UPDATE SET amount = pay.who::int
---
INSERT INTO pay VALUES (2, 'view_reader') ON CONFLICT (id) DO UPDATE SET amount = 0 WHERE pay.amount < 0
---
INSERT INTO pay VALUES (2, 'view_reader') ON CONFLICT (id) DO UPDATE SET amount = (SELECT pay.who::int)
---
RESET ROLE
---
CREATE TABLE task (team int, id int, size int CHECK (size < 100), PRIMARY KEY (team, id)) PARTITION BY LIST (team)
---
CREATE TABLE task_1 PARTITION OF task FOR VALUES IN (1)
---
CREATE TABLE task_2 PARTITION OF task FOR VALUES IN (2)
---
CREATE VIEW small AS SELECT * FROM task WHERE size < 10 WITH CHECK OPTION
---
INSERT INTO small VALUES (1, 1, 1), (1, 2, 2)
---
INSERT INTO small VALUES (1, 3, 50)
---
INSERT INTO small VALUES (1, 1, 50)
---
INSERT INTO small VALUES (1, 1, 50) ON CONFLICT DO NOTHING
---
INSERT INTO small VALUES (1, 1, 50) ON CONFLICT (team, id) DO UPDATE SET size = excluded.size
---
UPDATE small SET team = 2, size = 50
---
CREATE FUNCTION resize() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.size := NEW.id * 10; RETURN NEW; END'
---
CREATE TRIGGER resize BEFORE INSERT ON task_2 FOR EACH ROW EXECUTE FUNCTION resize()
---
UPDATE small SET team = 2
---
ALTER TABLE task ENABLE ROW LEVEL SECURITY
---
CREATE POLICY light ON task USING (true) WITH CHECK (size < 15)
---
GRANT ALL ON task TO view_reader
---
SET ROLE view_reader
---
UPDATE task SET team = 2 WHERE id = 2
---
UPDATE task SET team = 2, size = 99 WHERE id = 1 RETURNING *
---
INSERT INTO task VALUES (1, 9, 500)
---
INSERT INTO task VALUES (1, 2, 3) ON CONFLICT (team, id) DO UPDATE SET size = 20
---
RESET ROLE
---
CREATE VIEW twice AS SELECT id, id AS again, amount, amount * 2 AS double FROM pay
---
CREATE VIEW above AS SELECT id, double FROM twice
---
INSERT INTO twice VALUES (7, 8)
---
INSERT INTO twice (again, id) VALUES (7, 8)
---
UPDATE twice SET id = 1, again = 2
---
UPDATE above SET double = 1
---
INSERT INTO twice (again) VALUES (7) RETURNING *
---
UPDATE twice SET amount = DEFAULT WHERE id = 7 RETURNING *
---
ALTER VIEW twice ALTER amount SET DEFAULT 6
---
INSERT INTO above VALUES (8) RETURNING *
---
ALTER VIEW twice ALTER double SET DEFAULT 1
---
INSERT INTO above VALUES (9)
---
CREATE FUNCTION label(twice) RETURNS text LANGUAGE sql AS 'SELECT $1.again::text'
---
DELETE FROM twice WHERE label(twice) = '8' RETURNING label(twice)
---
DROP OWNED BY view_reader, view_maker
---
DROP ROLE view_reader, view_maker
