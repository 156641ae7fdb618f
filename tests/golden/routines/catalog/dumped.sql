CREATE TABLE word (n int, w text, v text COLLATE "POSIX", g bool GENERATED ALWAYS AS (w < 'm' COLLATE "C") STORED)
---
CREATE INDEX on_cast ON word ((n::text COLLATE "C"))
---
CREATE INDEX on_column ON word ((w COLLATE "POSIX") DESC)
---
CREATE INDEX overruled ON word ((lower(w) COLLATE "POSIX") COLLATE "C")
---
CREATE INDEX inside ON word (lower(w COLLATE "C")) WHERE n::text > 5::text COLLATE "C"
---
CREATE INDEX by_language ON word ((lower(w) COLLATE "de-x-icu")) WITH (deduplicate_items = off, fillfactor = 80)
---
INSERT INTO word VALUES (7, 'Abc'), (1, 'x')
---
UPDATE word SET n = n + 1
---
ALTER TABLE word RENAME w TO spelling
---
SELECT indexdef FROM pg_indexes WHERE tablename = 'word' ORDER BY indexname
---
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef
---
SELECT n, g FROM word WHERE lower(spelling COLLATE "C") = 'abc' AND n::text > 5::text COLLATE "C"
---
DELETE FROM word
---
CREATE TABLE slot (room text, day int, note text, EXCLUDE (room COLLATE "C" WITH =, day DESC WITH =) INCLUDE (note) WITH (fillfactor = 90))
---
SELECT conname, conkey, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'slot'::regclass
---
CREATE TABLE parted (n int) PARTITION BY LIST ((n::text COLLATE "C"))
---
SELECT pg_get_partkeydef('parted'::regclass)
---
CREATE PROCEDURE idle() LANGUAGE sql BEGIN ATOMIC END
---
SELECT pg_get_functiondef('idle'::regproc)
---
CALL idle()
---
CREATE TABLE one (a int)
---
CREATE TABLE other (b int)
---
INSERT INTO one VALUES (1)
---
CREATE VIEW both_sides AS SELECT * FROM one NATURAL FULL JOIN other
---
SELECT *, pg_get_viewdef('both_sides') LIKE '%ON%' FROM both_sides
---
CREATE TABLE keyed (id int, part int, note text, PRIMARY KEY (id, part) INCLUDE (note), UNIQUE NULLS NOT DISTINCT (note) DEFERRABLE, CONSTRAINT positive CHECK (id > 0))
---
CREATE TABLE pointing (id int, part int, FOREIGN KEY (id, part) REFERENCES keyed ON DELETE SET NULL (part))
---
SELECT conname, conkey, confdelsetcols FROM pg_constraint WHERE conrelid IN ('keyed'::regclass, 'pointing'::regclass) ORDER BY 1
---
CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'
---
CREATE CONSTRAINT TRIGGER later AFTER INSERT ON one INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION nothing()
---
SELECT conname, contype, condeferred, pg_get_constraintdef(c.oid), pg_describe_object(c.tableoid, c.oid, 0) FROM pg_trigger t JOIN pg_constraint c ON c.oid = tgconstraint WHERE tgname = 'later'
---
CREATE INDEX noted ON keyed (note)
---
CREATE STATISTICS counted ON id, part FROM keyed
---
COMMENT ON CONSTRAINT positive ON keyed IS 'of the check'
---
COMMENT ON INDEX keyed_pkey IS 'of the key'
---
COMMENT ON INDEX noted IS 'of the index'
---
COMMENT ON STATISTICS counted IS 'of the statistics'
---
CREATE TABLE with_comments (LIKE keyed INCLUDING ALL)
---
CREATE TABLE without_comments (LIKE keyed INCLUDING ALL EXCLUDING COMMENTS)
---
SELECT pg_describe_object(classoid, objoid, 0), description FROM pg_description WHERE objoid >= 16384 ORDER BY 1
---
SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'with_comments'::regclass ORDER BY 1
---
BEGIN
---
CREATE ROLE viewer
---
GRANT CREATE ON SCHEMA public TO viewer
---
GRANT SELECT ON one TO viewer
---
ALTER TABLE one ENABLE ROW LEVEL SECURITY
---
CREATE MATERIALIZED VIEW unfilled AS SELECT 1 AS n WITH NO DATA
---
CREATE VIEW over_unfilled AS SELECT n FROM unfilled
---
SET ROLE viewer
---
CREATE VIEW circle AS SELECT a FROM one
---
RESET ROLE
---
CREATE POLICY round ON one USING (a IN (SELECT a FROM circle))
---
SELECT count(*) > 0 FROM pg_depend
---
SELECT count(*) FROM pg_rewrite WHERE ev_class IN ('circle'::regclass, 'over_unfilled'::regclass)
---
ROLLBACK
