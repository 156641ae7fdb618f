SELECT name, unit, vartype, context FROM pg_show_all_settings() WHERE name IN ('archive_timeout', 'port', 'fsync', 'work_mem') ORDER BY 1
---
SELECT count(*) FROM (SELECT * FROM pg_settings EXCEPT SELECT * FROM pg_show_all_settings()) other
---
SELECT setting, unit, current_setting(name) FROM pg_settings WHERE name IN ('authentication_timeout', 'max_wal_size', 'segment_size', 'max_function_args') ORDER BY name
---
SELECT current_setting('AUTOVACUUM'), current_setting('archive_mode', true), current_setting('archive_command')
---
SET fsync = off
---
SET autovacuum_max_workers = 1
---
SELECT set_config('data_checksums', 'off', false)
---
SET LOCAL post_auth_delay = 1
---
RESET checkpoint_timeout
---
SELECT set_config('port', NULL, true)
---
RESET ALL
---
SHOW checkpoint_timeout
---
SET default_with_oids = on
---
SELECT pg_settings_get_flags('enable_sort'), pg_settings_get_flags('Port'), pg_settings_get_flags('nothing'), pg_settings_get_flags(NULL)
---
SET client_min_messages = warning
---
CREATE FUNCTION searching() RETURNS int LANGUAGE sql SET default_text_search_config = nowhere AS 'SELECT 1'
---
CREATE ROLE monitors_plain
---
CREATE ROLE monitors_watcher IN ROLE pg_monitor
---
SELECT has_parameter_privilege('work_mem', 'SET'), has_parameter_privilege('monitors_plain', 'work_mem', 'set, alter system'), has_parameter_privilege(10::oid, 'no.such', 'ALTER SYSTEM WITH GRANT OPTION'), has_parameter_privilege('public', 'work_mem', 'set')
---
SELECT has_parameter_privilege('work_mem', 'SELECT')
---
SELECT has_parameter_privilege('nobody_at_all', 'work_mem', 'SET')
---
SELECT has_server_privilege('elsewhere', 'USAGE')
---
SELECT has_foreign_data_wrapper_privilege('monitors_plain', 'elsewhere', 'USAGE')
---
SELECT has_server_privilege('monitors_plain', 1::oid, 'USAGE')
---
SELECT f, has_function_privilege('monitors_plain', f, 'EXECUTE'), has_function_privilege('monitors_watcher', f, 'EXECUTE') FROM unnest(ARRAY['pg_ls_waldir()', 'pg_ls_dir(text)', 'pg_stat_reset()', 'pg_reload_conf()', 'pg_show_all_settings()', 'pg_stat_clear_snapshot()']) f
---
SET ROLE monitors_plain
---
SHOW data_directory
---
SELECT current_setting('shared_preload_libraries', true)
---
SELECT name FROM pg_show_all_settings() WHERE name IN ('data_directory', 'hba_file', 'port', 'log_directory')
---
SELECT count(*) FROM pg_ls_waldir()
---
SELECT count(*) FROM pg_ls_tmpdir()
---
SELECT count(*) FROM pg_hba_file_rules()
---
SELECT count(*) FROM pg_show_all_file_settings()
---
SELECT count(*) FROM pg_ident_file_mappings
---
SELECT pg_stat_reset()
---
SELECT pg_stat_reset_shared('wal')
---
SELECT pg_stat_reset_single_table_counters(1)
---
SET ROLE monitors_watcher
---
SELECT current_setting('data_directory') IS NOT NULL, (SELECT count(*) FROM pg_settings WHERE name = 'hba_file')
---
SELECT count(*) FROM pg_ls_waldir() WHERE name !~ '^[0-9A-F]{24}$' OR size IS NULL OR modification IS NULL
---
SELECT count(*) FROM pg_tablespace t, pg_ls_tmpdir(t.oid)
---
SELECT count(*) FROM pg_ls_tmpdir(1)
---
SELECT pg_stat_reset()
---
RESET ROLE
---
DROP ROLE monitors_plain, monitors_watcher
---
SELECT pg_stat_reset_shared('tables')
---
SELECT pg_stat_reset_shared(NULL), pg_stat_force_next_flush(), pg_stat_clear_snapshot(), pg_current_logfile()
---
SELECT datid, numbackends, deadlocks, sessions FROM pg_stat_database WHERE datname IS NULL
---
SELECT pg_stat_get_db_deadlocks(oid), pg_stat_get_db_numbackends(oid), pg_stat_get_db_temp_files(oid), pg_stat_get_db_xact_commit(7), pg_stat_get_db_active_time(7), pg_stat_get_db_stat_reset_time(7) FROM pg_database WHERE datname = current_database()
---
SELECT num_nulls(wal_records, wal_fpi, wal_bytes, wal_buffers_full, wal_write, wal_sync, wal_write_time, wal_sync_time, stats_reset), pg_typeof(wal_bytes) FROM pg_stat_wal
---
SELECT (pg_stat_get_archiver()).failed_count, (SELECT wal_fpi >= 0 FROM pg_stat_get_wal()), (SELECT count(*) FROM pg_stat_recovery_prefetch), (SELECT count(*) FROM pg_stat_subscription_stats)
---
SELECT state, xact_start IS NOT NULL, backend_xmin IS NOT NULL, ssl, backend_type FROM pg_stat_get_activity(pg_backend_pid())
---
SELECT pg_stat_get_backend_dbid(n) = (SELECT oid FROM pg_database WHERE datname = current_database()), left(pg_stat_get_backend_activity(n), 6) FROM pg_stat_get_backend_idset() n WHERE pg_stat_get_backend_pid(n) = pg_backend_pid()
---
SELECT pg_control_version, system_identifier > 0, pg_control_last_modified <= now() FROM pg_control_system()
---
SELECT (SELECT abbrev FROM pg_timezone_names() WHERE name = 'UTC'), (SELECT utc_offset FROM pg_timezone_abbrevs() WHERE abbrev = 'CET')
---
PREPARE asked (int) AS SELECT $1
---
SELECT name, parameter_types, from_sql FROM pg_prepared_statement()
---
SELECT count(*) FROM pg_database WHERE datname = current_database() AND oid IN (SELECT pg_tablespace_databases(1663))
---
CREATE TABLE visits (id int PRIMARY KEY, person int, day date)
---
SELECT num_nulls(heap_blks_read, heap_blks_hit, idx_blks_read, idx_blks_hit) FROM pg_statio_user_tables
---
SELECT num_nulls(n_ins_since_vacuum, n_mod_since_analyze, n_tup_hot_upd, vacuum_count) FROM pg_stat_user_tables
---
CREATE VIEW per_person AS SELECT count(*), person, day + 1 AS next FROM visits GROUP BY person, day
---
CREATE VIEW by_key AS SELECT day, max(person) FROM visits GROUP BY id
---
CREATE VIEW rolled_up AS SELECT person, day FROM visits GROUP BY ROLLUP (1, day)
---
CREATE VIEW above AS SELECT DISTINCT person FROM (SELECT person FROM visits GROUP BY 1 HAVING count(*) > 1) grouped
---
SELECT ev_class::regclass::text, ARRAY(SELECT m[1]::oid::regclass || '.' || m[2] FROM regexp_matches(ev_action::text, ':resorigtbl (\d+) :resorigcol (\d+)', 'g') m WHERE m[1] <> '0' GROUP BY 1 ORDER BY 1) FROM pg_rewrite WHERE ev_class IN ('per_person'::regclass, 'by_key'::regclass, 'rolled_up'::regclass, 'above'::regclass) ORDER BY 1
---
SELECT c.relname, t.oid, t.typname, t.typtype, t.typnamespace = c.relnamespace, t.typrelid = c.oid, t.typarray, t.typarray::regtype, format_type(t.oid, NULL), pg_type_is_visible(t.oid), c.relisshared, c.reltablespace FROM pg_class c JOIN pg_type t ON t.oid = c.reltype WHERE c.relname IN ('pg_class', 'pg_authid', 'pg_index', 'pg_roles') ORDER BY 1
---
SELECT 'pg_proc'::regtype::oid, 'pg_catalog.pg_database[]'::regtype::oid, 'information_schema.tables'::regtype::text, to_regtype('tables'), to_regtype('pg_class[]')::oid
---
SELECT fkcols, pktable, pkcols, is_array, is_opt FROM pg_get_catalog_foreign_keys() WHERE fktable = 'pg_index'::regclass ORDER BY 1, 3
---
SELECT proname, proleakproof, proparallel, procost, prorows, prosupport FROM pg_proc WHERE proname IN ('int4eq', 'int4pl', 'nextval', 'pg_backend_pid', 'jsonb_each') ORDER BY 1
---
SELECT oprrest, oprjoin FROM pg_operator WHERE oid = '<(int,int)'::regoperator
---
SELECT to_json(indkey), to_jsonb(indclass), array_to_json(indoption), json_build_array(indkey, ''::oidvector), to_jsonb(i) -> 'indcollation', (SELECT json_agg(v) FROM (VALUES (indkey), (indkey)) two (v)) FROM pg_index i WHERE indrelid = 'visits'::regclass
---
SELECT json_build_object('1 2'::int2vector, 1)
---
SELECT CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() ELSE false END
---
SELECT pg_get_wal_replay_pause_state()
---
SELECT pg_stat_file(pg_current_logfile('jsonlog'))
---
SELECT oid::regprocedure, probin FROM pg_proc WHERE oid IN (1740, 1401, 177) OR proname = 'plpgsql_call_handler' ORDER BY proname
---
CREATE TABLE wholes (one visits, many visits[])
---
SELECT attname, attalign, attalign = typalign FROM pg_attribute JOIN pg_type t ON t.oid = atttypid WHERE attrelid = 'wholes'::regclass AND attnum > 0 OR attname = 'stxdexpr' ORDER BY 1
