CREATE FUNCTION list_dropped() RETURNS event_trigger LANGUAGE plpgsql AS $$ DECLARE d record; BEGIN
  FOR d IN SELECT * FROM pg_event_trigger_dropped_objects() WHERE object_identity !~ 'pg_toast|RI_Constraint'
    ORDER BY object_type, object_identity LOOP
    RAISE NOTICE '% %: % % in % (%.%) % %, original %, normal %, temporary %', d.object_type, d.object_identity, TG_TAG, d.object_name,
      d.schema_name, d.classid::regclass, d.objsubid, d.address_names, d.address_args, d.original, d.normal, d.is_temporary;
  END LOOP; END $$
---
CREATE EVENT TRIGGER listing ON sql_drop EXECUTE FUNCTION list_dropped()
---
CREATE SCHEMA "Old Town"
---
CREATE TABLE "Old Town".house (id serial PRIMARY KEY, floors int DEFAULT 1 CONSTRAINT low CHECK (floors < 9), age int)
---
CREATE TABLE door (house int CONSTRAINT of_house REFERENCES "Old Town".house, width int DEFAULT 2, twice int GENERATED ALWAYS AS (width * 2) STORED)
---
CREATE INDEX by_age ON "Old Town".house (age)
---
CREATE VIEW aged AS SELECT age FROM "Old Town".house
---
ALTER TABLE "Old Town".house DROP age
---
ALTER TABLE "Old Town".house DROP age CASCADE
---
ALTER TABLE "Old Town".house DROP CONSTRAINT low
---
ALTER TABLE "Old Town".house ALTER floors SET DEFAULT 2
---
ALTER TABLE "Old Town".house ALTER floors TYPE bigint
---
ALTER TABLE "Old Town".house ALTER floors DROP DEFAULT
---
ALTER TABLE "Old Town".house ALTER floors DROP DEFAULT
---
ALTER TABLE door ALTER twice DROP EXPRESSION
---
ALTER TABLE door DROP CONSTRAINT of_house
---
ALTER TABLE door ADD CONSTRAINT of_house FOREIGN KEY (house) REFERENCES "Old Town".house, ADD n int GENERATED ALWAYS AS IDENTITY
---
ALTER TABLE door ALTER n DROP IDENTITY
---
CREATE UNIQUE INDEX by_n ON door (n)
---
ALTER TABLE door ADD PRIMARY KEY USING INDEX by_n
---
ALTER TABLE door DROP CONSTRAINT by_n
---
CREATE INDEX narrow ON door (width)
---
CREATE INDEX wide ON door (twice)
---
CREATE INDEX numbered ON door (n)
---
ALTER TABLE door ALTER n TYPE bigint
---
DROP INDEX narrow, wide
---
DROP INDEX CONCURRENTLY numbered
---
DROP SCHEMA "Old Town" CASCADE
---
DROP TABLE IF EXISTS absent
---
CREATE FUNCTION unchanged() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'
---
CREATE TEMP TABLE tent (pegs int DEFAULT 4 UNIQUE)
---
CREATE TRIGGER pitched BEFORE INSERT ON tent FOR EACH ROW EXECUTE FUNCTION unchanged()
---
CREATE POLICY mine ON tent USING (true)
---
CREATE RULE stay AS ON DELETE TO tent DO INSTEAD NOTHING
---
DROP RULE stay ON tent
---
DROP POLICY mine ON tent
---
DROP TABLE tent
---
CREATE TABLE street (town int, number int CONSTRAINT counted CHECK (number > 0)) PARTITION BY LIST (town)
---
CREATE TABLE street_1 PARTITION OF street FOR VALUES IN (1)
---
CREATE TRIGGER paved BEFORE INSERT ON street FOR EACH ROW EXECUTE FUNCTION unchanged()
---
ALTER TABLE street DETACH PARTITION street_1
---
ALTER TABLE street ATTACH PARTITION street_1 FOR VALUES IN (1)
---
DROP FUNCTION unchanged CASCADE
---
ALTER TABLE street DROP CONSTRAINT counted
---
ALTER TABLE street DROP number
---
CREATE PUBLICATION news FOR TABLE door, street
---
ALTER PUBLICATION news SET TABLE door
---
ALTER PUBLICATION news DROP TABLE door
---
DROP PUBLICATION news
---
CREATE DOMAIN height AS int CONSTRAINT tall CHECK (VALUE > 1)
---
ALTER DOMAIN height DROP CONSTRAINT tall
---
CREATE TYPE corner AS (x height, y int)
---
ALTER TYPE corner DROP ATTRIBUTE y
---
CREATE FUNCTION above(height, height) RETURNS bool LANGUAGE sql AS 'SELECT true'
---
DROP DOMAIN height CASCADE
---
DROP TYPE corner
---
CREATE OPERATOR FAMILY related USING hash
---
ALTER OPERATOR FAMILY related USING hash ADD OPERATOR 1 = (int, int)
---
ALTER OPERATOR FAMILY related USING hash DROP OPERATOR 1 (int, int)
---
DROP OPERATOR FAMILY related USING hash
---
CREATE OPERATOR +++ (leftarg = int, rightarg = int, function = int4pl)
---
DROP OPERATOR +++ (int, int)
---
CREATE FUNCTION idle() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'
---
CREATE EVENT TRIGGER idling ON sql_drop EXECUTE FUNCTION idle()
---
DROP FUNCTION idle CASCADE
---
CREATE ROLE event_bob
---
CREATE SEQUENCE his
---
ALTER SEQUENCE his OWNER TO event_bob
---
CREATE POLICY for_him ON door TO event_bob USING (true)
---
DROP OWNED BY event_bob
---
DROP ROLE event_bob
---
CREATE FUNCTION protect() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
  IF EXISTS (SELECT FROM pg_event_trigger_dropped_objects() WHERE object_identity = 'public.door') THEN
    RAISE EXCEPTION 'the door is gone: %', to_regclass('door') IS NULL;
  END IF; END $$
---
CREATE EVENT TRIGGER a_guard ON sql_drop WHEN TAG IN ('DROP TABLE') EXECUTE FUNCTION protect()
---
DROP TABLE door
---
SELECT count(*) FROM door
---
CREATE EVENT TRIGGER misplaced ON ddl_command_end WHEN TAG IN ('COMMENT') EXECUTE FUNCTION protect()
---
COMMENT ON TABLE door IS 'oak'
---
DROP EVENT TRIGGER listing, a_guard, misplaced
