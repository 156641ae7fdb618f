CREATE DOMAIN number AS int
---
CREATE DOMAIN words AS text
---
CREATE TYPE mood AS ENUM ('sad')
---
CREATE TYPE pair AS (a int, b text)
---
CREATE TABLE page (id int COMPRESSION default, body text COMPRESSION pglz, tags mood[] COMPRESSION lz4, price numeric COMPRESSION LZ4, w words COMPRESSION lz4, p pair COMPRESSION pglz, plain text)
---
INSERT INTO page (id, body) VALUES (1, repeat('ab', 5000))
---
CREATE INDEX page_i ON page (body, (body || 'x')) INCLUDE (price)
---
SELECT attrelid::regclass::text, attname, attstorage, attcompression FROM pg_attribute WHERE attrelid::regclass::text ~ '^(page|page_i)$' AND attnum > 0 AND NOT attisdropped ORDER BY 1, attnum
---
CREATE TABLE bad (a int COMPRESSION pglz)
---
CREATE TABLE bad (a int COMPRESSION zstd)
---
CREATE TABLE bad (a serial COMPRESSION lz4)
---
CREATE TABLE bad (a number COMPRESSION lz4)
---
CREATE TABLE bad (a mood COMPRESSION lz4)
---
CREATE TABLE bad (a timestamp(3) COMPRESSION lz4)
---
CREATE TABLE bad (a text COMPRESSION zstd)
---
CREATE TABLE bad (a text COMPRESSION "LZ4")
---
ALTER TABLE page ALTER id SET COMPRESSION lz4
---
ALTER TABLE page ALTER body SET COMPRESSION zstd
---
ALTER TABLE page ALTER absent SET COMPRESSION lz4
---
ALTER TABLE page ALTER ctid SET COMPRESSION default
---
ALTER TABLE page ADD n uuid COMPRESSION lz4
---
ALTER INDEX page_i ALTER body SET COMPRESSION lz4
---
CREATE VIEW shown AS SELECT body FROM page
---
ALTER TABLE shown ALTER body SET COMPRESSION lz4
---
DROP VIEW shown
---
ALTER TABLE page ADD n number
---
ALTER TABLE page ALTER n SET STORAGE MAIN
---
SET default_toast_compression = zstd
---
SET default_toast_compression = lz4
---
SHOW default_toast_compression
---
ALTER TABLE page ALTER id SET COMPRESSION default, ALTER body SET COMPRESSION lz4, ALTER body SET STORAGE EXTERNAL, ALTER tags SET COMPRESSION DEFAULT, ALTER price SET STORAGE PLAIN, ADD extra jsonb COMPRESSION pglz DEFAULT '1', ADD usual text
---
BEGIN
---
ALTER TABLE page ALTER body SET COMPRESSION pglz
---
ROLLBACK
---
ALTER TABLE page RENAME extra TO more
---
SELECT attrelid::regclass::text, attname, attstorage, attcompression FROM pg_attribute WHERE attrelid::regclass::text ~ '^(page|page_i)$' AND attnum > 0 AND NOT attisdropped ORDER BY 1, attnum
---
SELECT id, md5(body), more FROM page
---
CREATE TABLE like_none (LIKE page)
---
CREATE TABLE like_compression (LIKE page INCLUDING COMPRESSION)
---
CREATE TABLE like_storage (LIKE page INCLUDING ALL EXCLUDING COMPRESSION EXCLUDING INDEXES)
---
CREATE TABLE like_query AS SELECT * FROM page
---
SELECT attrelid::regclass::text, attname, attstorage, attcompression FROM pg_attribute WHERE attrelid::regclass::text ~ '^(like_.*)$' AND attnum > 0 AND NOT attisdropped ORDER BY 1, attnum
---
DROP INDEX page_i
---
ALTER TABLE page ALTER body TYPE text, ALTER price TYPE int, DROP w, ADD w text, ADD PRIMARY KEY (id)
---
TRUNCATE page
---
SELECT attrelid::regclass::text, attname, attstorage, attcompression FROM pg_attribute WHERE attrelid::regclass::text ~ '^(page)$' AND attnum > 0 AND NOT attisdropped ORDER BY 1, attnum
---
CREATE MATERIALIZED VIEW kept AS SELECT 'a'::text AS a, 1 AS n
---
ALTER MATERIALIZED VIEW kept ALTER a SET COMPRESSION lz4, ALTER a SET STORAGE MAIN
---
ALTER MATERIALIZED VIEW kept ALTER n SET COMPRESSION lz4
---
REFRESH MATERIALIZED VIEW kept
---
SELECT attrelid::regclass::text, attname, attstorage, attcompression FROM pg_attribute WHERE attrelid::regclass::text ~ '^(kept)$' AND attnum > 0 AND NOT attisdropped ORDER BY 1, attnum
---
CREATE TABLE mother (a text COMPRESSION lz4, b text)
---
CREATE TABLE father (a text COMPRESSION pglz)
---
CREATE TABLE uncle (a text, b text COMPRESSION pglz)
---
CREATE TABLE child () INHERITS (mother, father)
---
CREATE TABLE child (a text COMPRESSION pglz) INHERITS (mother)
---
CREATE TABLE child (a text COMPRESSION default) INHERITS (mother)
---
CREATE TABLE child (LIKE father INCLUDING ALL) INHERITS (mother)
---
CREATE TABLE child () INHERITS (uncle, mother)
---
ALTER TABLE mother ALTER b SET STORAGE EXTERNAL
---
CREATE TABLE child_own (a text, b text COMPRESSION lz4) INHERITS (mother)
---
ALTER TABLE father ADD b text, INHERIT mother
---
ALTER TABLE mother ADD c text COMPRESSION lz4, ALTER a SET COMPRESSION default, ALTER a SET STORAGE MAIN
---
ALTER TABLE ONLY mother ALTER c SET STORAGE PLAIN
---
SELECT attrelid::regclass::text, attname, attstorage, attcompression FROM pg_attribute WHERE attrelid::regclass::text ~ '^(mother|father|child.*)$' AND attnum > 0 AND NOT attisdropped ORDER BY 1, attnum
---
CREATE TABLE log (n int, a text COMPRESSION lz4, b text) PARTITION BY LIST (n)
---
ALTER TABLE log ALTER b SET STORAGE MAIN
---
CREATE TABLE log_1 PARTITION OF log FOR VALUES IN (1) PARTITION BY LIST (b)
---
CREATE TABLE log_1_rest PARTITION OF log_1 DEFAULT
---
CREATE TABLE log_2 (b text COMPRESSION lz4, a text COMPRESSION pglz, n int)
---
ALTER TABLE log ATTACH PARTITION log_2 FOR VALUES IN (2)
---
ALTER TABLE log ALTER a SET COMPRESSION default, ALTER a SET STORAGE EXTERNAL, ADD c text COMPRESSION pglz
---
ALTER TABLE ONLY log ALTER c SET STORAGE MAIN
---
ALTER TABLE log_1 ALTER b SET COMPRESSION pglz
---
CREATE TABLE log_3 PARTITION OF log FOR VALUES IN (3)
---
SELECT attrelid::regclass::text, attname, attstorage, attcompression FROM pg_attribute WHERE attrelid::regclass::text ~ '^(log.*)$' AND attnum > 0 AND NOT attisdropped ORDER BY 1, attnum
---
CREATE TABLE typed OF pair
---
ALTER TABLE typed ALTER b SET COMPRESSION lz4
---
SELECT attrelid::regclass::text, attname, attstorage, attcompression FROM pg_attribute WHERE attrelid::regclass::text ~ '^(typed)$' AND attnum > 0 AND NOT attisdropped ORDER BY 1, attnum
