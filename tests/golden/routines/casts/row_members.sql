create type duo as (a int, b text)
---
create table pair (a int, b text)
---
insert into pair values (1, 'x'), (2, null)
---
select (a, b) in (null), (a, b) not in (null), (a, b) = null, null <> (a, b), (a, b) < null from pair order by a
---
select (a, b) in ((1, 'x'), null), (a, b) not in (null, (3, 'y')), (a, b) in (null, null) from pair order by a
---
select (1, 'x') in (null), row(a) in (null), row(pair.*) in (null) from pair order by a
---
select a from pair where (a, b) in (null)
---
select a from pair where (a, b) not in (null)
---
select a from pair where (a, b) in (null, null, null, null, null, null, null, null, null, null, null, null, null, null, null, null, null, (1, 'x'))
---
delete from pair where (a, b) in (null) returning a
---
select (a, b) in (pair), (a, b) not in (pair, null), (a, b) in ('(2,)'::duo), (a, b) in (null::duo, '(1,x)'::duo) from pair order by a
---
select (a, b) in (row(2, null)::duo), (a, b) in (row('1', 'x')::duo, (3, 'y')), (a, b) = row(2, null)::duo from pair order by a
---
select (a, b) in ((select p from pair p where a = 2), null) from pair order by a
---
select (a, b) in (1) from pair
---
select (a, b) in ('(1,x)') from pair
---
select (a, b) in ((1, 'x', 3), null) from pair
---
select (a, a) in (pair) from pair
---
select a in ((1, 2), null) from pair
---
prepare members(duo) as select a from pair where (a, b) in ($1, (3, 'y'))
---
execute members('(2,)')
---
execute members(null)
---
prepare untyped as select a from pair where (a, b) in ($1)
---
execute untyped(null)
---
select parameter_types from pg_prepared_statements where name = 'untyped'
---
select (a, b) between (1, 'a') and (2, 'z'), (a, b) not between (0::bigint, 'a') and (2, null), (a, b) between symmetric (3, 'a') and (1, 'a'), (a, b) between null and (1, 'a') from pair order by a
---
create view listed as select (a, b) in (null) as n, (a, b) not in ((1, 'x'), null) as m, (a, b) in (pair) as w, (a, b) in (row(2.0, null)::duo) as c from pair
---
select pg_get_viewdef('listed')
---
select * from listed
---
alter type duo add attribute c int
---
select * from listed
---
select pg_get_viewdef('listed')
---
create table checked (a int, b text, check ((a, b) not in ((1, 'x'), null)))
---
insert into checked values (1, 'x')
---
insert into checked values (1, 'y') returning a
---
create view bounded as select (a, b) between (select 1, 'a') and (2, 'z') as x, (a, b) not between symmetric (0, 'a') and (select 1, 'z') as y from pair
---
select pg_get_viewdef('bounded')
