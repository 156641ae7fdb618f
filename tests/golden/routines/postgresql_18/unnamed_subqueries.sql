create table t (a int primary key, b text)
---
insert into t select * from (values (1, 'x'), (2, 'y'))
---
select * from (select 1 a), (select 2 a), lateral (select 3)
---
select a from (select 1 a), (select 2 a)
---
select unnamed_subquery.a from (select 1 a)
---
select unnamed_subquery from (select 1 a)
---
select a, count(*) from (select 1 a)
---
select * from (select 1 a), (select 2 b) unnamed_subquery
---
select * from t left join lateral (select a + 1 c where a > 1) on true order by 1
---
select * from (select * from t) order by a for update
---
select * from (select * from t) for update of unnamed_subquery
---
update t set b = c from (select 1 k, 'z' c) where a = k returning *
---
merge into t using (select 3 k) on a = k when not matched then insert values (k)
---
delete from t using (select 3 k) where a = k returning *
---
create view v (p, q, r) as select * from (select a from t), (select 5 a), (select 6 a) unnamed_subquery
---
select * from v order by 1
---
select pg_get_viewdef('v')
---
create view w as select a, c from t join (select 1 a, 7 c) using (a) where exists (select from (select c d) where d > a)
---
create view x as select * from (select 1 a, 2 b) full join (select 3 a, 4 c) using (a) natural left join (select 4 c)
---
create view y as select * from ((select 1 a) join (select 1 a, 2 b) using (a)) j
---
create function f() returns int begin atomic select max(c) from t, (select 8 c); end
---
create table log (n int)
---
create rule r as on insert to t do also insert into log select c + new.a from (select 10 c)
---
create policy p on t using (a in (select k from (select 1 k), (select 2)))
---
alter table t add c int
---
insert into t values (4)
---
select *, f() from w, x, y, log order by 3
---
select pg_get_functiondef('f'::regproc), (select qual from pg_policies)
