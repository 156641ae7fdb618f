-- Migrations under the definitions. The standby was killed before them.
SET search_path = inn, public;
ALTER TABLE guest DROP COLUMN spare;
ALTER TABLE stay ADD COLUMN remark text DEFAULT 'none';
ALTER TABLE guest RENAME COLUMN wishes TO likes;
ALTER TYPE stage ADD VALUE 'offered' BEFORE 'booked';
CREATE VIEW remarked AS SELECT remark, count(*) FROM stay WHERE stage > 'offered' GROUP BY 1;
UPDATE stay SET stage = 'paid', remark = 'late' WHERE id IN (8, 9);
DELETE FROM sight WHERE id % 25 = 0;
UPDATE sight SET open = int4range(500, 510), spot = point(50, 50) WHERE id = 11;
-- So many small writes are one dense command.
INSERT INTO bulky SELECT g, 'b' FROM generate_series(1, 3000) g;
DELETE FROM bulky WHERE id > 600;
