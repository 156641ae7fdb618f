\set id random(1, 100000)
\set delta random(-5000, 5000)
BEGIN;
UPDATE account SET balance = balance + :delta WHERE id = :id;
SELECT balance FROM account WHERE id = :id;
INSERT INTO history (tid, bid, aid, delta, mtime) VALUES (1, 1, :id, :delta, CURRENT_TIMESTAMP);
COMMIT;
