CREATE VIEW members AS SELECT extname, pg_describe_object(classid, objid, 0) AS what FROM pg_depend JOIN pg_extension e ON e.oid = refobjid WHERE deptype = 'e' AND extname NOT IN ('plpgsql', 'citext') AND concat(pg_describe_object(classid, objid, 0)) !~ 'years[_(]' ORDER BY 1, 2
---
CREATE VIEW installed AS SELECT extname, extversion, extnamespace::regnamespace, extrelocatable, extconfig::regclass[], extcondition, obj_description(oid, 'pg_extension') FROM pg_extension WHERE extname <> 'plpgsql' ORDER BY 1
---
CREATE VIEW initial AS SELECT pg_describe_object(classoid, objoid, objsubid), replace(initprivs::text, session_user, 'me') FROM pg_init_privs WHERE privtype = 'e' ORDER BY 1
---
CREATE EXTENSION absent
---
CREATE EXTENSION "../folder/shelf"
---
CREATE EXTENSION "shelf--2.0"
---
CREATE EXTENSION shelf VERSION '../1.0'
---
CREATE EXTENSION shelf VERSION '1.0--1.1'
---
CREATE EXTENSION shelf VERSION ''
---
CREATE EXTENSION shelf VERSION '3'
---
CREATE EXTENSION shelf SCHEMA absent
---
CREATE EXTENSION faulty
---
CREATE EXTENSION faulty VERSION 'commit'
---
CREATE EXTENSION faulty VERSION 'do'
---
CREATE EXTENSION faulty VERSION 'nested'
---
CREATE EXTENSION faulty VERSION 'drop'
---
CREATE EXTENSION faulty VERSION 'dump'
---
CREATE EXTENSION loop CASCADE
---
SELECT to_regclass('half'), current_setting('search_path'), current_setting('check_function_bodies')
---
CREATE EXTENSION shelf VERSION '1.0'
---
CREATE EXTENSION IF NOT EXISTS shelf
---
SELECT * FROM members
---
TABLE installed
---
TABLE initial
---
SELECT *, early(), 1 >>> 2, 1 <<< 2 FROM made, total
---
SELECT * FROM pg_available_extensions WHERE name IN ('shelf', 'trail', 'plpgsql') ORDER BY 1
---
SELECT * FROM pg_available_extensions() WHERE name = 'lending'
---
SELECT * FROM pg_available_extension_versions WHERE name IN ('shelf', 'lending', 'stamp', 'trail', 'plpgsql') ORDER BY 1, 2
---
SELECT * FROM pg_extension_update_paths('trail') ORDER BY 1, 2
---
SELECT * FROM pg_extension_update_paths('../folder/trail')
---
SELECT pg_extension_config_dump('book', '')
---
DROP TABLE book CASCADE
---
DROP VIEW titles
---
DROP SEQUENCE ticket
---
DROP TYPE spot
---
DROP FUNCTION early
---
DROP OPERATOR <<< (int, int)
---
DROP CAST (genre AS int)
---
DROP COLLATION spines
---
DROP SCHEMA cellar
---
DROP INDEX book_title_idx
---
ALTER EXTENSION shelf UPDATE
---
ALTER EXTENSION shelf UPDATE
---
ALTER EXTENSION plpgsql UPDATE
---
ALTER EXTENSION shelf UPDATE TO '1.0'
---
ALTER EXTENSION shelf UPDATE TO '2.0'
---
SELECT *, early(), to_regclass('ticket') FROM book
---
CREATE SCHEMA attic
---
CREATE TABLE attic.made ()
---
ALTER EXTENSION shelf SET SCHEMA attic
---
DROP TABLE attic.made
---
ALTER EXTENSION shelf SET SCHEMA cellar
---
ALTER TABLE made SET SCHEMA cellar
---
ALTER EXTENSION shelf SET SCHEMA attic
---
ALTER TABLE cellar.made SET SCHEMA public
---
ALTER EXTENSION shelf SET SCHEMA attic
---
SELECT * FROM members
---
INSERT INTO attic.book (title) VALUES ('Odes') RETURNING id, 1 OPERATOR(attic.<<<) 2
---
REFRESH MATERIALIZED VIEW attic.total
---
TABLE attic.total
---
ALTER EXTENSION shelf SET SCHEMA public
---
CREATE EXTENSION citext
---
ALTER EXTENSION shelf UPDATE TO '2.0'
---
TABLE installed
---
TABLE initial
---
DROP EXTENSION citext
---
DROP EXTENSION shelf
---
ALTER EXTENSION shelf ADD VIEW titles
---
ALTER EXTENSION citext ADD VIEW titles
---
ALTER EXTENSION citext DROP VIEW titles
---
ALTER EXTENSION shelf ADD TABLE titles
---
ALTER EXTENSION shelf ADD TABLE absent
---
ALTER EXTENSION shelf ADD INDEX book_pkey
---
ALTER EXTENSION shelf ADD SCHEMA public
---
ALTER EXTENSION shelf ADD CAST (genre AS date)
---
ALTER EXTENSION shelf DROP SEQUENCE book_id_seq
---
ALTER EXTENSION shelf DROP CAST (genre AS int)
---
DROP CAST (genre AS int)
---
ALTER EXTENSION shelf DROP OPERATOR >>> (int, int)
---
DROP OPERATOR >>> (int, int)
---
ALTER EXTENSION shelf DROP PROCEDURE dust
---
DROP PROCEDURE dust
---
ALTER EXTENSION shelf DROP TYPE spot
---
DROP TYPE spot
---
ALTER EXTENSION shelf DROP COLLATION spines
---
DROP COLLATION spines
---
CREATE OR REPLACE FUNCTION early() RETURNS int RETURN 3
---
ALTER TABLE made RENAME TO built
---
GRANT INSERT ON titles TO PUBLIC
---
SELECT * FROM members
---
TABLE installed
---
TABLE initial
---
CREATE TABLE mine (n int, kind genre)
---
CREATE VIEW over_mine AS SELECT n FROM mine
---
ALTER EXTENSION shelf ADD VIEW over_mine
---
DROP TABLE mine
---
BEGIN
---
DROP TABLE mine CASCADE
---
SELECT * FROM members
---
ROLLBACK
---
DROP EXTENSION shelf
---
DROP EXTENSION shelf, citext CASCADE
---
SELECT 1 <<< 2
---
CREATE EXTENSION lending
---
CREATE EXTENSION lending SCHEMA attic
---
BEGIN ISOLATION LEVEL SERIALIZABLE
---
CREATE EXTENSION lending SCHEMA attic CASCADE
---
INSERT INTO desk.loan VALUES (0)
---
SELECT * FROM desk.loan, attic.total ORDER BY 2
---
COMMIT
---
TABLE installed
---
SELECT pg_describe_object(classid, objid, 0), pg_describe_object(refclassid, refobjid, 0) FROM pg_depend WHERE classid = 'pg_extension'::regclass ORDER BY 1, 2
---
ALTER EXTENSION lending SET SCHEMA public
---
DROP EXTENSION shelf
---
DROP SCHEMA attic CASCADE
---
DROP SCHEMA desk
---
DO $$ BEGIN CREATE EXTENSION shelf; DROP EXTENSION shelf; END $$
---
CREATE TABLE stamped ()
---
CREATE FUNCTION stamp() RETURNS int RETURN 2
---
CREATE VIEW stamps AS SELECT 2
---
CREATE COLLATION ink FROM "C"
---
CREATE SCHEMA pad
---
CREATE EXTENSION stamp
---
DROP TABLE stamped
---
CREATE EXTENSION stamp
---
DROP FUNCTION stamp
---
CREATE EXTENSION stamp
---
DROP VIEW stamps
---
CREATE EXTENSION stamp
---
DROP COLLATION ink
---
CREATE EXTENSION stamp
---
DROP SCHEMA pad
---
CREATE SCHEMA "it's"
---
CREATE EXTENSION stamp SCHEMA "it's"
---
CREATE ROLE "Ext clerk"
---
SET ROLE "Ext clerk"
---
CREATE EXTENSION stamp
---
CREATE EXTENSION citext
---
CREATE EXTENSION trail VERSION f
---
RESET ROLE
---
GRANT CREATE ON SCHEMA public TO "Ext clerk"
---
SET ROLE "Ext clerk"
---
CREATE EXTENSION trail VERSION f
---
ALTER EXTENSION trail UPDATE TO c
---
TABLE trail
---
ALTER EXTENSION trail ADD TABLE mine
---
RESET ROLE
---
DO $$ BEGIN EXECUTE format('GRANT CREATE ON DATABASE %I TO "Ext clerk"', current_database()); END $$
---
CREATE EXTENSION pg_stat_statements
---
DROP VIEW pg_stat_statements_info
---
ALTER EXTENSION pg_stat_statements DROP VIEW pg_stat_statements_info
---
DROP VIEW pg_stat_statements_info
---
SET ROLE "Ext clerk"
---
CREATE EXTENSION shelf
---
CREATE EXTENSION stamp
---
SELECT *, current_user FROM stamped
---
DELETE FROM stamped
---
ALTER EXTENSION stamp UPDATE TO '2'
---
ALTER EXTENSION stamp DROP TABLE stamped
---
ALTER EXTENSION pg_stat_statements UPDATE
---
DROP EXTENSION pg_stat_statements
---
DROP EXTENSION stamp
---
CREATE EXTENSION stamp
---
RESET ROLE
---
DROP OWNED BY "Ext clerk"
---
DROP ROLE "Ext clerk"
---
DROP EXTENSION pg_stat_statements
---
SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace UNION ALL SELECT proname FROM pg_proc WHERE pronamespace = 'public'::regnamespace ORDER BY 1
