create domain positive as int check (value > 0)
---
create type span as (low positive, high int)
---
create domain rising as span check ((value).low < (value).high)
---
create table measured (n positive, plain int, many positive[], s span)
---
insert into measured values (1, 2, '{3}', '(4,5)')
---
create function least_positive() returns positive language sql as 'select 1'
---
select pg_typeof(n), pg_typeof(plain), pg_typeof(many), pg_typeof((s).low), pg_typeof((s).high), pg_typeof(n + 1) from measured
---
select pg_typeof(coalesce(n, 2::positive)), pg_typeof(coalesce(n, 2)), pg_typeof(greatest(n, n)), (select pg_typeof(n)) from measured
---
select pg_typeof(case when plain > 1 then n else n end), pg_typeof(case when plain > 1 then n end) from measured
---
select pg_typeof(m), pg_typeof(least_positive()), pg_typeof('{1}'::positive[]) from (select n as m from measured) s
---
select pg_typeof(n), count(*) from measured group by pg_typeof(n)
---
select pg_typeof((plain - 2)::positive) from measured
---
create view typed as select pg_typeof(n) as name from measured
---
select name, pg_get_viewdef('typed') from typed
---
select json_populate_record(row(1, 2)::rising, '{"high": 3}')
---
select json_populate_record(row(1, 2)::rising, '{"high": 0}')
---
select * from jsonb_populate_record(null::rising, '{"low": 2, "high": 1}')
---
select * from jsonb_populate_record(null::rising, '{"low": 0, "high": 1}')
---
select * from json_populate_recordset(null::rising, '[{"low": 1, "high": 2}, {"low": 2, "high": 3}]')
---
select * from json_populate_recordset(null::rising, '[{"low": 1, "high": 2}, {"low": 3, "high": 3}]')
---
select jsonb_populate_recordset(row(5, 6)::rising, '[{"low": 7}]')
---
create type shade as enum ('dark')
---
create type _shade as enum ('light')
---
select 'light'::_shade, '{dark}'::shade[], (select typname from pg_type where oid = 'shade[]'::regtype)
---
create domain _shade as int
---
drop type _shade
---
create domain pg_temp.lower as int
---
select lower(1)
---
select pg_temp.lower(1)
---
create table asked (q tsquery)
---
insert into asked values ('b & c'), ('zz'), ('a | b'), ('a'), ('!a'), ('a <-> b'), ('a <2> b'), ('b'), ('a & b & c'), ('aa & b'), ('c')
---
select array_agg(q order by q), count(*) filter (where q < 'a & b') from asked
---
create index on asked (q)
---
select q from asked where q between 'zz' and 'b & c' order by q desc limit 4
---
select q from asked where q = 'a | b'
---
select tsquery_cmp('zz', '!a'), 'zz'::tsquery < '!a', array['zz'::tsquery] < array['!a'::tsquery]
---
select count(*) from generate_series(9e131071, 9e131071, 1e131071)
---
select has_column_privilege('pg_class', 'relname', 'select'), has_column_privilege('pg_class', 500::int2, 'select')
---
select has_column_privilege('pg_class', 'absent', 'select')
---
create table "odd""name" (place point, n int)
---
select 'odd"name'::regclass
---
create index near on "odd""name" using gist (place)
---
select pg_index_column_has_property('near'::regclass, 1, 'distance_orderable')
---
select relfilenode as before into stored from pg_class where relname = 'asked_q_idx'
---
reindex index asked_q_idx
---
select relfilenode = before from pg_class, stored where relname = 'asked_q_idx'
---
create table by_index () using gin
---
set default_table_access_method = hash
---
create sequence astray owned by pg_type.typname
---
create table nested (n int)
---
create table nesting (inner_row nested)
---
alter table nested alter n type nesting
---
begin
---
lock asked in share mode
---
insert into asked values ('d')
---
select relation::regclass, mode from pg_locks where relation = 'asked'::regclass and virtualtransaction = (select virtualtransaction from pg_locks where transactionid = pg_current_xact_id()::xid) order by 2
---
rollback
---
create function mixed() returns void language plpgsql as $$declare c cursor (a int, b int) for select a + b; begin open c(b := 1, 2); end$$
---
create function counted(r measured) returns void language plpgsql as $$begin get diagnostics r = row_count; end$$
---
create function silent(q text) returns setof int language plpgsql as $$begin return query execute q; end$$
---
select silent('select 1 into made')
---
select silent('update measured set plain = 3')
---
select silent('update measured set plain = 3 returning plain')
---
select silent('select 1 where false')
---
create function on_event(n int) returns event_trigger language plpgsql as $$begin end$$
---
create function on_event() returns event_trigger language plpgsql as $$begin return; end$$
---
create function rewriting() returns trigger language plpgsql as $$begin delete from added; return null; end$$
---
create trigger rewriting after insert on nested referencing new table as added execute function rewriting()
---
insert into nested values (1)
---
select c.* from (values (row(1, 'x'::text))) v(r), coalesce(r) as c(a int, b text)
---
select c.* from (values (row(1, 2))) v(r), coalesce(r) as c(a int, b text)
---
select c.a + 1 from (values (row(1)), (null)) v(r), coalesce(r) as c(a int)
---
select * from coalesce(row(7)) as c(a int)
---
create table knows (n int, own bool generated always as (tableoid = 'knows'::regclass) stored)
---
insert into knows values (1)
---
select * from knows
