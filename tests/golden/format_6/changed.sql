-- The standby is killed before these.
SET search_path = post, public;
ALTER FUNCTION rounded_up RENAME TO ceiling_of;
ALTER TYPE size RENAME VALUE 'medium' TO 'middling';
ALTER TABLE sender RENAME name TO title;
ALTER TABLE depot ADD manager text DEFAULT 'nobody';
DELETE FROM bin WHERE id = 13;
DELETE FROM sender WHERE id = 12;
UPDATE depot SET spot = point(50, 50), codes = '[5000,5001)', net = '192.168.0.0/16', name = 'Moved away' WHERE id = 7;
INSERT INTO parcel (sender) VALUES (1);
SELECT nextval('countdown');
