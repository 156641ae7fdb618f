CREATE SCHEMA kit
---
CREATE EXTENSION citext SCHEMA kit
---
CREATE EXTENSION hstore
---
CREATE TYPE mood AS ENUM ('low')
---
CREATE TYPE kit.pair AS (a int, b int)
---
CREATE DOMAIN mail AS kit.citext NOT NULL
---
CREATE DOMAIN kit.code AS varchar(5) COLLATE "C"
---
CREATE DOMAIN inner_code AS kit.code
---
CREATE DOMAIN moods AS mood[]
---
CREATE DOMAIN numbers AS int[]
---
CREATE TABLE t (c kit.citext, h hstore[], m mail, k kit.code, i inner_code, ms mail[], p kit.pair, e mood[], s interval day to second(3), y interval year, z interval(2), n int, d int GENERATED ALWAYS AS (n * 2) STORED, q information_schema.sql_identifier, f information_schema.yes_or_no, w information_schema.time_stamp)
---
SELECT column_name, data_type, udt_schema, udt_name, domain_schema, domain_name, is_nullable, collation_name, character_maximum_length, datetime_precision, interval_type FROM information_schema.columns WHERE table_name = 't' AND column_name <> 'q' ORDER BY ordinal_position
---
SELECT domain_schema, domain_name, data_type, udt_schema, udt_name, collation_name, character_maximum_length, domain_default FROM information_schema.domains ORDER BY 1, 2
---
SELECT column_name, dependent_column FROM information_schema.column_column_usage
---
SELECT user_defined_type_schema, user_defined_type_name FROM information_schema.user_defined_types
---
CREATE SEQUENCE counter
---
CREATE FUNCTION f(a kit.citext, mail, OUT o hstore, INOUT b mood DEFAULT 'low', VARIADIC v int[] DEFAULT '{1}') LANGUAGE sql AS 'SELECT NULL::hstore, $3'
---
CREATE FUNCTION g(r t, k bigint DEFAULT nextval('counter')) RETURNS TABLE (x kit.pair, y text) LANGUAGE sql AS 'SELECT NULL::kit.pair, NULL'
---
CREATE FUNCTION h() RETURNS kit.citext RETURN (SELECT c FROM t)
---
CREATE FUNCTION i() RETURNS mail RETURN h()
---
CREATE FUNCTION j() RETURNS SETOF t LANGUAGE sql AS 'TABLE t'
---
CREATE PROCEDURE p(a mood[], OUT b int) LANGUAGE sql AS 'SELECT 1'
---
SELECT routine_name, routine_type, data_type, type_udt_schema, type_udt_name, routine_definition FROM information_schema.routines WHERE routine_schema = 'public' AND length(routine_name) = 1 ORDER BY 1
---
SELECT routine_name, ordinal_position, parameter_mode, parameter_name, a.data_type, a.udt_schema, a.udt_name, parameter_default FROM information_schema.routines JOIN information_schema.parameters a USING (specific_schema, specific_name) WHERE routine_schema = 'public' AND length(routine_name) = 1 ORDER BY 1, 2
---
SELECT routine_schema, r.data_type, a.udt_schema, a.udt_name FROM information_schema.routines r JOIN information_schema.parameters a USING (specific_name) WHERE routine_name IN ('citext_hash', 'pg_sleep') ORDER BY 1
---
SELECT routine_name, sequence_name FROM information_schema.routine_sequence_usage
---
SELECT routine_name, table_name FROM information_schema.routine_table_usage WHERE routine_schema = 'public'
---
SELECT routine_name, column_name FROM information_schema.routine_column_usage WHERE routine_schema = 'public'
---
SELECT left(specific_name, 1), left(routine_name, 1) FROM information_schema.routine_routine_usage WHERE specific_schema = 'public'
---
SELECT 'x'::information_schema.sql_identifier, 3::information_schema.cardinal_number, 'a'::information_schema.character_data, '{YES}'::information_schema.yes_or_no[]
---
SELECT (-1)::information_schema.cardinal_number
---
INSERT INTO t (m, f) VALUES ('a', 'no')
---
INSERT INTO t (m, f, q) VALUES ('a', 'NO', 'name') RETURNING f, q, w IS NOT NULL
---
SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 't'::regclass AND attname IN ('q', 'f', 'w') ORDER BY attnum
---
SELECT typname, typbasetype::regtype, (SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE contypid = t.oid) FROM pg_type t WHERE typnamespace = 'information_schema'::regnamespace AND typtype = 'd' ORDER BY 1
---
CREATE VIEW names AS SELECT c::text::information_schema.sql_identifier AS name FROM t
---
SELECT * FROM names
---
SET search_path = information_schema
---
SELECT 'sql_identifier'::regtype, 1::cardinal_number
---
SELECT * FROM pg_timezone_abbrevs WHERE abbrev IN ('CET', 'CEST', 'MSK', 'EST', 'Z', 'YEKT') ORDER BY 1
---
SELECT count(DISTINCT utc_offset) > 24 FROM pg_timezone_abbrevs
---
SELECT confl_lock, confl_snapshot FROM pg_stat_database_conflicts WHERE datname = current_database()
---
SELECT checkpoint_write_time >= 0, checkpoint_sync_time >= 0, buffers_alloc >= 0 FROM pg_stat_bgwriter
---
create materialized view kept_apart as select 1 as one
---
select (select count(*) from information_schema.table_privileges where table_name = 'kept_apart'), (select count(*) from information_schema.column_privileges where table_name = 'kept_apart')
