CREATE ROLE stranger
---
CREATE TABLE t (a int)
---
ALTER TABLE IF EXISTS nowhere.t ADD b int
---
ALTER TABLE IF EXISTS public.absent ADD b int
---
ALTER TABLE IF EXISTS pg_temp.absent ADD b int
---
ALTER TABLE IF EXISTS nowhere.t RENAME TO u
---
ALTER TABLE IF EXISTS nowhere.t RENAME a TO b
---
ALTER TABLE IF EXISTS nowhere.t RENAME CONSTRAINT a TO b
---
ALTER TABLE IF EXISTS nowhere.t SET SCHEMA public
---
ALTER TABLE IF EXISTS nowhere.t OWNER TO stranger
---
ALTER TABLE IF EXISTS nowhere.t DETACH PARTITION t CONCURRENTLY
---
ALTER INDEX IF EXISTS nowhere.t RENAME TO u
---
ALTER VIEW IF EXISTS nowhere.t SET (security_barrier)
---
ALTER MATERIALIZED VIEW IF EXISTS nowhere.t SET SCHEMA public
---
ALTER SEQUENCE IF EXISTS nowhere.t RESTART
---
ALTER STATISTICS IF EXISTS nowhere.t SET STATISTICS 1
---
ALTER STATISTICS IF EXISTS public.t SET STATISTICS 1
---
ALTER TABLE nowhere.t ADD b int
---
ALTER TABLE public.absent ADD b int
---
ALTER TABLE nowhere.t RENAME TO u
---
ALTER SEQUENCE nowhere.t RESTART
---
ALTER STATISTICS nowhere.t SET STATISTICS 1
---
CREATE TABLE u (LIKE nowhere.t)
---
CREATE INDEX ON nowhere.t (a)
---
TRUNCATE nowhere.t
---
ANALYZE nowhere.t
---
BEGIN
---
LOCK nowhere.t
---
ROLLBACK
---
DROP TABLE IF EXISTS nowhere.t
---
DROP FUNCTION IF EXISTS nowhere.f()
---
DROP FUNCTION nowhere.f()
---
DROP OPERATOR IF EXISTS nowhere.### (int, int)
---
DROP OPERATOR nowhere.### (int, int)
---
DROP FUNCTION IF EXISTS pg_temp.f()
---
CREATE TEMPORARY TABLE brief (a int)
---
DROP SCHEMA pg_temp CASCADE
---
ALTER SCHEMA pg_temp RENAME TO lasting
---
TABLE brief
---
SET ROLE stranger
---
ALTER TABLE IF EXISTS nowhere.t ADD b int
---
DROP TRIGGER IF EXISTS g ON nowhere.t
---
DROP TRIGGER IF EXISTS g ON t
---
DROP TRIGGER g ON t
---
RESET ROLE
---
DROP ROLE stranger
---
CREATE FUNCTION tell() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN RAISE NOTICE '%', TG_EVENT; END$$
---
CREATE FUNCTION list() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN RAISE NOTICE '%', (SELECT count(*) FROM pg_event_trigger_ddl_commands()); END$$
---
CREATE EVENT TRIGGER rewriting ON table_rewrite EXECUTE FUNCTION tell()
---
CREATE EVENT TRIGGER ending ON ddl_command_end EXECUTE FUNCTION list()
---
ALTER TABLE IF EXISTS nowhere.t ALTER a TYPE bigint
