-- Definitions that name functions, operators, types, labels, columns, parameters, collations and relations.
CREATE EXTENSION citext;
CREATE EXTENSION hstore;
CREATE EXTENSION pg_trgm;
CREATE EXTENSION btree_gist;
CREATE EXTENSION ltree;
CREATE EXTENSION cube;
CREATE ROLE clerk;
CREATE SCHEMA inn;
CREATE SCHEMA "Other Inn";
SET search_path = inn, public;
CREATE TYPE stage AS ENUM ('asked', 'booked', 'paid', 'secret');
CREATE TYPE price AS (amount numeric, currency text);
CREATE DOMAIN nights AS int CHECK (VALUE > 0);
CREATE DOMAIN german AS text COLLATE "de-x-icu";
CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE SEQUENCE ticket START 100;
CREATE SEQUENCE "Other Inn".ticket START 900000;
CREATE TABLE guest (id int PRIMARY KEY, spare int, name german, mail citext UNIQUE, wishes hstore, region ltree);
CREATE TABLE stay (
    id int PRIMARY KEY, guest int REFERENCES guest ON DELETE CASCADE, room int, during daterange, stage stage,
    cost price, length nights, booked timestamptz, EXCLUDE USING gist (room WITH =, during WITH &&));
CREATE TABLE sight (id int PRIMARY KEY, spot point, area box, size cube, words tsvector, open int4range, net inet);
CREATE TABLE audit (what text DEFAULT 'something', id int DEFAULT 0);
CREATE TABLE bill (year int, id int, total int, PRIMARY KEY (year, id)) PARTITION BY RANGE (year);
CREATE TABLE bill_old PARTITION OF bill FOR VALUES FROM (2000) TO (2025);
CREATE TABLE bill_new PARTITION OF bill DEFAULT;
CREATE TABLE diary (step int PRIMARY KEY, note text);
CREATE TABLE bulky (id int PRIMARY KEY, body text);
CREATE TABLE spread (id int PRIMARY KEY, open int4range) WITH (sharding = 'hash');
CREATE INDEX spread_open ON spread USING gist (open);
INSERT INTO spread SELECT g, int4range(g, g + 9) FROM generate_series(1, 100) g;
INSERT INTO guest SELECT g, g, (ARRAY['Zoe', 'Ärmel', 'adam'])[g % 3 + 1] || g, 'Guest' || g || '@Example.org',
    hstore('floor', (g % 4)::text), ('eu.r' || g % 5)::ltree FROM generate_series(1, 30) g;
INSERT INTO stay SELECT g, g % 30 + 1, g % 6, daterange(date '2024-01-01' + g, date '2024-01-04' + g),
    (enum_range(NULL::stage))[g % 4 + 1], ROW(g * 1.5, 'EUR')::price, g % 3 + 1,
    timestamptz '2023-12-01 00:00+00' + g * interval '7 hours' FROM generate_series(1, 60) g;
INSERT INTO sight SELECT g, point(g % 10, g / 10), box(point(g, g), point(g + 3, g + 2)), cube(ARRAY[g, g % 7]),
    to_tsvector('english', 'towers w' || g % 9), int4range(g, g + 5), ('10.0.' || g % 4 || '.' || g)::inet
    FROM generate_series(1, 100) g;
INSERT INTO bill SELECT 2022 + g % 5, g, g * 10 FROM generate_series(1, 20) g;
CREATE INDEX guest_name ON guest USING gist (name gist_trgm_ops);
CREATE INDEX guest_wishes ON guest USING gist (wishes);
CREATE INDEX guest_region ON guest USING gist (region);
CREATE INDEX stay_paid ON stay USING gist (during) WHERE stage = 'paid';
CREATE INDEX sight_spot ON sight USING gist (spot);
CREATE INDEX sight_area ON sight USING gist (area) INCLUDE (id);
CREATE INDEX sight_size ON sight USING gist (size);
CREATE INDEX sight_words ON sight USING gist (words);
CREATE INDEX sight_open ON sight USING gist (open);
CREATE INDEX sight_net ON sight USING gist (net inet_ops);
-- SQL-standard bodies.
CREATE FUNCTION is_open(room bigint) RETURNS bool IMMUTABLE RETURN room < 4;
CREATE FUNCTION "Other Inn".is_open(room bigint) RETURNS bool IMMUTABLE RETURN false;
CREATE FUNCTION taxed(cost price, rate numeric DEFAULT 0.2) RETURNS numeric IMMUTABLE RETURN (cost).amount * (1 + rate);
CREATE FUNCTION is_near(int, int) RETURNS bool IMMUTABLE RETURN abs($1 - $2) < 2;
CREATE OPERATOR <~> (FUNCTION = is_near, LEFTARG = int, RIGHTARG = int);
COMMENT ON OPERATOR <~> (int, int) IS 'next door';
CREATE AGGREGATE product(numeric) (SFUNC = numeric_mul, STYPE = numeric, INITCOND = '1');
CREATE FUNCTION next_ticket() RETURNS bigint RETURN nextval('ticket');
CREATE FUNCTION guest_of(address citext) RETURNS int STABLE RETURN (SELECT id FROM guest WHERE mail = address);
CREATE FUNCTION stays_of(who int) RETURNS TABLE (id int, due numeric) STABLE BEGIN ATOMIC
    SELECT s.id, taxed(rate => 0.1, cost => s.cost) FROM stay s WHERE guest = stays_of.who AND stage <> 'secret'; END;
