-- What the release was told between its full and its incremental backups.
ALTER TYPE mood ADD VALUE 'curious' BEFORE 'glad';
ALTER TYPE spot ADD ATTRIBUTE height real;
ALTER TABLE animal ADD COLUMN tame boolean DEFAULT true;
ALTER TABLE animal RENAME COLUMN legs TO feet;
ALTER TABLE shop.customers DROP COLUMN secret;
ALTER TABLE stock RENAME TO store;
CREATE OR REPLACE FUNCTION either(a anyelement, b anyelement) RETURNS anyelement LANGUAGE sql AS 'SELECT coalesce(b, a)';
CREATE INDEX loaded_letter ON loaded (left(body, 1), id);
UPDATE loaded SET kind = -1 WHERE id % 500 = 0;
DELETE FROM loaded WHERE id % 333 = 0;
UPDATE docs SET title = title || ' revised', tags = tags || '{late}' WHERE id % 10 = 0;
DELETE FROM docs WHERE id = 7;
INSERT INTO large VALUES (3, repeat('later ', 400000));
CREATE TABLE dropped AS SELECT 1 AS one;
DROP TABLE dropped;
CALL forget();
