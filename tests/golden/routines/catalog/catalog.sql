create schema s
---
create type mood as enum ('a','b')
---
create table tt (a int, b text)
---
create function f1(a int, "B c" text default 'x', mood default 'a') returns int language plpgsql immutable strict as $$ begin return 1; end $$
---
create function s.f2(variadic x int[]) returns setof tt language sql stable parallel safe cost 5 rows 10 set search_path = public, s set work_mem = '4MB' as 'select * from tt'
---
create function f3(a int, out b int, inout c text) language sql security definer leakproof as 'select 1, c'
---
create function f4() returns table(p int, q text) language sql as 'select * from tt'
---
create function f5(x int) returns int language sql return x + 1
---
create procedure pr(a int, inout b int default 3, out c int) language plpgsql as $$ begin end $$
---
create procedure pr2(a int, inout b int) language plpgsql as $$ begin b := 1; end $$
---
select pg_get_functiondef(oid) from pg_proc where oid > 16383 and proname <> 'f5' order by proname
---
select proname, pg_get_function_arguments(oid), pg_get_function_identity_arguments(oid), pg_get_function_result(oid), pg_function_is_visible(oid), oid::regproc, proisstrict, provolatile, prokind, proretset, pronargs, pronargdefaults, proargmodes, proargnames, prosecdef, procost, prorows, proconfig, provariadic, proparallel from pg_proc where oid > 16383 order by proname
---
comment on function f4() is 'hello'
---
select obj_description('f4'::regproc, 'pg_proc')
---
select obj_description('f4'::regproc::oid, 'pg_proc'), 'f1(int,text,mood)'::regprocedure
---
drop type mood
---
drop table tt
---
drop schema s
---
drop schema s cascade
---
select count(*) from information_schema.routines where routine_schema = 'public'
---
select routine_name, data_type, external_language from information_schema.routines where routine_schema = 'public' order by 1
---
alter function f4() owner to current_user
---
alter function f5(int) stable
---
alter function f5(int) set search_path = public
---
alter function f5 reset all
---
select provolatile, proconfig from pg_proc where proname = 'f5'
