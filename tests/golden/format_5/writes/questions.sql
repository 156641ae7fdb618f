-- What the definitions do when rows change.
SET search_path = inn, public;
BEGIN;
DELETE FROM audit;
UPDATE stay SET stage = 'paid' WHERE id <= 7;
UPDATE guest SET name = 'Zoe3' WHERE id IN (3, 4);
UPDATE sight SET open = int4range(2, 9) WHERE id <= 5;
DELETE FROM sight WHERE id = 6;
INSERT INTO countdown VALUES (6);
CALL cancel(11);
SELECT charge(1, 5), charge(6, 5), charge(99, 2000), next_ticket() BETWEEN 100 AND 899999;
SELECT * FROM audit ORDER BY what, id;
INSERT INTO stay (id, room, during) VALUES (101, 2, '[2024-01-10,2024-01-11)'), (102, 2, '[2024-01-13,2024-01-14)')
    ON CONFLICT DO NOTHING RETURNING id;
INSERT INTO tag VALUES ('quiet', '$', '<a/>'), ('loud', '$', '<a/>') ON CONFLICT DO NOTHING RETURNING name;
UPDATE paid SET length = 7 WHERE id IN (11, 14) RETURNING id;
REFRESH MATERIALIZED VIEW takings;
REFRESH MATERIALIZED VIEW unfilled;
SELECT * FROM takings, unfilled ORDER BY stage;
SET ROLE clerk;
WITH changed AS (UPDATE stay SET length = 9 WHERE id < 20 RETURNING id) SELECT array_agg(id ORDER BY id) FROM changed;
ROLLBACK;
