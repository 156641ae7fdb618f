-- Each is asked of the release that wrote the data, and of every later version; the answers must be the same.
-- They are PostgreSQL 15's answers too. What they change is rolled back.
BEGIN;

-- Types and routines
SELECT * FROM typed ORDER BY id;
SELECT id FROM typed WHERE mail = 'ann@example.ORG';
SELECT enum_range(NULL::mood), (place).label, places[1].feeling FROM typed WHERE id = 1;
SELECT refusal(s) FROM unnest(ARRAY[
    'INSERT INTO typed (mark) VALUES (3)', 'INSERT INTO typed (mark) VALUES (12)', 'INSERT INTO typed (mark) VALUES (NULL)',
    'INSERT INTO typed (tag) VALUES (''ab'')', 'INSERT INTO typed (mail) VALUES (''ANN@example.org'')']) s;
INSERT INTO typed (mark, tag) VALUES (8, 'Z9') RETURNING id > 2, twice;
SELECT gross(10), gross(10, rate => 0.07), initials('Ada', 'King'), either(1, 2), 3.0 ** 4.0;
SELECT product(square), count(*) FROM steps(4);

-- Partitions, with keys and triggers
SELECT tableoid::regclass, * FROM shop.sales ORDER BY id;
SELECT id FROM shop.sales WHERE customer = 3 ORDER BY id;
SELECT tableoid::regclass, * FROM spread ORDER BY n;
SELECT n FROM spread WHERE key = 'key 5';
INSERT INTO shop.sales VALUES (19, '2024-03-01', 'arctic', 1, 1), (20, '2024-03-01', 'west', 1, 2), (21, '2025-03-01', 'west', 1, 3);
UPDATE shop.sales SET amount = 2.5 WHERE id > 18;
DELETE FROM shop.customers WHERE id = 5;
SELECT refusal(s) FROM unnest(ARRAY[
    'INSERT INTO shop.sales VALUES (22, ''2030-01-01'', ''west'', 1, 1)',
    'INSERT INTO shop.sales VALUES (22, ''2025-01-01'', ''west'', 99, 1)',
    'INSERT INTO shop.sales VALUES (22, ''2025-01-01'', ''west'', 1, -1)',
    'INSERT INTO shop.sales VALUES (21, ''2025-03-01'', ''west'', 1, 1)']) s;
SELECT what FROM calls ORDER BY what;
CALL forget();

-- Inheritance, views, rules and policies
SELECT tableoid::regclass, * FROM animal ORDER BY id;
SELECT * FROM parrot;
SELECT count(*) FROM flyer;
UPDATE animal SET tame = false;
SELECT refusal('UPDATE parrot SET feet = 3'), refusal('UPDATE bird SET name = NULL');
SELECT * FROM shop.totals ORDER BY name;
SELECT * FROM chain ORDER BY n;
SELECT * FROM shop.regions ORDER BY region;
REFRESH MATERIALIZED VIEW shop.regions;
SELECT * FROM shop.regions ORDER BY region;
INSERT INTO shouted VALUES (4, 'dog');
INSERT INTO shop.first_customers VALUES (8, 'through the view');
SELECT refusal('INSERT INTO shop.first_customers VALUES (80, ''outside'')');
UPDATE store SET amount = 7 WHERE item = 'nail';
UPDATE store SET amount = 5 WHERE item = 'nail';
DELETE FROM store;
SELECT * FROM store;
SELECT what FROM calls ORDER BY what;
SET LOCAL ROLE clerk;
INSERT INTO shop.customers (id, name) VALUES (50, 'of the clerk');
SELECT id, name FROM shop.customers ORDER BY id;
SELECT refusal(s) FROM unnest(ARRAY[
    'INSERT INTO shop.customers (id, name) VALUES (500, ''too high'')', 'UPDATE shop.customers SET id = 0',
    'SELECT * FROM shop.sales', 'SELECT * FROM docs']) s;
RESET ROLE;
SELECT rolname, rolcanlogin, rolcreatedb, rolconnlimit, rolconfig FROM pg_roles
    WHERE rolname IN ('staff', 'clerk', 'keeper') ORDER BY rolname;

-- Indexes and constraints
SELECT * FROM docs WHERE id IN (1, 2, 30) ORDER BY id;
SELECT id FROM docs WHERE lower(title) = 'größere häuser 4';
SELECT id FROM docs WHERE nick = 'NICK12';
SELECT id FROM docs WHERE regexp_replace(title, '\D', '', 'g') = '20';
SELECT id, room FROM docs WHERE doc ->> 'kind' = 'k3' ORDER BY rate DESC NULLS LAST, id;
SELECT id FROM docs WHERE room = 1 AND id > 20 ORDER BY id;
SELECT id FROM docs WHERE tags @> '{late,t2}' ORDER BY id;
SELECT id FROM docs WHERE doc @> '{"kind": "k0"}' ORDER BY id;
SELECT id FROM docs WHERE words @@ to_tsquery('english', 'run & revise') ORDER BY id;
SELECT id FROM docs WHERE title ILIKE '%häuser 2%' ORDER BY id;
SELECT refusal(s) FROM unnest(ARRAY[
    'INSERT INTO docs (id, title) VALUES (31, ''RUNNING RIVERS 3'')', 'INSERT INTO docs (id, nick) VALUES (31, ''nick3'')',
    'INSERT INTO docs (id, room, during) VALUES (31, 1, ''[2024-01-01,2024-01-04)'')',
    'UPDATE seats SET place = place + 1', 'UPDATE seats SET place = 1']) s;
DELETE FROM docs WHERE id = 3;
INSERT INTO docs (id, title, nick) VALUES (31, 'RUNNING RIVERS 3', 'nick3') RETURNING words;
DELETE FROM seats WHERE id = 1;
SELECT * FROM seats ORDER BY id;
SELECT obj_description('docs'::regclass, 'pg_class'), col_description('docs'::regclass, 2);

-- Large values and loaded rows
SELECT id, length(body), md5(body) FROM large ORDER BY id;
SELECT md5(lo_get(4711));
SELECT count(*), sum(id), sum(kind), sum(ascii(body)), sum(length(body)) FROM loaded;
SELECT id FROM loaded WHERE kind = -1 ORDER BY id;
SELECT count(*), min(id), max(id) FROM loaded WHERE kind = 5;
SELECT id FROM loaded WHERE left(body, 1) = 'q' AND id > 2400 ORDER BY id;

-- Stored definitions still know what they depend on
SELECT refusal(s) FROM unnest(ARRAY[
    'DROP FUNCTION noted()', 'DROP FUNCTION gross(numeric, numeric)', 'DROP TYPE mood', 'DROP DOMAIN score',
    'DROP TABLE animal', 'DROP TABLE shop.customers', 'DROP ROLE staff', 'ALTER TABLE shop.sales DROP COLUMN amount']) s;
CREATE TABLE shop.sales_2026 PARTITION OF shop.sales FOR VALUES FROM ('2026-01-01') TO ('2027-01-01');
ALTER TABLE shop.sales DETACH PARTITION shop.sales_2023;
CALL forget();
INSERT INTO shop.sales VALUES (23, '2026-03-01', 'west', 1, 1);
INSERT INTO shop.sales_2023 VALUES (24, '2030-03-01', 'west', 1, 1);
SELECT what FROM calls ORDER BY what;
ROLLBACK;
