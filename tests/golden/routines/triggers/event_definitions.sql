CREATE FUNCTION announce() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
  RAISE NOTICE '% of % at depth %', TG_EVENT, TG_TAG, pg_trigger_depth(); END $$
---
CREATE FUNCTION second() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'second'; RETURN; END $$
---
CREATE FUNCTION valued() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$
---
CREATE FUNCTION in_sql() RETURNS event_trigger LANGUAGE sql AS ''
---
CREATE FUNCTION in_sql() RETURNS trigger LANGUAGE sql AS ''
---
CREATE FUNCTION plain() RETURNS int LANGUAGE sql RETURN 1
---
SELECT announce()
---
DO $$ BEGIN PERFORM announce(); END $$
---
SELECT object_identity FROM pg_event_trigger_ddl_commands()
---
SELECT * FROM pg_event_trigger_dropped_objects()
---
SELECT pg_event_trigger_table_rewrite_reason()
---
CREATE EVENT TRIGGER e ON ddl_command_middle EXECUTE FUNCTION announce()
---
CREATE EVENT TRIGGER e ON sql_drop EXECUTE FUNCTION plain()
---
CREATE EVENT TRIGGER e ON sql_drop EXECUTE FUNCTION public.plain()
---
CREATE EVENT TRIGGER e ON sql_drop EXECUTE FUNCTION now()
---
CREATE EVENT TRIGGER e ON sql_drop EXECUTE FUNCTION absent()
---
CREATE EVENT TRIGGER e ON sql_drop WHEN verb IN ('DROP') EXECUTE FUNCTION announce()
---
CREATE EVENT TRIGGER e ON sql_drop WHEN TAG IN ('DROP VIEW') AND TAG IN ('DROP TYPE') EXECUTE FUNCTION announce()
---
CREATE EVENT TRIGGER e ON sql_drop WHEN TAG IN ('DROP VIEW', 'Drop Column') EXECUTE FUNCTION announce()
---
CREATE EVENT TRIGGER e ON sql_drop WHEN TAG IN ('') EXECUTE FUNCTION announce()
---
CREATE EVENT TRIGGER e ON sql_drop WHEN TAG IN ('truncate table') EXECUTE FUNCTION announce()
---
CREATE EVENT TRIGGER e ON sql_drop WHEN TAG IN ('ALTER ROLE') EXECUTE FUNCTION announce()
---
CREATE EVENT TRIGGER e ON ddl_command_end WHEN TAG IN ('REINDEX') EXECUTE FUNCTION announce()
---
CREATE EVENT TRIGGER e ON table_rewrite WHEN TAG IN ('CREATE TABLE') EXECUTE FUNCTION announce()
---
CREATE EVENT TRIGGER z_first ON ddl_command_start WHEN TAG IN ('create view', 'Comment') EXECUTE FUNCTION second()
---
CREATE EVENT TRIGGER opening ON ddl_command_start EXECUTE FUNCTION announce()
---
CREATE EVENT TRIGGER opening ON sql_drop EXECUTE FUNCTION announce()
---
CREATE EVENT TRIGGER closing ON ddl_command_end EXECUTE FUNCTION announce()
---
CREATE EVENT TRIGGER dropping ON sql_drop EXECUTE FUNCTION announce()
---
COMMENT ON EVENT TRIGGER opening IS 'runs first'
---
SELECT evtname, evtevent, evtowner = current_user::regrole, evtfoid::regproc, evtenabled, evttags,
  obj_description(oid, 'pg_event_trigger') FROM pg_event_trigger ORDER BY 1
---
SELECT pg_identify_object(3466, oid, 0), to_json(pg_identify_object_as_address(3466, oid, 0))
  FROM pg_event_trigger ORDER BY evtname
