-- What the release was told between its full and its incremental backup. The slot has read none of it.
INSERT INTO outbox VALUES (1, 'first', 'hidden'), (0, 'left out', 'hidden');
BEGIN;
SET LOCAL shardforge.commit_key = 'order 4711';
UPDATE account SET balance = balance + CASE WHEN id <= 20 THEN -7 ELSE 7 END;
INSERT INTO outbox VALUES (2, 'second', 'hidden');
COMMIT;
UPDATE outbox SET note = 'third' WHERE id = 1;
DELETE FROM place WHERE id = 55;
