CREATE TABLE shelf (k int, a int, spare int)
---
CREATE TABLE box (k bigint, b int)
---
CREATE TABLE lid (b int, c int)
---
INSERT INTO shelf VALUES (1, 2)
---
INSERT INTO box VALUES (1, 3)
---
INSERT INTO lid VALUES (3, 4)
---
CREATE VIEW plain AS SELECT a, (SELECT max(a) FROM shelf) AS most, s.c FROM shelf, lid s WHERE k > 0
---
CREATE VIEW twice (k1, a, b1, k2, b2) AS SELECT * FROM (SELECT k, a FROM shelf) s FULL JOIN box USING (k), box again
---
CREATE VIEW chained AS SELECT k, a, c FROM shelf FULL JOIN box USING (k) JOIN lid USING (b) GROUP BY k, a, c
---
CREATE VIEW placed AS SELECT q, r, s FROM (shelf CROSS JOIN lid) j (p, q, unused, r, s)
---
CREATE VIEW named AS SELECT a, c FROM (shelf CROSS JOIN lid) j
---
CREATE MATERIALIZED VIEW kept AS SELECT a FROM shelf
---
CREATE POLICY own ON lid USING (c IN (SELECT a FROM shelf))
---
TABLE twice
---
ALTER TABLE shelf ADD COLUMN b int, ADD COLUMN c int
---
ALTER TABLE lid ADD COLUMN k int
---
SELECT * FROM chained, placed, named
---
SELECT viewname, definition FROM pg_views WHERE viewname IN ('twice', 'chained', 'placed', 'named') ORDER BY 1
---
ALTER TABLE shelf DROP COLUMN spare
---
ALTER TABLE shelf RENAME TO rack
---
ALTER TABLE rack RENAME a TO width
---
ALTER TABLE lid RENAME c TO height
---
ALTER TABLE box RENAME k TO key
---
SELECT * FROM plain, twice, chained, placed, named
---
SELECT viewname, definition FROM pg_views WHERE viewname IN ('plain', 'twice', 'chained', 'placed') ORDER BY 1
---
SELECT pg_get_viewdef('kept'), qual FROM pg_policies
---
ALTER TABLE rack RENAME TO s
---
SELECT pg_get_viewdef('plain', true)
---
CREATE OR REPLACE VIEW plain AS SELECT 1 AS a, 2 AS most, 3 AS c FROM s shelf
---
SELECT pg_get_viewdef('plain')
