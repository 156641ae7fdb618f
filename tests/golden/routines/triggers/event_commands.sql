CREATE FUNCTION list_commands() RETURNS event_trigger LANGUAGE plpgsql AS $$ DECLARE c record; BEGIN
  FOR c IN SELECT * FROM pg_event_trigger_ddl_commands() LOOP
    RAISE NOTICE '%: % % in % (%.%)', c.command_tag, c.object_type, c.object_identity, c.schema_name, c.classid::regclass, c.objsubid;
  END LOOP; END $$
---
CREATE EVENT TRIGGER listing ON ddl_command_end EXECUTE FUNCTION list_commands()
---
CREATE SCHEMA shop CREATE VIEW cheap AS SELECT id FROM item CREATE INDEX ON item (price) GRANT SELECT ON item TO PUBLIC
  CREATE TABLE item (id serial PRIMARY KEY, code text UNIQUE, price numeric CHECK (price > 0)) CREATE SEQUENCE tickets
---
CREATE SCHEMA IF NOT EXISTS shop
---
SET search_path = shop, public
---
CREATE TABLE IF NOT EXISTS item ()
---
CREATE TABLE sale (id int GENERATED ALWAYS AS IDENTITY, item int REFERENCES item, note text)
---
CREATE TEMP TABLE basket (id int PRIMARY KEY)
---
CREATE TABLE log (day int PRIMARY KEY, item int REFERENCES item, note text) PARTITION BY LIST (day)
---
CREATE TABLE log_1 PARTITION OF log FOR VALUES IN (1)
---
CREATE INDEX by_note ON log (note)
---
CREATE INDEX IF NOT EXISTS by_note ON log (note)
---
CREATE INDEX CONCURRENTLY by_item ON sale (item)
---
ALTER TABLE log ADD extra int, ADD UNIQUE (day, note)
---
ALTER TABLE log DETACH PARTITION log_1
---
ALTER TABLE log ATTACH PARTITION log_1 FOR VALUES IN (2)
---
ALTER TABLE sale ADD line serial
---
ALTER TABLE sale ALTER id TYPE bigint
---
ALTER TABLE sale ALTER id SET INCREMENT BY 2
---
ALTER TABLE IF EXISTS absent ADD n int
---
ALTER TABLE sale OWNER TO CURRENT_USER
---
ALTER TABLE sale RENAME note TO remark
---
ALTER TABLE item RENAME CONSTRAINT item_price_check TO positive
---
ALTER TABLE sale RENAME TO sold
---
ALTER TABLE sold SET SCHEMA public
---
ALTER INDEX by_item RENAME TO of_item
---
ALTER INDEX of_item SET (fillfactor = 50)
---
ALTER SEQUENCE tickets RESTART
---
ALTER VIEW cheap RENAME id TO item
---
CREATE TABLE twin AS TABLE item
---
SELECT * INTO triplet FROM item
---
CREATE MATERIALIZED VIEW prices AS SELECT price FROM item
---
REFRESH MATERIALIZED VIEW prices
---
COMMENT ON COLUMN item.code IS 'short'
---
COMMENT ON CONSTRAINT positive ON item IS NULL
---
COMMENT ON SCHEMA shop IS 'for sale'
---
CREATE TYPE size AS ENUM ('s', 'm')
---
ALTER TYPE size ADD VALUE 'l'
---
ALTER TYPE size RENAME VALUE 'l' TO 'xl'
---
ALTER TYPE size RENAME TO fit
---
CREATE TYPE span AS RANGE (subtype = int)
---
CREATE TYPE pair AS (a int, b int)
---
ALTER TYPE pair ADD ATTRIBUTE c int
---
ALTER TYPE pair RENAME ATTRIBUTE c TO d
---
CREATE DOMAIN amount AS int CONSTRAINT some_left CHECK (VALUE > 0)
---
ALTER DOMAIN amount SET DEFAULT 1
---
ALTER DOMAIN amount RENAME CONSTRAINT some_left TO above_zero
---
CREATE FUNCTION fits(fit, int) RETURNS bool LANGUAGE sql RETURN true
---
CREATE OR REPLACE FUNCTION fits(fit, int) RETURNS bool LANGUAGE sql RETURN false
---
ALTER FUNCTION fits STABLE
---
ALTER FUNCTION fits(fit, int) RENAME TO suits
---
CREATE PROCEDURE restock() LANGUAGE sql AS ''
---
ALTER ROUTINE restock SET SCHEMA public
---
CREATE AGGREGATE total(int) (sfunc = int4pl, stype = int)
---
CREATE OPERATOR ~~~ (leftarg = fit, rightarg = int, function = suits)
---
CREATE OPERATOR +++ (leftarg = int, rightarg = int, function = int4pl)
---
CREATE CAST (text AS fit) WITH INOUT
---
CREATE FUNCTION unchanged() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'
---
CREATE TRIGGER watch BEFORE INSERT ON log FOR EACH ROW EXECUTE FUNCTION unchanged()
---
CREATE OR REPLACE TRIGGER watch BEFORE UPDATE ON log FOR EACH ROW EXECUTE FUNCTION unchanged()
---
ALTER TRIGGER watch ON log RENAME TO observe
---
CREATE RULE keep AS ON DELETE TO item DO INSTEAD NOTHING
---
CREATE POLICY mine ON item USING (true)
---
ALTER POLICY mine ON item USING (false)
---
ALTER POLICY mine ON item RENAME TO ours
---
CREATE COLLATION bytewise (locale = 'C')
---
ALTER COLLATION bytewise RENAME TO binary_order
---
CREATE STATISTICS together ON code, price FROM item
---
CREATE TEXT SEARCH DICTIONARY words (template = simple)
---
ALTER TEXT SEARCH DICTIONARY words (accept = false)
---
CREATE TEXT SEARCH CONFIGURATION finder (parser = default)
---
ALTER TEXT SEARCH CONFIGURATION finder ADD MAPPING FOR asciiword WITH words
---
CREATE OPERATOR CLASS hashed FOR TYPE int USING hash AS OPERATOR 1 =
---
CREATE OPERATOR FAMILY related USING hash
---
ALTER OPERATOR FAMILY related USING hash ADD OPERATOR 1 = (int, int)
---
CREATE PUBLICATION news FOR TABLE item
---
ALTER PUBLICATION news ADD TABLE twin
---
ALTER PUBLICATION news SET TABLE item, twin, triplet
---
ALTER PUBLICATION news SET (publish = 'insert')
---
ALTER PUBLICATION news DROP TABLE twin
---
ALTER PUBLICATION news RENAME TO gazette
---
GRANT USAGE ON SEQUENCE tickets TO PUBLIC
---
REVOKE ALL ON ALL FUNCTIONS IN SCHEMA shop FROM PUBLIC
---
ALTER DEFAULT PRIVILEGES IN SCHEMA shop GRANT SELECT ON TABLES TO PUBLIC
---
SELECT lo_create(77)
---
COMMENT ON LARGE OBJECT 77 IS 'big'
---
ALTER SCHEMA shop RENAME TO store
---
DROP TABLE store.twin
---
CREATE OR REPLACE FUNCTION public.list_commands() RETURNS event_trigger LANGUAGE plpgsql AS $$ DECLARE c record; BEGIN
  FOR c IN SELECT * FROM pg_event_trigger_ddl_commands() LOOP
    RAISE NOTICE '% of %, in an extension: %', c.command_tag, c.object_identity, c.in_extension;
    IF c.command_tag = 'CREATE TABLE' THEN
      EXECUTE format('ALTER TABLE %s ENABLE ROW LEVEL SECURITY', c.object_identity);
      RAISE NOTICE 'still %', (SELECT string_agg(command_tag, ', ') FROM pg_event_trigger_ddl_commands());
    END IF;
  END LOOP; END $$
---
CREATE TABLE guarded (id int PRIMARY KEY)
---
SELECT relrowsecurity FROM pg_class WHERE relname = 'guarded'
---
DROP EVENT TRIGGER listing
