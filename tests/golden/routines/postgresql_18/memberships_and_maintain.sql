do $$ begin execute format('alter database %I set shardforge.postgresql_version = 18', current_database()); end $$
---
do $$ begin create role m_top; create role m_group; create role m_app; create role m_cold noinherit; end $$
---
create table t (a int primary key, b int)
---
create index t_b on t (b)
---
create materialized view m as select * from t
---
create unique index on m (a)
---
grant select on t to m_top
---
grant create on schema public to public
---
create view has as select r, g, pg_has_role(r, g, 'member') as m, pg_has_role(r, g, 'usage') as u, pg_has_role(r, g, 'set') as s, pg_has_role(r, g, 'member with admin option') as a from unnest('{m_app,m_cold}'::name[]) r, unnest('{m_group,m_top}'::name[]) g order by 1, 2
---
grant m_top to m_group with admin option
---
grant m_group to m_app with inherit false, set false
---
grant m_group to m_cold with inherit true, set false
---
grant m_group to m_cold with nothing true
---
table has
---
set session authorization m_app
---
table t
---
set role m_top
---
set session authorization m_cold
---
table t
---
create table own (a int)
---
alter table own owner to m_group
---
reset session authorization
---
alter table own owner to m_group
---
set session authorization m_cold
---
alter table own add b serial
---
reset session authorization
---
grant m_group to m_app with set true, admin true
---
revoke inherit option for m_group from m_cold
---
table has
---
select roleid::regrole::text, member::regrole::text, admin_option, inherit_option, set_option from pg_auth_members where member > 16000 order by 1, 2
---
grant m_group to m_cold with inherit true granted by m_app
---
alter role m_group noinherit
---
table has
---
revoke m_group from m_cold granted by m_app
---
revoke m_group from m_cold, m_app
---
grant m_group to m_app with admin option, inherit false, set false granted by shardforge
---
grant m_group to m_app with inherit true granted by m_app
---
table has
---
revoke m_group from m_app granted by m_app
---
table has
---
grant all on t, m to m_app
---
grant all on t to m_cold with grant option
---
revoke maintain on t from m_app
---
revoke delete on m from m_app
---
revoke grant option for maintain on t from m_cold
---
grant maintain (a) on t to m_app
---
grant maintain on schema public to m_app
---
select relname, relacl, acldefault('r', relowner) from pg_class where relname in ('t', 'm') order by 1
---
select has_table_privilege('m_app', 't', 'maintain'), has_table_privilege('m_cold', 't', 'maintain'), has_table_privilege('m_cold', 't', 'maintain with grant option')
---
set role m_app
---
analyze t
---
reindex table t
---
reindex index t_b
---
cluster t using t_b
---
refresh materialized view m
---
refresh materialized view concurrently m
---
reset role
---
revoke all on t, m from m_app
---
grant maintain on t to m_app
---
select count(*) from information_schema.table_privileges where grantee = 'm_app'
---
set role m_app
---
vacuum analyze t
---
reindex table t
---
reindex index concurrently t_b
---
do $$ begin lock t; end $$
---
table t
---
alter table t add c int
---
refresh materialized view m
---
reindex schema public
---
reset role
---
grant pg_maintain, pg_create_subscription, pg_use_reserved_connections, pg_signal_autovacuum_worker to m_app
---
set role m_app
---
refresh materialized view m
---
reindex schema public
---
reset role
---
alter default privileges grant all on tables to m_app, m_cold
---
alter default privileges revoke maintain on tables from m_cold
---
alter default privileges in schema public grant maintain on tables to m_top
---
create table later (a int)
---
alter table later owner to m_group
---
select unnest(relacl)::text from pg_class where relname = 'later' order by 1
---
drop owned by m_top, m_group, m_app, m_cold
---
drop role m_top, m_group, m_app, m_cold
