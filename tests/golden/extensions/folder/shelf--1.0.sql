\echo This line is for psql. \quit
CREATE TYPE genre AS ENUM ('novel', 'verse');
CREATE DOMAIN pages AS int CHECK (VALUE > 0);
CREATE TYPE spot AS (board int, kind genre);
CREATE TYPE years AS RANGE (subtype = int2);
CREATE TABLE book (id serial PRIMARY KEY, title text, kind genre, length pages, shipped bool DEFAULT false);
CREATE INDEX ON book (title);
INSERT INTO book VALUES (0, 'Guide', 'novel', 10, true);
SELECT pg_extension_config_dump('book', '');
SELECT pg_extension_config_dump('book_id_seq', '');
SELECT pg_extension_config_dump('book', 'WHERE NOT shipped');
CREATE TABLE made AS SELECT 'MODULE_PATHNAME @extschema@' AS words, current_setting('search_path') AS path;
CREATE VIEW titles AS SELECT title FROM book;
CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM titles;
CREATE FUNCTION early() RETURNS int LANGUAGE sql AS 'SELECT thicker(1, 2)';
CREATE FUNCTION thicker(int, int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT greatest($1, $2)';
CREATE AGGREGATE thickest(int) (sfunc = thicker, stype = int);
CREATE OPERATOR >>> (leftarg = int, rightarg = int, function = thicker);
CREATE OPERATOR <<< (leftarg = int, rightarg = int, function = int4smaller);
CREATE CAST (genre AS int) WITH INOUT;
CREATE PROCEDURE dust() LANGUAGE sql AS '';
CREATE COLLATION spines FROM "C";
CREATE TEXT SEARCH DICTIONARY words (template = simple);
CREATE TEXT SEARCH CONFIGURATION blurbs (copy = simple);
CREATE SCHEMA cellar;
GRANT SELECT ON titles TO PUBLIC;
GRANT SELECT (title) ON book TO pg_monitor;
REVOKE ALL ON PROCEDURE dust FROM PUBLIC;
DO $$ BEGIN
    RAISE NOTICE 'nobody hears this';
    CREATE TABLE undone ();
    RAISE division_by_zero;
EXCEPTION WHEN division_by_zero THEN
    EXECUTE 'CREATE SEQUENCE ticket';
END $$;
