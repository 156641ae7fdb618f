SET vacuum_cost_delay = 80.1
---
SHOW vacuum_cost_delay
---
SET vacuum_cost_delay = '0.02 s'
---
SHOW vacuum_cost_delay
---
SET vacuum_cost_delay = '10s'
---
SET seq_page_cost = 'NaN'
---
SET seq_page_cost = -1
---
SET random_page_cost = 1.10
---
SET work_mem = 8192
---
SET temp_buffers = '1.5MB'
---
SET effective_cache_size = 131072
---
SET log_min_duration_statement = 120000
---
SET statement_timeout = '1.5min'
---
SET lock_timeout = '0x10'
---
SET default_statistics_target = 199.6
---
SET constraint_exclusion = true
---
SET enable_seqscan = 'of'
---
SELECT name, current_setting(name), setting, unit, vartype, context, min_val, max_val, enumvals, source FROM pg_settings WHERE name IN ('random_page_cost', 'work_mem', 'temp_buffers', 'effective_cache_size', 'log_min_duration_statement', 'statement_timeout', 'lock_timeout', 'default_statistics_target', 'constraint_exclusion', 'enable_seqscan', 'enable_sort', 'vacuum_cost_delay') ORDER BY name
---
SET work_mem = 'plenty'
---
SET work_mem = '4mb'
---
SET work_mem = 1
---
SET work_mem = '9TB'
---
SET statement_timeout = -5
---
SET extra_float_digits = 4
---
SET plan_cache_mode = sometimes
---
SET enable_sort = 'o'
---
SET work_mem = 1, 2
---
RESET ALL
---
SET app."tenant-id" = 1
---
SELECT set_config('app.1st', 'x', false)
---
SELECT set_config('app.', 'x', false)
---
RESET "a b".c
---
SELECT current_setting('app.tenant-id', true)
---
SELECT set_config('App.größe$2.x', 'x', false)
---
BEGIN
---
SET LOCAL app.tenant = '1'
---
COMMIT
---
BEGIN
---
SET app.undone = '1'
---
SAVEPOINT s
---
SELECT set_config('app.inner', '1', true)
---
ROLLBACK TO s
---
SELECT current_setting('app.inner')
---
ROLLBACK
---
SELECT current_setting('app.tenant'), current_setting('app.undone'), current_setting('app.never', true)
---
SET work_mem = '3MB'
---
CREATE FUNCTION tuned() RETURNS text LANGUAGE sql SET work_mem FROM CURRENT SET search_path = 'My, Own', "user", public SET datestyle = iso, dmy SET timezone = 'Asia/Tokyo' SET enable_sort = false AS 'SELECT current_setting(''work_mem'')'
---
RESET work_mem
---
SELECT tuned(), proconfig, pg_get_functiondef(oid) FROM pg_proc WHERE proname = 'tuned'
---
ALTER FUNCTION tuned() RESET TIME ZONE SET search_path = ''
---
SELECT pg_get_functiondef('tuned'::regproc) LIKE '%SET search_path TO ''''%', array_length(proconfig, 1) FROM pg_proc WHERE proname = 'tuned'
---
ALTER FUNCTION tuned() SET work_mem = 'plenty'
---
ALTER FUNCTION tuned() SET no_such_thing = 1
---
BEGIN
---
CREATE ROLE tuner
---
ALTER ROLE tuner SET search_path = '$user', "Mine"
---
ALTER ROLE tuner SET statement_timeout = '5 min'
---
ALTER ROLE tuner SET TIME ZONE 'UTC'
---
SELECT rolconfig FROM pg_roles WHERE rolname = 'tuner'
---
ALTER ROLE tuner SET statement_timeout = 'soon'
---
ROLLBACK
