-- What the release was told in the database "english", between its two backups. The slot has read none of it.
CREATE TABLE step (id int PRIMARY KEY, note text);
CREATE PUBLICATION steps FOR TABLE step;
SELECT pg_create_logical_replication_slot('stepper', 'pgoutput');
BEGIN;
INSERT INTO step VALUES (1, 'made');
UPDATE step SET note = 'Changed';
SELECT pg_logical_emit_message(true, 'note', 'between');
INSERT INTO step VALUES (2, 'another');
COMMIT;
