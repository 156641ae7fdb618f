create table u (a int, b int, primary key (a, b))
---
create table c (a int, b int)
---
insert into u values (1, 1), (1, 2), (2, 3)
---
insert into c values (1, 1), (1, 3), (2, 4), (2, null), (3, 1)
---
select (1, 2) = (select 1, 2 where false), (1, 2) <> (select 1, 2 where false), (1, 2) < (select 1, 2 where false), row(1) = (select 1 where false)
---
select (1, 2) = (select 1, 2), (1, 2) <> (select 1, null::int), (1, 2) <> (select 2, null::int), (1, 2) < (select 1, 3)
---
select (1, 1) = (select a, b from u)
---
select (1, 1) <> (select 1, 1 from u)
---
select a, b, (a, b) = (select a, b from u where u.a = c.a order by b limit 1), (a, b) <> (select a, b from u where u.a = c.a order by b limit 1) from c order by a, b
---
select a, b from c where (a, b) >= (select a, b from u where (u.a, u.b) = (c.a, c.b)) order by a, b
---
select a, b from c where not (a, b) = (select a, b from u where a = 9)
---
select a, case when a > 1 then (a, b) > (select a, b from u where u.a = c.a) end from c order by a, b
---
delete from c where (a, b) > (select a, b from u where a = 9) returning a
