-- What the release was told, beside the statements of format 2. Each semicolon at the end of a line ends a statement.
CREATE EXTENSION vector;
CREATE TABLE place (id int PRIMARY KEY, at vector(2));
INSERT INTO place SELECT g, ARRAY[g % 10, g / 10]::vector FROM generate_series(0, 99) g;
CREATE INDEX place_near ON place USING hnsw (at vector_l2_ops);
CREATE TYPE pair AS (low int, high int);
CREATE TABLE pairs OF pair (PRIMARY KEY (low));
INSERT INTO pairs VALUES (1, 2), (3, 4);
CREATE TABLE heap (n int);
INSERT INTO heap SELECT generate_series(1, 5);
CREATE TABLE account (id int PRIMARY KEY, branch text, balance int) WITH (sharding = 'hash');
INSERT INTO account SELECT g, CASE WHEN g % 4 = 0 THEN 'north' ELSE 'south' END, 100 FROM generate_series(1, 40) g;
ANALYZE account;
CREATE TABLE outbox (id int PRIMARY KEY, note text, secret text) WITH (sharding = 'hash');
CREATE PUBLICATION sent FOR TABLE outbox (id, note) WHERE (id > 0);
CREATE SUBSCRIPTION received CONNECTION 'host=127.0.0.1 port=1 dbname=shop' PUBLICATION everything WITH (connect = false);
ALTER SYSTEM SET log_min_duration_statement = '9s';
SELECT pg_create_logical_replication_slot('follower', 'pgoutput');
