CREATE TABLE IF NOT EXISTS stamped (owner text, place text, by_superuser bool);
INSERT INTO stamped SELECT '@extowner@', '@extschema@', rolsuper FROM pg_roles WHERE rolname = current_user;
CREATE OR REPLACE FUNCTION stamp() RETURNS int RETURN 1;
CREATE OR REPLACE VIEW stamps AS SELECT 1;
CREATE COLLATION IF NOT EXISTS ink FROM "C";
CREATE SCHEMA IF NOT EXISTS pad;
GRANT SELECT ON stamped TO @extowner@;
