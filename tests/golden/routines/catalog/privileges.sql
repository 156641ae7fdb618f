create role m_owner
---
create role m_reader
---
create role m_other noinherit
---
create role m_group
---
grant m_group to m_reader
---
grant m_group to m_other
---
create schema app authorization m_owner
---
set role m_owner
---
select current_user, session_user = current_user
---
show role
---
create table app.t (id int primary key, v text, n int)
---
create table app.u (id int primary key, t int references app.t)
---
insert into app.t values (1, 'a', 1), (2, 'b', 2)
---
create view app.w as select id, v from app.t
---
create sequence app.s
---
create function app.f(int) returns int language sql as 'select $1 + 1'
---
create procedure app.p() language plpgsql as 'begin end'
---
create type app.e as enum ('x', 'y')
---
create function app.count_t() returns bigint language sql security definer as 'select count(*) from app.t'
---
create function app.who() returns text language sql security definer as 'select current_user::text'
---
create function app.who_calls() returns text language plpgsql as 'begin return current_user; end'
---
reset role
---
set role m_reader
---
select * from app.t
---
select 1 from app.w
---
reset role
---
grant usage on schema app to m_reader, m_other
---
set role m_reader
---
select * from app.t
---
select count(*) from app.t
---
select * from app.w
---
insert into app.t values (3, 'c', 3)
---
update app.t set v = 'z'
---
delete from app.t
---
truncate app.t
---
select nextval('app.s')
---
select app.f(1)
---
call app.p()
---
select app.count_t()
---
select app.who(), app.who_calls()
---
lock table app.t
---
alter table app.t add x int
---
drop table app.t
---
create index on app.t (v)
---
create table app.mine (a int)
---
drop view app.w
---
drop function app.f(int)
---
drop sequence app.s
---
alter sequence app.s restart
---
drop type app.e
---
drop schema app cascade
---
alter schema app rename to bpp
---
comment on table app.t is 'x'
---
create trigger tr before insert on app.t for each row execute function suppress_redundant_updates_trigger()
---
grant select on app.t to m_reader
---
revoke select on app.t from m_owner
---
create role m_more
---
alter role m_owner superuser
---
drop role m_owner
---
create database m_db
---
reset role
---
grant select on app.w to m_group
---
set role m_reader
---
select * from app.w order by 1
---
select count(*) from app.w
---
set role m_other
---
select * from app.w
---
reset role
---
create view app.wi with (security_invoker) as select id from app.t
---
create view app.wi2 with (security_invoker = false) as select id from app.t
---
grant select on app.wi, app.wi2 to m_group
---
set role m_group
---
select * from app.wi
---
select count(*) from app.wi2
---
reset role
---
drop view app.wi, app.wi2
---
grant create on schema public to m_group
---
set role m_group
---
create materialized view mv as select id from app.t
---
reset role
---
grant usage on schema app to m_group
---
grant select (id) on app.t to m_group
---
create function mv_who() returns text language plpgsql as $$ begin return current_user; end $$
---
set role m_group
---
create materialized view mv as select id, mv_who() as who from app.t where id < 3
---
select * from mv order by 1
---
set role m_other
---
refresh materialized view mv
---
select * from mv
---
drop materialized view mv
---
reset role
---
refresh materialized view mv
---
select * from mv order by 1
---
revoke select (id) on app.t from m_group
---
refresh materialized view mv
---
drop materialized view mv
---
revoke create on schema public from m_group
---
revoke usage on schema app from m_group
---
set role m_group
---
select * from app.w
---
set session authorization m_other
---
select current_user, session_user
---
set role m_group
---
select current_user, session_user
---
select has_schema_privilege('app', 'usage')
---
set role m_owner
---
set session authorization m_reader
---
reset role
---
reset session authorization
---
set role m_owner
---
grant select (id, n), update (v) on app.t to m_reader
---
grant insert, delete on app.t to m_other
---
reset role
---
set role m_reader
---
select id from app.t order by 1
---
select id, v from app.t
---
select count(*) from app.t
---
select 1 from app.t limit 1
---
select * from app.t
---
select t from app.t
---
update app.t set v = 'k' where id = 1
---
update app.t set v = 'k' where v = 'a'
---
update app.t set n = 1
---
update app.t set v = 'k' returning v
---
update app.t set v = 'l' where id = 1 returning id
---
select id from app.t where n = 1 for update
---
delete from app.t where id = 7
---
set role m_other
---
insert into app.t (id, v, n) values (10, 'j', 5)
---
insert into app.t (id, v, n) values (11, 'j', 5) returning id
---
insert into app.t (id) values (10) on conflict do nothing
---
insert into app.t (id) values (10) on conflict (id) do nothing
---
delete from app.t
---
delete from app.t where id = 1
---
reset role
---
grant select (id), update (v) on app.t to m_other
---
set role m_other
---
insert into app.t (id, v) values (10, 'q') on conflict (id) do update set v = excluded.v
---
insert into app.t (id, v) values (10, 'q') on conflict (id) do update set v = app.t.v
---
insert into app.t (id, v) values (10, 'q') on conflict (id) do update set n = 3
---
reset role
---
select relacl from pg_class where relnamespace = 'app'::regnamespace and relkind in ('r', 'v', 'S') order by relname
---
select attname, attacl from pg_attribute where attrelid = 'app.t'::regclass and attnum > 0 order by attnum
---
select nspacl from pg_namespace where nspname = 'app'
---
revoke select on app.t from m_reader
---
select attname, attacl from pg_attribute where attrelid = 'app.t'::regclass and attnum > 0 order by attnum
---
revoke all on app.t from m_reader, m_other
---
select relacl from pg_class where relname = 't' and relnamespace = 'app'::regnamespace
---
grant select on app.t to m_reader with grant option
---
set role m_reader
---
grant select, update on app.t to m_other
---
grant update on app.t to m_other
---
reset role
---
select relacl from pg_class where relname = 't' and relnamespace = 'app'::regnamespace
---
revoke select on app.t from m_reader
---
revoke grant option for select on app.t from m_reader cascade
---
select relacl from pg_class where relname = 't' and relnamespace = 'app'::regnamespace
---
grant all on all tables in schema app to m_other
---
grant all on all sequences in schema app to m_other
---
revoke execute on all functions in schema app from public
---
revoke execute on function app.f(int) from public
---
select proname, proacl from pg_proc where pronamespace = 'app'::regnamespace order by 1
---
select relname, relacl from pg_class where relnamespace = 'app'::regnamespace and relkind in ('r', 'v', 'S') order by relname
---
set role m_reader
---
select app.f(1)
---
call app.p()
---
select max(app.f(id)) from app.t
---
do $$ declare x int; begin x := app.f(2); end $$
---
reset role
---
revoke all on type app.e from public
---
grant create on schema app to m_reader
---
select typacl from pg_type where typname = 'e' and typnamespace = 'app'::regnamespace
---
set role m_reader
---
create table app.uses (e app.e)
---
create table app.refs (t int references app.t)
---
create table app.mine (a int primary key, b serial, c int generated always as identity)
---
insert into app.mine (a) values (1) returning b, c
---
reset role
---
grant insert on app.mine to m_other
---
set role m_other
---
insert into app.mine (a) values (2)
---
insert into app.mine (a, b) values (2, 7)
---
reset role
---
drop role m_reader
---
reassign owned by m_reader to m_owner
---
drop owned by m_reader
---
drop role m_reader
---
drop role m_other
---
drop owned by m_owner, m_other, m_group cascade
---
drop role m_owner, m_other, m_group
---
select count(*) from pg_namespace where nspname = 'app'
---
create role n_a createrole
---
create role n_b login
---
create role n_c
---
grant n_c to n_b with admin option
---
grant n_c to n_b
---
grant n_b to n_c
---
revoke n_a from n_b
---
create table pt (a int primary key, b text)
---
select has_table_privilege('n_a', 'pt', 'select'), has_table_privilege('pt', 'select, insert'), has_table_privilege('n_a', 'pg_class', 'select'), has_table_privilege('n_a', 'pg_authid', 'select')
---
select has_table_privilege('n_a', 'pt', 'selec')
---
select has_table_privilege('n_zz', 'pt', 'select')
---
select has_table_privilege('n_a', 'ptt', 'select')
---
select has_table_privilege('n_a', 99999::oid, 'select'), has_table_privilege(99999::oid, 'pt'::regclass, 'select')
---
grant select (a) on pt to n_a with grant option
---
select has_column_privilege('n_a', 'pt', 'a', 'select'), has_column_privilege('n_a', 'pt', 'b', 'select'), has_column_privilege('n_a', 'pt', 1::smallint, 'select with grant option'), has_any_column_privilege('n_a', 'pt', 'select'), has_table_privilege('n_a', 'pt', 'select')
---
select has_column_privilege('n_a', 'pt', 'zz', 'select')
---
select has_schema_privilege('n_a', 'public', 'usage'), has_schema_privilege('n_a', 'public', 'create'), has_schema_privilege('n_a', 'pg_catalog', 'usage'), has_schema_privilege('n_a', 'information_schema', 'usage'), has_schema_privilege('n_a', 'pg_toast', 'usage')
---
select has_database_privilege('n_a', current_database(), 'connect'), has_database_privilege('n_a', current_database(), 'create'), has_database_privilege('n_a', current_database(), 'temp')
---
create function pf(int, text) returns int language sql as 'select 1'
---
select has_function_privilege('n_a', 'pf(int,text)', 'execute'), has_function_privilege('n_a', 'lower(text)', 'execute'), has_function_privilege('public', 'pf(int, text)', 'execute')
---
select has_type_privilege('n_a', 'int', 'usage'), has_language_privilege('n_a', 'sql', 'usage'), has_tablespace_privilege('n_a', 'pg_default', 'create')
---
select pg_has_role('n_b', 'n_c', 'usage'), pg_has_role('n_b', 'n_c', 'member'), pg_has_role('n_b', 'n_c', 'member with admin option'), pg_has_role('n_a', 'n_c', 'member'), pg_has_role('n_c', 'member')
---
alter default privileges for role n_a grant select on tables to n_b
---
alter default privileges for role n_a in schema public grant usage on sequences to n_c
---
alter default privileges for role n_a revoke execute on functions from public
---
select defaclrole::regrole, defaclnamespace::regnamespace, defaclobjtype, defaclacl from pg_default_acl order by 3
---
grant create on schema public to n_a
---
set role n_a
---
create table dt (a serial)
---
create function df() returns int language sql as 'select 1'
---
create role n_d
---
create role n_e superuser
---
alter role n_b connection limit 3
---
grant n_c to n_d
---
drop role n_d
---
select * from pg_authid
---
select count(*) > 0 from pg_roles
---
reset role
---
select relname, relacl from pg_class where relname in ('dt', 'dt_a_seq') order by 1
---
select proacl from pg_proc where proname = 'df'
---
alter default privileges for role n_a revoke select on tables from n_b
---
alter default privileges for role n_a grant execute on functions to public
---
select defaclrole::regrole, defaclobjtype, defaclacl from pg_default_acl order by 2
---
alter table dt owner to n_b
---
select relname, relacl from pg_class where relname in ('dt', 'dt_a_seq') order by 1
---
select nspname, nspacl is null from pg_namespace where nspname in ('public', 'pg_catalog', 'pg_toast') order by 1
---
select grantee, table_name, column_name, privilege_type, is_grantable from information_schema.column_privileges where grantee like 'n\_%' and table_name = 'pt' order by 1, 2, 3, 4
---
select grantor, grantee, table_name, privilege_type, is_grantable, with_hierarchy from information_schema.table_privileges where grantee like 'n\_%' order by 1, 2, 3, 4
---
set role n_b
---
alter role n_b password 'x'
---
alter role n_b createdb
---
alter role n_b set work_mem = '5MB'
---
alter role n_c set work_mem = '5MB'
---
set role n_a
---
select session_user = 'n_a', current_user
---
reset role
---
grant pg_read_all_data to n_c
---
set role n_c
---
select count(*) from pt
---
insert into pt values (1)
---
reset role
---
revoke pg_read_all_data from n_c
---
grant pg_write_all_data to n_c
---
set role n_c
---
insert into pt values (1)
---
select count(*) from pt
---
reset role
---
alter role pg_monitor createdb
---
drop role pg_monitor
---
set role nobody_here
---
set session authorization nobody_here
---
set role none
---
begin
---
set local role n_a
---
select current_user
---
commit
---
select current_user = session_user
---
begin
---
set role n_a
---
rollback
---
select current_user = session_user
---
create function sd() returns text language plpgsql security definer as $$ begin set role n_a; return current_user; end $$
---
select sd()
---
grant select on pt to n_a with grant option, n_b
---
grant select on pt to public with grant option
---
grant execute on table pt to n_a
---
grant usage on schema public to nobody_here
---
grant select on nothing_here to n_a
---
grant select (a), insert on pt to n_a
---
grant delete (a) on pt to n_a
---
grant select on sequence pt to n_a
---
alter default privileges for role n_a in schema public revoke usage on sequences from n_c
---
drop owned by n_a, n_b, n_c cascade
---
drop role n_a, n_b, n_c
---
create role o_a
---
create role o_b
---
grant create on schema public to o_a
---
create table base (a int primary key, b text, c int, secret text)
---
insert into base values (1, 'x', 1, 's1'), (2, 'y', 2, 's2')
---
grant select (a, b, c), update (b, c) on base to o_a
---
set role o_a
---
create view low as select a, b, c + 1 as d, c from base where c < 100
---
create view high as select a as k, b as w, d from low
---
grant select on high to o_b
---
set role o_b
---
update high set w = 'q'
---
insert into high (k, w) values (3, 'z')
---
delete from high
---
reset role
---
grant update (w) on high to o_b
---
set role o_b
---
update high set w = 'q' where k = 1 returning k, w, d
---
update high set w = 'q' from base where base.a = high.k and secret = 's1'
---
update high set k = 7
---
select * from base
---
select * from low
---
set role o_a
---
update low set b = 'r' where a = 2
---
update low set a = 5
---
insert into low (a, b) values (8, 'r')
---
reset role
---
revoke select (c) on base from o_a
---
set role o_b
---
select k from high order by 1
---
set role o_a
---
select a from low
---
reset role
---
revoke select on high from o_b
---
grant select (k) on high to o_b
---
set role o_b
---
update high set w = 'n' where d = 1
---
reset role
---
drop owned by o_a, o_b cascade
---
drop role o_a, o_b
