create table log (n int, t text)
---
create table acc (id int primary key, bal int)
---
insert into acc select g, 100 from generate_series(1, 5) g
---
create function mv(a int, b int, x int) returns int language plpgsql as $$
begin
  update acc set bal = bal - x where id = a;
  update acc set bal = bal + x where id = b;
  insert into log values (x, 'moved');
  return (select bal from acc where id = a);
end $$
---
select mv(1, 2, 10), mv(2, 3, 5)
---
select * from acc order by id
---
select id, mv(id, 1, 1) from acc where id > 3 order by id
---
select count(*) from log
---
create function ins(n int) returns int language plpgsql as $$ declare i int; begin insert into log values (n, 'i') returning n into i; return i; end $$
---
select ins(n) from log
---
select count(*) from log
---
insert into log select ins(9), 'x'
---
select count(*) from log
---
create function tmp() returns bigint language plpgsql as $$ declare c bigint; begin create temp table if not exists tt (a int) on commit drop; insert into tt select generate_series(1, 4); select count(*) into c from tt; drop table tt; return c; end $$
---
select tmp()
---
select tmp()
---
do $$ declare n text := 'made'; begin execute format('create table %I (a int default 5)', n); insert into made default values; raise notice '%', (select a from made); end $$
---
create function ctas(x int) returns int language plpgsql as $$ begin create table ct as select x as v, 'k'::text as k; return (select v from ct); end $$
---
select ctas(8)
---
select * from ct
---
create function inout_(inout a int, inout b text) language plpgsql as $$ begin a := a * 2; b := b || a; end $$
---
select * from inout_(4, 'q')
---
create function rec(i int) returns record language plpgsql as $$ declare r record; begin select i, 'x'::text into r; return r; end $$
---
select rec(1)
---
select * from rec(1) as t(a int, b text)
---
select * from rec(1)
---
create function recs() returns setof record language sql as 'select id, bal from acc where id < 3 order by id'
---
select * from recs() as t(a int, b int)
---
create function row_(x acc) returns int language sql as 'select x.bal + x.id'
---
select row_(acc) from acc where id = 3
---
create function row2(x acc) returns text language plpgsql as $$ begin x.bal := 0; return x::text || x.id; end $$
---
select row2(acc) from acc where id = 3
---
create function mk(i int) returns acc language plpgsql as $$ declare a acc; begin a.id := i; a.bal := i * 2; return a; end $$
---
select mk(4), (mk(4)).bal
---
select * from mk(5)
---
select a.id, m.bal from acc a, lateral mk(a.id) m where a.id < 3 order by 1
---
create function mk2(i int) returns acc language sql as 'select row(i, i)::acc'
---
select * from mk2(3)
---
select array_agg(x) from (select ins(1) as x from generate_series(1,2)) s
---
create function fib(n int) returns int language plpgsql immutable as $$ begin if n < 2 then return n; end if; return fib(n-1) + fib(n-2); end $$
---
select fib(12)
---
select g, fib(g) from generate_series(1, 6) g where fib(g) > 2
---
create table df (a int default fib(7), b int check (fib(b) < 3))
---
insert into df (b) values (2)
---
insert into df (b) values (5)
---
select * from df
---
create index on df (fib(a))
---
create function nst() returns text language plpgsql as $$ <<o>> declare x int := 1; begin declare x int := 2; begin return o.x || '-' || x || '-' || nst.found; end; end $$
---
select nst()
---
create function qv() returns text language plpgsql as $$ declare a int; b int; begin select 1, 2 into a, b; a = a + b; select a from (select 5 as a) s into b; return a || ' ' || b; end $$
---
select qv()
---
create function cnt() returns int language plpgsql as $$ declare x int := count(*) from acc; begin return x; end $$
---
select cnt()
---
create function big() returns int language plpgsql as $$ declare s int := 0; begin for i in 1..5000 loop s := s + i % 7; end loop; return s; end $$
---
select big()
---
select sum(big()) from generate_series(1,3)
---
select distinct big() from generate_series(1,3)
---
select max(big() + g) from generate_series(1,3) g group by big() % 5
---
select a.id from acc a left join acc b on big() % 5 = a.id - b.id order by 1 limit 1
---
select id from acc order by big() + id limit 1
---
select first_value(big()) over (order by id) from acc limit 1
---
select case when big() > 0 then 1 end, coalesce(null, big())
---
select exists (select 1 where big() > 1), (select big())
---
select mv.* from (select big() as q) mv
---
create function f_set() returns text language plpgsql set work_mem = '3MB' as $$ begin return current_setting('work_mem'); end $$
---
select f_set(), current_setting('work_mem')
---
create function f_sp() returns text language plpgsql set search_path = pg_catalog as $$ begin return current_schemas(false)::text; end $$
---
select f_sp(), current_schemas(false)
---
do $$ declare r record; n int := 0; begin for r in select id, bal from acc order by id loop update acc set bal = bal + 1 where id = r.id; n := n + 1; end loop; raise notice '%', n; end $$
---
select sum(bal) from acc
---
do $x$ begin execute $$select 1$$; perform pg_sleep(0.01); raise notice 'slept'; end $x$
---
create function sl(x int) returns int language plpgsql as $$ begin perform pg_sleep(0.001); return x; end $$
---
select sl(1), sl(2), ins(sl(3))
---
select count(*) from log where n = 3
---
select sum(sl(g)) from generate_series(1,4) g
---
do language sql $$ select 1 $$
---
do $$ begin savepoint x; end $$
---
do $$ begin begin commit; exception when others then null; end; end $$
