"""Definitions of many kinds, which this release and the previous one have to store alike."""

DEFINITIONS = """
CREATE ROLE member
CREATE ROLE team
GRANT team TO member WITH ADMIN OPTION GRANTED BY shardforge
GRANT pg_monitor TO member
ALTER ROLE member NOINHERIT
ALTER ROLE member SET transaction_timeout = '1h'
CREATE DATABASE plain
CREATE DATABASE bytes LOCALE 'C.UTF-8' TEMPLATE template0
CREATE EXTENSION vector
ALTER EXTENSION vector UPDATE
CREATE COLLATION german (locale = 'de_DE.utf8')
CREATE COLLATION copied FROM "en_US"
CREATE COLLATION swedish (provider = icu, locale = 'sv')
CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level2', deterministic = false)
CREATE TABLE t (id serial PRIMARY KEY, n int CONSTRAINT given NOT NULL, v vector(2), b bit(8), s text, j jsonb)
INSERT INTO t VALUES (1, 1, '[1,2]', '00001111', 'a', '{}')
CREATE INDEX ON t USING hnsw (v vector_l2_ops)
ALTER TABLE t ALTER s SET NOT NULL, ADD CHECK (vector_dims(v) = 2)
GRANT ALL ON t TO member WITH GRANT OPTION
REVOKE ALL ON t FROM member
GRANT ALL ON t TO team
ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO team
CREATE TABLE child () INHERITS (t)
CREATE TABLE words (w text COLLATE "en_US" PRIMARY KEY CHECK (w < 'zz'), g text COLLATE german, s text COLLATE swedish)
CREATE INDEX ON words (g, s DESC)
CREATE INDEX ON words (upper(s))
CREATE INDEX ON t (s COLLATE "de-x-icu")
REINDEX TABLE words
CREATE TABLE alike (LIKE words INCLUDING ALL)
ALTER TABLE alike ALTER g TYPE varchar(20) COLLATE "fr-x-icu"
CREATE TABLE mail (address text COLLATE loose UNIQUE)
CREATE TABLE listed (id int GENERATED ALWAYS AS IDENTITY, w text COLLATE german UNIQUE) PARTITION BY LIST (w)
CREATE TABLE listed_a PARTITION OF listed FOR VALUES IN ('a', 'B')
CREATE TABLE listed_rest PARTITION OF listed DEFAULT
CREATE TABLE ranged (w text PRIMARY KEY) PARTITION BY RANGE (w)
CREATE TABLE ranged_low PARTITION OF ranged FOR VALUES FROM (MINVALUE) TO ('a')
CREATE TABLE ranged_high PARTITION OF ranged DEFAULT
CREATE TABLE booked (during int4range, EXCLUDE USING gist (during WITH &&))
CREATE FUNCTION uuidv4() RETURNS text LANGUAGE sql RETURN 'own'
CREATE TABLE namesakes (a text DEFAULT uuidv4(), b json DEFAULT json_object('{a,1}'), c text DEFAULT 'it''s AT LOCAL')
ALTER TABLE namesakes ADD "IS JSON" text CHECK ("IS JSON" <> 'JSON_VALUE(' AND substr(a, 1, 2) <> reverse(c))
CREATE VIEW sorted AS SELECT s FROM words ORDER BY s
""".strip().splitlines()

VARIANTS = [
    "ALTER TABLE t ADD twice int GENERATED ALWAYS AS (2 * n) VIRTUAL",
    "ALTER TABLE t ADD CONSTRAINT filled NOT NULL j NOT VALID",
    "ALTER TABLE t ADD CHECK (n < 0) NOT ENFORCED",
    "CREATE TABLE u (n int REFERENCES t NOT ENFORCED)",
    "CREATE TABLE u (n int, EXCLUDE (n WITH =)) PARTITION BY LIST (n)",
    'CREATE TABLE u (w text COLLATE "en_US") PARTITION BY RANGE (w)',
    "CREATE TABLE u (w text COLLATE swedish, low bool GENERATED ALWAYS AS (w < 'm') STORED)",
    "CREATE INDEX ON t (n) WHERE s < 'm' COLLATE swedish",
    "CREATE TABLE u (w text COLLATE unicode)",
    "CREATE INDEX ON t (s COLLATE pg_c_utf8)",
    "ALTER TABLE t ADD CHECK (s < 'x' COLLATE unicode)",
    "CREATE COLLATION u (provider = builtin, locale = 'C')",
    "CREATE COLLATION u (locale = 'en_US.UTF8')",
    "CREATE TABLE u AS SELECT ARRAY[v::halfvec] FROM t",
    "ALTER TABLE t ADD h halfvec; ALTER TABLE t DROP h",
    "CREATE VIEW u AS SELECT v::halfvec FROM t",
    "CREATE DOMAIN u AS halfvec",
    "CREATE TYPE u AS (h halfvec)",
    "CREATE INDEX ON t ((v::halfvec))",
    "ALTER TABLE t ADD CHECK (v::halfvec IS NOT NULL)",
    "CREATE FUNCTION u(halfvec) RETURNS int LANGUAGE sql RETURN 1",
    "CREATE INDEX ON t USING hnsw (b bit_hamming_ops)",
    "CREATE INDEX ON t (l2_normalize(v))",
    "ALTER EXTENSION vector UPDATE TO '0.8.1'",
    "CREATE TABLE u (id uuid DEFAULT uuidv7())",
    "CREATE OPERATOR !! (rightarg = float8, function = erf)",
    "CREATE DOMAIN u AS text CHECK (value IS NOT JSON)",
    "CREATE INDEX ON t (JSON_VALUE(j, '$.a'))",
    "CREATE TABLE u (at timestamp DEFAULT (now() AT LOCAL))",
    "CREATE TABLE u (who text DEFAULT SYSTEM_USER)",
    "GRANT team TO member WITH SET FALSE",
    "GRANT MAINTAIN ON t TO member",
    "ALTER DEFAULT PRIVILEGES GRANT MAINTAIN ON TABLES TO member",
    "GRANT pg_maintain TO member",
    "GRANT SELECT (n) ON t TO pg_create_subscription",
    "ALTER DATABASE plain SET shardforge.postgresql_version = 18",
]
"""Each follows `DEFINITIONS` alone."""
