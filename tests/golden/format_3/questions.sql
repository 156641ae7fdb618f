-- Each is asked of the release that wrote the data, and of every later version. What they change is rolled back.
BEGIN;
SELECT id FROM place ORDER BY at <-> '[5.2,5.1]' LIMIT 3;
SELECT indexdef FROM pg_indexes WHERE indexname = 'place_near';
SELECT *, (SELECT reloftype::regtype FROM pg_class WHERE relname = 'pairs') FROM pairs ORDER BY low;
INSERT INTO heap VALUES (6);
SELECT n FROM heap ORDER BY n;
SELECT balance, count(*), min(id), max(id) FROM account GROUP BY balance ORDER BY balance;
SELECT * FROM outbox ORDER BY id;
SELECT * FROM pg_publication_tables;
UPDATE account SET balance = 0 RETURNING 0;
ROLLBACK;