CREATE PROCEDURE cancel(guest_id int) BEGIN ATOMIC
    INSERT INTO audit VALUES ('cancelled', guest_id); DELETE FROM stay WHERE guest = guest_id; END;
CREATE FUNCTION charge(number int, more int) RETURNS int BEGIN ATOMIC INSERT INTO bill VALUES (2023, number, more)
    ON CONFLICT (year, id) DO UPDATE SET total = bill.total + excluded.total RETURNING total; END;
-- Views.
CREATE VIEW paid AS SELECT * FROM stay WHERE stage = 'paid' WITH CHECK OPTION;
CREATE VIEW visit (who, rooms, due) WITH (security_barrier) AS
    SELECT g.name, array_agg(p.room ORDER BY p.id), sum(taxed(p.cost)) FROM guest g JOIN paid p ON p.guest = g.id GROUP BY g.id;
CREATE VIEW daily AS SELECT (booked AT TIME ZONE 'UTC')::date AS day, count(*), product(length) FROM stay
    WHERE booked < '2023-12-04 00:00+00' GROUP BY day;
CREATE VIEW packed AS SELECT json_agg(item ORDER BY id) AS items FROM bill item WHERE id < 3;
CREATE VIEW named AS SELECT count(*) FILTER (WHERE tableoid = 'bill_old'::regclass) AS old, 'stage'::regtype::text AS type,
    'is_near(int, int)'::regprocedure::text AS routine, '{asked,paid}'::stage[] AS stages FROM bill;
CREATE VIEW matched AS SELECT id, wishes -> 'floor' AS floor, rank() OVER (ORDER BY name) FROM guest
    WHERE mail = 'GUEST7@example.ORG' OR name COLLATE caseless = 'ZOE3' OR id <~> 20;
CREATE RECURSIVE VIEW countdown (n) AS SELECT 3 UNION ALL SELECT n - 1 FROM countdown WHERE n > 1;
CREATE VIEW "Other Inn"."Joined Up" WITH (security_invoker) AS
    SELECT id, total, d.due FROM stay JOIN bill USING (id), LATERAL stays_of(guest) d (stay, due) WHERE d.stay = id;
CREATE MATERIALIZED VIEW takings AS SELECT stage, sum(taxed(cost)) AS due FROM stay WHERE is_open(room) GROUP BY stage;
CREATE UNIQUE INDEX ON takings (stage);
CREATE MATERIALIZED VIEW unfilled AS SELECT count(*) FROM paid WITH NO DATA;
-- Policies.
GRANT USAGE ON SCHEMA inn, "Other Inn" TO clerk;
GRANT ALL ON ALL TABLES IN SCHEMA inn, "Other Inn" TO clerk;
ALTER TABLE stay ENABLE ROW LEVEL SECURITY;
CREATE POLICY open_rooms ON stay TO clerk USING (is_open(room) AND stage <> 'secret') WITH CHECK (length < 10);
CREATE POLICY known_guests ON stay AS RESTRICTIVE FOR SELECT
    USING (EXISTS (SELECT FROM guest g WHERE g.id = stay.guest AND g.mail <> 'GUEST2@EXAMPLE.ORG'));
-- Rules.
CREATE RULE moved AS ON UPDATE TO sight WHERE NOT lower(old.open) <~> lower(new.open)
    DO ALSO INSERT INTO audit VALUES ('moved ' || 'paid'::stage, new.id);
CREATE RULE gone AS ON DELETE TO sight DO ALSO INSERT INTO audit DEFAULT VALUES;
CREATE RULE counted AS ON INSERT TO countdown
    DO INSTEAD (INSERT INTO audit VALUES ('counted', new.n); UPDATE bill SET total = 0 WHERE id = new.n);
-- Triggers.
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
    $$ BEGIN INSERT INTO inn.audit VALUES (TG_NAME, new.id); RETURN new; END $$;
CREATE TRIGGER settled AFTER UPDATE OF stage ON stay FOR EACH ROW
    WHEN (old.stage <> 'paid' AND new.stage = 'paid' AND is_open(new.room)) EXECUTE FUNCTION note();
CREATE TRIGGER whole_row BEFORE UPDATE ON stay FOR EACH ROW
    WHEN (old.* IS DISTINCT FROM new.* AND is_open(new.room) AND new.booked > '2023-12-01 10:00') EXECUTE FUNCTION note();
CREATE TRIGGER any_change AFTER UPDATE ON guest FOR EACH ROW WHEN (old IS DISTINCT FROM new) EXECUTE FUNCTION note();
CREATE CONSTRAINT TRIGGER large_bill AFTER INSERT ON bill DEFERRABLE FOR EACH ROW WHEN (new.total > 1000) EXECUTE FUNCTION note();
-- Definitions that release 0.4.0 could not store.
CREATE TABLE tag (
    name text COLLATE caseless PRIMARY KEY, path jsonpath, body xml CHECK (xpath_exists('/a', body)), CHECK (tag IS NOT NULL));
INSERT INTO tag VALUES ('Quiet', '$.a[*]', '<a/>');
CREATE DATABASE orphaned CONNECTION LIMIT 20;
CREATE DATABASE drifted;
