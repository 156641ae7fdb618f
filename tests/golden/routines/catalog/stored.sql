create schema s2
---
create function s2.five() returns int language sql as 'select 5'
---
create function dbl(n int) returns int language plpgsql immutable as $$ begin return n * 2; end $$
---
create function lab(variadic t text[]) returns text language sql immutable as $$ select array_to_string(t, '-') $$
---
create table df (a int default dbl(7), b int check (dbl(b) < 30), c int default s2.five(), d int generated always as (dbl(a)) stored)
---
create index di on df (dbl(a)) where dbl(b) > 1
---
create unique index du on df (dbl(b))
---
insert into df (b) values (2) returning *
---
insert into df (b) values (20)
---
insert into df (b) values (2)
---
select pg_get_expr(adbin, adrelid) from pg_attrdef where adrelid = 'df'::regclass order by adnum
---
select pg_get_constraintdef(oid), pg_get_constraintdef(oid, true) from pg_constraint where conrelid = 'df'::regclass
---
select pg_get_indexdef('di'::regclass), pg_get_indexdef('di'::regclass, 1, true)
---
alter function dbl(int) rename to twice
---
select pg_get_expr(adbin, adrelid) from pg_attrdef where adrelid = 'df'::regclass order by adnum
---
insert into df (b) values (3) returning *
---
select b from df where twice(a) = 28 order by b
---
create view vf as select twice(a) as t, s2.five() as f from df
---
select * from vf
---
drop function s2.five()
---
drop function twice(int)
---
drop schema s2
