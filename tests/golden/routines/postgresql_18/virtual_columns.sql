do $$ begin execute format('alter database %I set shardforge.postgresql_version = 18', current_database()); end $$
---
create table t (id int primary key, a int, twice numeric(6, 1) generated always as (a * 2) check (twice < 100), sure int generated always as (coalesce(a, 7)) virtual)
---
insert into t values (1, 1), (2, null) returning *
---
insert into t values (3, 50)
---
insert into t values (3, 1, 1)
---
select t, twice from t where id = 1
---
select n, sure from generate_series(1, 3) n left join t on id = n order by 1
---
select id, sure, count(*) from t group by id order by sure desc
---
select * from t where twice = 2 for update
---
select x, (select y + 1) from t u (i, j, x, y) order by i
---
update t set a = sure + 1 where twice is null returning *, (select sure)
---
update t set a = 60 where id = 1
---
insert into t values (1, 5) on conflict (id) do update set a = excluded.sure + t.sure returning *
---
merge into t using (values (6)) s (n) on sure = n when matched then update set a = twice
---
alter table t add part int generated always as (10 / a)
---
insert into t values (3, 0)
---
select id, sure from t order by 1
---
select part from t
---
select part from t where a <> 0 order by 1
---
update t set id = 4 where id = 3
---
delete from t where id = 4 returning sure
---
alter table t add gap int generated always as (nullif(a, 8)) not null
---
alter table t add gap int generated always as (nullif(a, 9)) not null
---
insert into t values (5, 9)
---
alter table t add check (sure < 0)
---
alter table t alter sure type text
---
alter table t rename a to b
---
select pg_get_constraintdef(oid) from pg_constraint where conname = 't_twice_check'
---
select attname, attgenerated, pg_get_expr(adbin, adrelid) from pg_attribute join pg_attrdef on (adrelid, adnum) = (attrelid, attnum) where attrelid = 't'::regclass order by 1
---
create view v as select id, b, gap from t where gap > 1 with check option
---
insert into v values (6, 1)
---
alter table t drop gap
---
alter table t drop twice
---
alter table t alter gap set expression as (nullif(b, 8))
---
alter table t alter gap set expression as (b + 100)
---
select * from v order by 1
---
alter table t alter gap drop expression
---
alter table t alter b set expression as (1)
---
create index on t (gap)
---
create index on t ((gap + 1))
---
create index on t (b) where gap > 0
---
alter table t add unique (gap)
---
alter table t add foreign key (gap) references t
---
create statistics s on b, gap from t
---
create domain positive as int check (value > 0)
---
create function own(int) returns int immutable language sql as 'select $1'
---
create table wrong (a int, b positive generated always as (a))
---
create table wrong (a positive, b int generated always as (a))
---
create table wrong (a int, b int generated always as (own(a)))
---
create table wrong (a int generated always as (b), b int generated always as (1))
---
create table wrong (a int, b int generated always as (a) primary key)
---
create table wrong (a int, b int generated always as (a)) partition by list (b)
---
create function tell() returns trigger language plpgsql as $$ begin raise notice '% % %', tg_name, old, new; new.gap = 1; return new; end $$
---
create trigger early before update on t for each row when (old.gap > 110) execute function tell()
---
create trigger late after update on t for each row when (new.gap = 113) execute function tell()
---
update t set b = b + 1
---
select pg_get_triggerdef(oid) from pg_trigger where tgname = 'late'
---
create role virtual_reader
---
grant select (id, gap), insert on t to virtual_reader
---
alter table t enable row level security
---
create policy few on t using (gap > 110)
---
select qual from pg_policies
---
set role virtual_reader
---
select id, gap from t
---
select part from t
---
insert into t values (7, 1)
---
reset role
---
drop owned by virtual_reader
---
drop role virtual_reader
---
create table copied (like t including generated)
---
create table kid () inherits (copied)
---
insert into kid values (1, 2)
---
update copied set b = gap returning *
---
create table wrong (gap int generated always as (1) stored) inherits (copied)
---
create table whole (k int, a int, v int generated always as (a + 1), s numeric(5, 1) generated always as (a * 2) stored check (s < 50), unique (k, s)) partition by list (k)
---
create table part1 partition of whole for values in (1)
---
create table part2 partition of whole (s generated always as (a * 3) stored) for values in (2)
---
create table part3 (k int, a int, v int generated always as (a + 1) stored, s numeric(5, 1))
---
alter table whole attach partition part3 for values in (3)
---
insert into whole values (1, 1), (1, 2), (1, 3)
---
update whole set k = 2 where v = 4 returning *
---
alter table whole alter s set expression as (a * 20)
---
alter table whole alter s set expression as (1)
---
alter table whole alter s set expression as (a * 5), add w text generated always as ('n' || a::text)
---
select tableoid::regclass, * from whole order by a
---
create table referring (k int, s numeric, foreign key (k, s) references whole (k, s))
---
insert into referring values (1, 5)
---
alter table whole alter s set expression as (a * 6)
---
create table wrong partition of whole (v default 1) default
---
create table ruled (a int, g int generated always as (12 / a))
---
insert into ruled values (0)
---
create table log (g int)
---
create rule added as on insert to ruled do also insert into log values (new.g)
---
create rule changed as on update to ruled do also insert into log values (new.g - old.g)
---
insert into ruled values (1), (2)
---
update ruled set a = 3 where a = 1
---
select * from log order by 1
