CREATE FUNCTION warn() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
  RAISE NOTICE '% rewrites % for reason %', TG_TAG, pg_event_trigger_table_rewrite_oid()::regclass, pg_event_trigger_table_rewrite_reason(); END $$
---
CREATE EVENT TRIGGER warning ON table_rewrite EXECUTE FUNCTION warn()
---
CREATE DOMAIN loose AS int
---
CREATE DOMAIN checked AS int CHECK (VALUE > 0)
---
CREATE DOMAIN drawn AS float DEFAULT random()
---
CREATE TABLE t (id int, n int, name varchar(5), price numeric(5, 2), at timestamp(2), code char(2), bits varbit(2), host cidr, pause interval(1))
---
INSERT INTO t (id, n) VALUES (1, 1)
---
ALTER TABLE t ADD PRIMARY KEY (id)
---
ALTER TABLE t ADD a int DEFAULT 1, ADD b timestamptz DEFAULT now(), ADD c loose
---
ALTER TABLE t ADD d float DEFAULT random()
---
ALTER TABLE t ADD IF NOT EXISTS d float DEFAULT random()
---
ALTER TABLE t DROP d, ADD d serial
---
ALTER TABLE t ADD e int GENERATED ALWAYS AS IDENTITY
---
ALTER TABLE t ADD f int GENERATED ALWAYS AS (id + 1) STORED
---
ALTER TABLE t ADD g checked
---
ALTER TABLE t ADD h drawn
---
ALTER TABLE t ALTER n TYPE int
---
ALTER TABLE t ALTER n TYPE loose
---
ALTER TABLE t ALTER n TYPE checked
---
ALTER TABLE t ALTER n TYPE int USING n
---
ALTER TABLE t ALTER n TYPE int USING n + 1
---
ALTER TABLE t ALTER n TYPE bigint, ALTER a TYPE bigint, ADD i uuid DEFAULT gen_random_uuid()
---
ALTER TABLE t ALTER name TYPE varchar(9) USING name::varchar(9)
---
ALTER TABLE t ALTER name TYPE varchar(7)
---
ALTER TABLE t ALTER name TYPE text COLLATE "POSIX"
---
ALTER TABLE t ALTER name TYPE varchar(99)
---
ALTER TABLE t ALTER price TYPE numeric(8, 2)
---
ALTER TABLE t ALTER price TYPE numeric(9, 3)
---
ALTER TABLE t ALTER price TYPE numeric
---
ALTER TABLE t ALTER at TYPE timestamp(4), ALTER bits TYPE varbit(4), ALTER host TYPE inet, ALTER pause TYPE interval(3)
---
ALTER TABLE t ALTER code TYPE char(3)
---
SET TIME ZONE 0
---
ALTER TABLE t ALTER at TYPE timestamptz
---
SET TIME ZONE 'Asia/Tokyo'
---
ALTER TABLE t ALTER at TYPE timestamp
---
ALTER TABLE t ALTER absent TYPE int
---
ALTER TABLE t SET LOGGED
---
ALTER TABLE t SET UNLOGGED
---
CREATE TABLE whole (k int, n int) PARTITION BY LIST (k)
---
CREATE TABLE part_1 PARTITION OF whole FOR VALUES IN (1)
---
CREATE TABLE part_2 PARTITION OF whole FOR VALUES IN (2)
---
ALTER TABLE whole ALTER n TYPE bigint
---
ALTER TABLE whole ADD s serial
---
CREATE TABLE parent (n int)
---
CREATE TABLE child () INHERITS (parent)
---
ALTER TABLE parent ADD r float DEFAULT random(), ALTER n TYPE text
---
ALTER TABLE parent SET UNLOGGED
---
CREATE TYPE shape AS (n int)
---
CREATE TABLE shaped OF shape
---
ALTER TYPE shape ALTER ATTRIBUTE n TYPE bigint CASCADE
---
CREATE OR REPLACE FUNCTION warn() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE EXCEPTION 'not during the day'; END $$
---
ALTER TABLE t ALTER n TYPE text
---
SELECT pg_typeof(n) FROM t
---
DROP EVENT TRIGGER warning
