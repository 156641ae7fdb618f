-- Release 0.5.0 binds definitions again by name. These have changed their meaning there, or bind no more.
CREATE EXTENSION citext;
CREATE FUNCTION kind(bigint) RETURNS text RETURN 'bigint';
CREATE VIEW overloaded AS SELECT kind(1);
CREATE FUNCTION kind(int) RETURNS text RETURN 'int';
CREATE SEQUENCE early;
CREATE VIEW unbound AS SELECT nextval('early');
ALTER SEQUENCE early RENAME TO late;
CREATE TYPE shade AS ENUM ('light', 'dark');
CREATE TABLE lamp (shade shade, maker citext);
INSERT INTO lamp VALUES ('light', 'Ann'), ('dark', 'Bo');
CREATE POLICY unbound ON lamp USING (shade = 'light');
ALTER TYPE shade RENAME VALUE 'light' TO 'bright';
CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$;
CREATE TRIGGER unbound BEFORE UPDATE ON lamp FOR EACH ROW WHEN (old.maker <> new.maker) EXECUTE FUNCTION skip();
