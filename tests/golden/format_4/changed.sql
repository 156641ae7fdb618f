-- What the release was told between its full and its incremental backup.
SET search_path = four, public;
-- Writes that have reached their shards are taken back, and the rest commits under locks on spans.
BEGIN;
UPDATE bulky SET body = 'committed' WHERE id <= 400;
SAVEPOINT before;
UPDATE bulky SET body = repeat('undone', 500);
ROLLBACK TO before;
COMMIT;
INSERT INTO word VALUES ('Å', 'Å', 'Å');
DELETE FROM half WHERE id = 5;
