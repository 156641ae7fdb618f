begin
---
create role gardener
---
create role visitor
---
grant create on schema public to gardener
---
create table plant (id int, height int)
---
insert into plant values (1, 10), (2, 20)
---
alter table plant owner to gardener
---
create function measured(n int) returns int immutable language plpgsql as $$ begin if current_user <> 'gardener' then raise exception 'run by another role'; end if; perform set_config('application_name', 'planted', false); return n; end $$
---
set application_name = 'before'
---
create index on plant (measured(height)) where measured(id) > 0
---
reindex table plant
---
alter table plant add exclude using btree (measured(id) with =)
---
alter table plant alter height type int using case when current_user = 'gardener' then 0 else height + 1 end
---
alter table plant add primary key (id)
---
select height, current_user = session_user, current_setting('application_name') from plant order by id
---
create function sly(task text) returns int language plpgsql as $$ begin execute task; return 1; end $$
---
create table task (text text)
---
insert into task values ('select 1')
---
create materialized view done as select sly(text) from task
---
create table later (id int primary key, other int references later deferrable initially deferred)
---
savepoint tasks
---
update task set text = 'create temp table plant (id int)'
---
refresh materialized view done
---
rollback to tasks
---
update task set text = 'declare kept cursor with hold for select 1'
---
refresh materialized view done
---
rollback to tasks
---
update task set text = 'prepare planted as select 1'
---
refresh materialized view done
---
rollback to tasks
---
update task set text = 'insert into later values (1, 1)'
---
refresh materialized view done
---
rollback to tasks
---
grant gardener to visitor with admin option
---
revoke admin option for gardener from visitor
---
select pg_has_role('visitor', 'gardener', 'member'), pg_has_role('visitor', 'gardener', 'member with admin option')
---
set role visitor
---
select role_name from information_schema.enabled_roles order by role_name::text
---
select * from information_schema.applicable_roles
---
reset role
---
revoke gardener from visitor
---
create sequence ticket
---
select nextval('ticket')
---
create schema closed
---
create function alike(int, int) returns bool language sql as 'select $1 = $2'
---
create aggregate summed(int) (sfunc = int4pl, stype = int)
---
revoke execute on function summed(int) from public
---
grant select (height) on plant to visitor
---
alter table plant drop column height
---
alter default privileges for role gardener revoke insert on tables from gardener
---
grant usage on schema pg_toast to visitor
---
revoke usage on schema information_schema from public
---
select has_schema_privilege('visitor', 'pg_toast', 'usage'), has_function_privilege('visitor', 'summed(int)', 'execute')
---
set role gardener
---
create table grown as select 1 as id
---
create materialized view grown_too as select 1 as id
---
refresh materialized view grown_too
---
create operator === (leftarg = int, rightarg = int, function = alike)
---
drop operator === (int, int)
---
savepoint refused
---
select lastval()
---
rollback to refused
---
create function tight(int) returns bool leakproof language sql as 'select true'
---
rollback to refused
---
create operator closed.=== (leftarg = int, rightarg = int, function = alike)
---
rollback to refused
---
select count(*) from information_schema.tables
---
rollback to refused
---
set role visitor
---
select count(*) from plant
---
rollback to refused
---
reset role
---
create role blank password 'SCRAM-SHA-256$4096:6E+Z9NmQ8McmyQUPKsQ/eA==$pl5CQjqZgVXFyGW6PhJB6fPiKNm4JC3KOi5NWeIyXdQ=:3OmWEA56SUWwak9J5uDGh8PoIJhKmmWFuwapmPMrzBA='
---
rollback
---
create table account (note text)
---
insert into account values ('lasting')
---
create temp table account (note text)
---
insert into account values ('temporary')
---
create function peek() returns text language sql set search_path = public, pg_temp as 'select note from account'
---
select peek(), note from account
---
set search_path = public, pg_temp
---
select note, (select note from pg_temp.account), (null::account).note from account
---
select (current_schemas(true))[1:2], cardinality(current_schemas(false))
---
set search_path = pg_temp, public
---
create table brief (id int)
---
select relpersistence from pg_class where relname = 'brief'
---
reset search_path
---
create table brief as select 7 as id
---
select (select count(*) from public.brief), (select count(*) from pg_temp.brief)
---
create table crate (id int, width int, depth int, color text)
---
insert into crate values (1, 2, 3, 'red')
---
create function crates() returns setof crate language sql as 'select * from crate'
---
create view wide as select id, depth from crates()
---
create view colored as select (crates()).color
---
alter table crate drop column depth
---
alter table crate drop column color
---
alter table crate alter depth type bigint
---
alter table crate rename depth to deepness
---
alter table crate drop column width
---
alter table crate rename color to paint
---
select * from wide, colored
---
create view bare as select from crate group by id
---
select count(*) from bare
---
create type mood as enum ('calm')
---
begin
---
alter type mood add value 'wild'
---
select enum_first(null::mood), enum_range(null, 'calm'::mood)
---
select enum_last(null::mood)
---
rollback
---
create materialized view ids as select id from crate
---
create unique index on ids (id)
---
insert into crate select * from crate
---
refresh materialized view concurrently ids
---
create function near(int, int) returns bool language sql as 'select true'
---
create operator ~=~ (leftarg = int, rightarg = int, function = near)
---
create or replace function near(int, int) returns bool language sql as 'select abs($1 - $2) < 2'
---
select 1 ~=~ 5
---
begin
---
create role reader
---
grant create on schema public to reader
---
grant select (id, tableoid) on crate to reader
---
set role reader
---
select distinct tableoid::regclass, has_column_privilege('crate', 'tableoid', 'select') from crate
---
create table like_crate (like crate)
---
rollback
