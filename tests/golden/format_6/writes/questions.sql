-- These are rolled back. A sequence may skip its cached values, but never repeats one.
SET search_path = post, public;
BEGIN;
INSERT INTO parcel (sender) VALUES (2) RETURNING weight, size, charged, billed, id > 46, label > 1225, label % 5;
UPDATE parcel SET weight = 600, size = 600 WHERE sender = 2 AND id = 1 RETURNING size, billed;
DELETE FROM bin WHERE id = 24;
SELECT * FROM journal ORDER BY what, id;
INSERT INTO bin VALUES (101, 'odd'), (102, 'even') RETURNING tableoid::regclass::text;
INSERT INTO scan VALUES ('Ulm', '2024-03-31 00:59:59+00', 1), ('Ulm', '2024-03-31 01:00:01+00', 1) RETURNING tableoid::regclass::text;
INSERT INTO sender VALUES (40, 'sender 4') ON CONFLICT DO NOTHING RETURNING id;
INSERT INTO depot (id, fee, open) VALUES (200, 0.5, '[2024-01-07 00:00+00,)') ON CONFLICT DO NOTHING RETURNING id;
UPDATE letter SET body = 'Bäume' WHERE id = 2 RETURNING words;
DELETE FROM sender WHERE id = 5;
SELECT count(*) FROM parcel;
SELECT nextval('countdown') BETWEEN 1 AND 3, pg_current_xact_id() > xid FROM numbered;
ROLLBACK;
