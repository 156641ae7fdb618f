CREATE TABLE tariff_rate (zone citext PRIMARY KEY, cents int NOT NULL, is_built_in bool NOT NULL DEFAULT false);
INSERT INTO tariff_rate VALUES ('Home', 400, true), ('Abroad', 1100, true);
SELECT pg_catalog.pg_extension_config_dump('tariff_rate', 'WHERE NOT is_built_in');
GRANT SELECT ON tariff_rate TO PUBLIC;
CREATE DOMAIN grams AS int CHECK (VALUE > 0);
