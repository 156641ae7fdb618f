-- What the release was told before its full backups. One statement ends with each semicolon at the end of a line.
CREATE ROLE staff;
CREATE ROLE clerk LOGIN PASSWORD 'of data' IN ROLE staff;
CREATE ROLE keeper LOGIN CREATEDB PASSWORD 'of keys' CONNECTION LIMIT 5;
ALTER ROLE clerk SET statement_timeout = '7s';
CREATE SCHEMA shop;
GRANT USAGE ON SCHEMA shop TO staff;
ALTER DEFAULT PRIVILEGES IN SCHEMA shop GRANT SELECT ON TABLES TO staff;
CREATE EXTENSION pg_trgm;
CREATE EXTENSION citext;
CREATE EXTENSION hstore;
CREATE EXTENSION btree_gist;

-- Types
CREATE TYPE mood AS ENUM ('sad', 'calm', 'glad');
CREATE DOMAIN score AS int DEFAULT 4 CHECK (VALUE BETWEEN 0 AND 9);
CREATE DOMAIN even AS score NOT NULL CHECK (VALUE % 2 = 0);
CREATE DOMAIN code AS varchar(8) CHECK (VALUE ~ '^[A-Z]+\d*$');
CREATE TYPE spot AS (x int, label text, feeling mood);
CREATE TYPE hours AS RANGE (subtype = time);
CREATE COLLATION anycase (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE TABLE typed (
    id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, mark even, marks score[], tag code, place spot, places spot[],
    open hours, mail citext UNIQUE, extra hstore, host inet, bits varbit, price money, at point, span interval,
    exact numeric(12, 3), days datemultirange, twice int GENERATED ALWAYS AS (mark * 2) STORED);
INSERT INTO typed (mark, marks, tag, place, places, open, mail, extra, host, bits, price, at, span, exact, days) VALUES
    (2, '{1,NULL,9}', 'AB12', (1, 'door, left', 'glad'), ARRAY[(2, NULL, 'sad')::spot], '[09:00,17:00)', 'Ann@Example.org',
     'a=>1, b=>NULL', '10.1.2.3/24', B'10110', 12.5, '(1.5,-2)', '1 mon 2 days 00:00:03', -1234.5,
     '{[2024-01-01,2024-01-05),[2024-02-01,2024-02-03)}');
INSERT INTO typed DEFAULT VALUES;

-- Routines
CREATE FUNCTION refusal(statement text) RETURNS text LANGUAGE plpgsql AS $$
    BEGIN EXECUTE statement; RETURN 'none'; EXCEPTION WHEN OTHERS THEN RETURN SQLSTATE; END $$;
CREATE FUNCTION gross(net numeric, rate numeric DEFAULT 0.19) RETURNS numeric IMMUTABLE STRICT
    RETURN round(net * (1 + rate), 2);
CREATE FUNCTION initials(VARIADIC names text[]) RETURNS text LANGUAGE sql IMMUTABLE
    AS $$ SELECT string_agg(left(name, 1), '') FROM unnest(names) name $$;
CREATE FUNCTION steps(upto int) RETURNS TABLE (n int, square int) LANGUAGE plpgsql AS $$
    BEGIN FOR i IN 1..upto LOOP n := i; square := i * i; RETURN NEXT; END LOOP; END $$;
CREATE FUNCTION either(a anyelement, b anyelement) RETURNS anyelement LANGUAGE sql AS 'SELECT coalesce(a, b)';
CREATE FUNCTION times(a numeric, b numeric) RETURNS numeric LANGUAGE sql IMMUTABLE AS 'SELECT a * b';
CREATE AGGREGATE product(numeric) (sfunc = times, stype = numeric, initcond = '1');
CREATE OPERATOR ** (leftarg = numeric, rightarg = numeric, function = times);
CREATE FUNCTION spot_of(int) RETURNS spot LANGUAGE sql IMMUTABLE AS $$ SELECT $1, 'cast', 'calm'::mood $$;
CREATE CAST (int AS spot) WITH FUNCTION spot_of(int);
CREATE TABLE calls (n serial PRIMARY KEY, what text);
CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = public AS $$
    BEGIN INSERT INTO calls (what) VALUES (concat_ws(' ', TG_NAME, TG_WHEN, TG_OP, TG_TABLE_NAME, TG_ARGV[0])); RETURN NEW; END $$;
CREATE FUNCTION counted() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN INSERT INTO calls (what) SELECT TG_NAME || ' ' || count(*) FROM added; RETURN NULL; END $$;
CREATE PROCEDURE forget(INOUT gone bigint DEFAULT 0) LANGUAGE plpgsql AS $$
    BEGIN DELETE FROM calls; GET DIAGNOSTICS gone = ROW_COUNT; END $$;

-- Partitions, with keys and triggers
CREATE TABLE shop.customers (id int PRIMARY KEY, name text NOT NULL, owner name DEFAULT current_user, secret text);
CREATE TABLE shop.sales (
    id int, day date, region text, customer int REFERENCES shop.customers ON DELETE CASCADE,
    amount numeric(8, 2) CHECK (amount >= 0), PRIMARY KEY (id, day, region)) PARTITION BY RANGE (day);
CREATE TABLE shop.sales_2023 PARTITION OF shop.sales FOR VALUES FROM (MINVALUE) TO ('2024-01-01');
CREATE TABLE shop.sales_2024 PARTITION OF shop.sales FOR VALUES FROM ('2024-01-01') TO ('2025-01-01')
    PARTITION BY LIST (region);
CREATE TABLE shop.sales_north PARTITION OF shop.sales_2024 FOR VALUES IN ('north', 'arctic');
CREATE TABLE shop.sales_rest PARTITION OF shop.sales_2024 DEFAULT;
CREATE INDEX sales_by_customer ON shop.sales (customer);
CREATE TRIGGER each_sale AFTER INSERT OR DELETE ON shop.sales FOR EACH ROW EXECUTE FUNCTION noted('sale');
CREATE TRIGGER dearer BEFORE UPDATE OF amount ON shop.sales FOR EACH ROW WHEN (NEW.amount > OLD.amount)
    EXECUTE FUNCTION noted();
CREATE TRIGGER all_sales AFTER INSERT ON shop.sales REFERENCING NEW TABLE AS added EXECUTE FUNCTION counted();
CREATE TRIGGER only_north BEFORE INSERT ON shop.sales_north FOR EACH ROW EXECUTE FUNCTION noted();
CREATE TRIGGER resting AFTER INSERT ON shop.sales_rest FOR EACH ROW EXECUTE FUNCTION noted();
ALTER TABLE shop.sales_rest DISABLE TRIGGER resting;
CREATE TABLE shop.sales_2025 (
    amount numeric(8, 2) CONSTRAINT sales_amount_check CHECK (amount >= 0), gone int, customer int, region text NOT NULL,
    day date NOT NULL, id int NOT NULL);
ALTER TABLE shop.sales_2025 DROP COLUMN gone;
ALTER TABLE shop.sales ATTACH PARTITION shop.sales_2025 FOR VALUES FROM ('2025-01-01') TO ('2026-01-01');
INSERT INTO shop.customers SELECT g, 'customer ' || g, (ARRAY['clerk', 'keeper'])[1 + g % 2], 's' FROM generate_series(1, 6) g;
INSERT INTO shop.sales
    SELECT g, date '2023-06-01' + g * 45, (ARRAY['north', 'south'])[1 + g % 2], 1 + g % 6, g * 1.5 FROM generate_series(1, 18) g;
CREATE TABLE spread (key text PRIMARY KEY, n int) PARTITION BY HASH (key);
CREATE TABLE spread_0 PARTITION OF spread FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE spread_1 PARTITION OF spread FOR VALUES WITH (MODULUS 2, REMAINDER 1);
INSERT INTO spread SELECT 'key ' || g, g FROM generate_series(1, 8) g;

-- Inheritance
CREATE TABLE animal (id int, name text NOT NULL DEFAULT 'nameless', legs int CHECK (legs >= 0));
CREATE TABLE flyer (wings int DEFAULT 2);
CREATE TABLE bird (song text) INHERITS (animal, flyer);
CREATE TABLE parrot (words int, CHECK (legs = 2)) INHERITS (bird);
CREATE TRIGGER parrot_changes AFTER UPDATE ON parrot FOR EACH ROW EXECUTE FUNCTION noted();
INSERT INTO animal VALUES (1, 'cat', 4);
INSERT INTO bird (id, name, legs, song) VALUES (2, 'lark', 2, 'trill');
INSERT INTO parrot (id, legs, words) VALUES (3, 2, 40);

-- Views, rules and policies
CREATE VIEW shop.totals AS
    SELECT c.name, count(*) AS sales, gross(sum(s.amount)) AS gross, rank() OVER (ORDER BY sum(s.amount) DESC)
    FROM shop.customers c JOIN shop.sales s ON s.customer = c.id
    WHERE s.region IN ('north', 'south') AND s.amount BETWEEN 0 AND 1000 GROUP BY c.name;
CREATE VIEW shop.first_customers WITH (security_barrier) AS
    SELECT id, name FROM shop.customers WHERE id < 10 WITH CHECK OPTION;
CREATE VIEW chain AS
    WITH RECURSIVE up(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM up WHERE n < 3)
    SELECT n, CASE WHEN n = 2 THEN 'two' END AS word, (SELECT count(*) FROM ONLY animal) AS alone FROM up;
CREATE VIEW shouted AS SELECT id, upper(name) AS name FROM animal;
CREATE TRIGGER shouting INSTEAD OF INSERT ON shouted FOR EACH ROW EXECUTE FUNCTION noted();
CREATE MATERIALIZED VIEW shop.regions AS SELECT region, sum(amount) FROM shop.sales GROUP BY region;
CREATE UNIQUE INDEX ON shop.regions (region);
CREATE TABLE stock (item text PRIMARY KEY, amount int);
CREATE RULE logged AS ON UPDATE TO stock WHERE NEW.amount <> OLD.amount
    DO ALSO INSERT INTO calls (what) VALUES ('rule ' || OLD.item || ' ' || NEW.amount);
CREATE RULE kept AS ON DELETE TO stock WHERE OLD.amount > 0 DO INSTEAD NOTHING;
INSERT INTO stock VALUES ('nail', 7), ('screw', 0);
ALTER TABLE shop.customers ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON shop.customers TO staff USING (owner = current_user) WITH CHECK (owner = current_user AND id < 100);
CREATE POLICY not_four ON shop.customers AS RESTRICTIVE FOR SELECT USING (id <> 4);
GRANT INSERT (id, name), UPDATE (name) ON shop.customers TO clerk;

-- Indexes and constraints
CREATE TABLE docs (
    id int PRIMARY KEY, title text, nick text COLLATE anycase UNIQUE, tags text[], doc jsonb, during daterange, room int,
    rate double precision, words tsvector GENERATED ALWAYS AS (to_tsvector('english', title)) STORED,
    EXCLUDE USING gist (room WITH =, during WITH &&));
CREATE UNIQUE INDEX docs_title ON docs (lower(title));
CREATE INDEX docs_kind ON docs ((doc ->> 'kind'), rate DESC NULLS LAST) INCLUDE (room);
CREATE INDEX docs_late ON docs (room) WHERE id > 20;
CREATE INDEX docs_digits ON docs (regexp_replace(title, '\D', '', 'g'));
CREATE INDEX docs_tags ON docs USING gin (tags);
CREATE INDEX docs_doc ON docs USING gin (doc);
CREATE INDEX docs_words ON docs USING gin (words);
CREATE INDEX docs_trigrams ON docs USING gin (title gin_trgm_ops);
INSERT INTO docs
    SELECT g, (ARRAY['Running Rivers ', 'Größere Häuser ', 'Quiet Gardens '])[1 + g % 3] || g, 'Nick' || g,
        ARRAY['t' || g % 4, 'u' || g % 5], jsonb_build_object('kind', 'k' || g % 7, 'n', g),
        daterange(date '2024-01-01' + g, date '2024-01-02' + g), g % 4, nullif(g % 6, 0) / 4.0
    FROM generate_series(1, 30) g;
CREATE TABLE seats (
    id int PRIMARY KEY, place int UNIQUE DEFERRABLE, beside int REFERENCES seats ON DELETE SET NULL DEFERRABLE INITIALLY DEFERRED);
INSERT INTO seats VALUES (1, 1, 2), (2, 2, 1), (3, 3, NULL);
COMMENT ON TABLE docs IS 'What people wrote';
COMMENT ON COLUMN docs.title IS 'Its first line';

-- A value of many pieces, a large object, and a table for the loads
CREATE TABLE large (id int PRIMARY KEY, body text) WITH (sharding = 'hash');
INSERT INTO large VALUES (1, repeat('large ', 500000)), (2, 'small');
SELECT lo_from_bytea(4711, convert_to(repeat('object ', 1000), 'UTF8'));
CREATE TABLE loaded (id int PRIMARY KEY, kind int, body text);
CREATE INDEX loaded_kind ON loaded (kind);
