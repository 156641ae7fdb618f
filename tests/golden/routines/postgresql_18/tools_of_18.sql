do $$ begin execute format('alter database %I set shardforge.postgresql_version = 18', current_database()); end $$
---
select attrelid::regclass::text, string_agg(attname || ':' || atttypid, ' ' order by attnum) from pg_attribute where attnum > 0 and attname <> 'attmissingval' and attrelid = any ('{pg_attribute,pg_auth_members,pg_collation,pg_database,pg_subscription}'::regclass[]) group by 1 order by attrelid::regclass::text collate "C"
---
create table t (a serial primary key, b text, c int generated always as (a + 1) stored)
---
select * from pg_restore_relation_stats('version', 180000, 'schemaname', 'public', 'relname', 't', 'relpages', 3, 'reltuples', 1000::real)
---
select pg_restore_relation_stats('schemaname', 'public', 'relname', 't', 'reltuples', 5, 'other', 1)
---
select pg_restore_relation_stats('schemaname', 'public', 'relname', 't_pkey', 'reltuples', 1000::real)
---
select pg_restore_relation_stats('schemaname', 'public', 'relname', 't_a_seq')
---
select pg_restore_relation_stats('schemaname', 'public', 'relname', 'none')
---
select pg_restore_relation_stats('relname', 't')
---
begin
---
select pg_restore_relation_stats('schemaname', 'public', 'relname', 't', 'reltuples', 7::real)
---
rollback
---
select reltuples from pg_class where relname = 't'
---
select pg_restore_attribute_stats('schemaname', 'public', 'relname', 't', 'inherited', false, 'attname', 'b', 'null_frac', 0.125::real, 'avg_width', 9, 'n_distinct', 20::real, 'most_common_vals', '{x,"y z"}', 'most_common_freqs', '{0.5,0.25}'::real[], 'histogram_bounds', '{a,k,w}')
---
select pg_restore_attribute_stats('schemaname', 'public', 'relname', 't', 'inherited', false, 'attnum', 1::int2, 'n_distinct', -1::real, 'histogram_bounds', '{1,500,1000}')
---
select pg_restore_attribute_stats('schemaname', 'public', 'relname', 't', 'inherited', false, 'attname', 'a', 'avg_width', 4, 'histogram_bounds', '{1,x}')
---
select pg_restore_attribute_stats('schemaname', 'public', 'relname', 't', 'inherited', false, 'attname', 'a', 'histogram_bounds', '{1,NULL}')
---
select pg_restore_attribute_stats('schemaname', 'public', 'relname', 't', 'inherited', false, 'attname', 'a', 'most_common_vals', '{1}')
---
select pg_restore_attribute_stats('schemaname', 'public', 'relname', 't', 'inherited', false, 'attname', 'none')
---
select pg_restore_attribute_stats('schemaname', 'public', 'relname', 't', 'inherited', false)
---
select attname, null_frac, avg_width, n_distinct, most_common_vals, most_common_freqs, histogram_bounds from pg_stats where tablename = 't' order by 1
---
select staattnum, stainherit, stadistinct, stakind1, stakind2, staop1, staop2, stanumbers1, stavalues2 from pg_statistic where starelid = 't'::regclass order by 1
---
select setval('t_a_seq', 40, false)
---
select pg_get_sequence_data('t_a_seq'), pg_get_sequence_data('t')
---
set role pg_monitor
---
select * from pg_get_sequence_data('t_a_seq')
---
select pg_restore_relation_stats('schemaname', 'public', 'relname', 't', 'reltuples', 7::real)
---
select count(*) from pg_statistic
---
reset role
---
vacuum (skip_database_stats, process_main false, buffer_usage_limit '1MB') t
---
vacuum (only_database_stats)
---
vacuum (only_database_stats) t
---
alter default privileges grant select on tables to public
---
create table p (a int primary key) partition by list (a)
---
create table p1 partition of p default
---
select relacl from pg_class where relname = 'p1'
---
set client_min_messages = error
---
create publication leaves for table t, p with (publish_generated_columns = none)
---
create publication root for table p with (publish_via_partition_root)
---
select relid::regclass, attrs from (select (pg_get_publication_tables(variadic array_agg(pubname::text))).* from pg_publication) g order by 1
---
select relid::regclass, attrs from pg_get_publication_tables('leaves') order by 1
---
create extension vector
---
select bool_and(pg_describe_object(classid, objid, 0) is not null) from pg_depend where deptype = 'e' and refobjid = (select oid from pg_extension where extname = 'vector')