---
CREATE VIEW v AS SELECT 1 AS one
---
COMMENT ON VIEW v IS 'a view'
---
DROP VIEW v
---
DROP VIEW IF EXISTS v
---
DROP VIEW v
---
CREATE TABLE t (id int PRIMARY KEY, n int)
---
CREATE TABLE copied AS TABLE t
---
SELECT * INTO selected FROM t
---
CREATE MATERIALIZED VIEW m AS TABLE t
---
REFRESH MATERIALIZED VIEW m
---
CREATE INDEX CONCURRENTLY by_n ON t (n)
---
REINDEX TABLE CONCURRENTLY t
---
DROP INDEX CONCURRENTLY by_n
---
BEGIN
---
CREATE INDEX CONCURRENTLY by_n ON t (n)
---
ROLLBACK
---
DO $$ BEGIN CREATE INDEX CONCURRENTLY by_n ON t (n); EXCEPTION WHEN active_sql_transaction THEN RAISE NOTICE 'refused'; END $$
---
TRUNCATE t
---
ANALYZE t
---
CREATE ROLE event_ann
---
COMMENT ON ROLE event_ann IS 'shared by all databases'
---
GRANT CREATE ON SCHEMA public TO event_ann
---
GRANT pg_monitor TO event_ann
---
BEGIN READ ONLY
---
CREATE TABLE refused ()
---
ROLLBACK
---
BEGIN
---
CREATE TEMP TABLE brief (n int) ON COMMIT DROP
---
COMMIT
---
CREATE TEMP TABLE scratch (n int)
---
DISCARD TEMP
---
SET ROLE event_ann
---
CREATE TABLE hers ()
---
CREATE EVENT TRIGGER hers ON sql_drop EXECUTE FUNCTION announce()
---
ALTER EVENT TRIGGER opening DISABLE
---
DROP EVENT TRIGGER opening
---
RESET ROLE
---
ALTER EVENT TRIGGER opening OWNER TO event_ann
---
CREATE ROLE event_root SUPERUSER
---
ALTER EVENT TRIGGER opening OWNER TO event_root
---
REASSIGN OWNED BY event_root TO event_ann
---
DROP ROLE event_root
---
ALTER ROLE event_root NOSUPERUSER
---
ALTER EVENT TRIGGER opening OWNER TO event_root
---
CREATE EXTENSION citext
---
ALTER EXTENSION citext ADD EVENT TRIGGER opening
---
ALTER EXTENSION citext DROP EVENT TRIGGER opening
---
ALTER EVENT TRIGGER absent DISABLE
---
ALTER EVENT TRIGGER opening RENAME TO closing
---
ALTER EVENT TRIGGER z_first RENAME TO a_first
---
ALTER EVENT TRIGGER closing ENABLE REPLICA
---
ALTER EVENT TRIGGER opening ENABLE ALWAYS
---
COMMENT ON TABLE t IS 'as origin'
---
SET session_replication_role = replica
---
COMMENT ON TABLE t IS 'as replica'
---
RESET session_replication_role
---
ALTER EVENT TRIGGER opening DISABLE
---
ALTER EVENT TRIGGER closing ENABLE
---
SELECT evtname, evtenabled FROM pg_event_trigger ORDER BY 1
---
COMMENT ON TABLE t IS 'without opening'
---
DROP OWNED BY event_root, event_ann
---
DROP ROLE event_root, event_ann
---
DROP FUNCTION announce()
---
DROP FUNCTION announce(), second() CASCADE
---
SELECT count(*) FROM pg_event_trigger
---
CREATE TABLE journal (line serial, who text, what text)
---
CREATE FUNCTION write_down() RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = '' AS $$ BEGIN
  INSERT INTO public.journal (who, what) SELECT TG_EVENT, string_agg(object_identity, ' ') FROM pg_event_trigger_ddl_commands();
  IF to_regclass('public.forbidden') IS NOT NULL THEN RAISE EXCEPTION 'not that name'; END IF; END $$
---
CREATE EVENT TRIGGER before_all ON ddl_command_start EXECUTE FUNCTION write_down()
---
CREATE EVENT TRIGGER after_all ON ddl_command_end EXECUTE FUNCTION write_down()
---
ALTER TABLE t RENAME TO forbidden
---
CREATE INDEX CONCURRENTLY ON absent (n)
---
CREATE INDEX CONCURRENTLY ON t (n)
---
BEGIN ISOLATION LEVEL REPEATABLE READ
---
ALTER TABLE t ADD m int
---
SAVEPOINT s
---
CREATE TABLE undone ()
---
ROLLBACK TO s
---
COMMIT
---
DO $$ BEGIN CREATE TABLE forbidden (); EXCEPTION WHEN raise_exception THEN CREATE TABLE allowed (); END $$
---
SELECT who, what FROM journal ORDER BY line
---
CREATE OR REPLACE FUNCTION write_down() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
  IF TG_TAG = 'CREATE TABLE' THEN COMMIT; END IF; END $$
---
CREATE TABLE uncommitted ()
---
DROP FUNCTION write_down() CASCADE
