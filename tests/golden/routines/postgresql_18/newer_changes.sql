create table t (id int primary key, v int, twice int generated always as (coalesce(v, 0) * 2))
---
insert into t values (1, 1), (2, 2), (3, 3) returning old, old.*, old.tableoid, new, new.v
---
update t set v = 7 where id = 1 returning old.v, new.v, v
---
update t set v = v + 1 where id = 2 returning old, new.*, (select new.twice - old.twice)
---
update t as old set v = 8 where id = 1 returning old.v, new.v
---
update t set v = 9 where id = 1 returning with (old as o, new as old) o.v, old.v
---
update t set v = 9 returning with (old as o, old as p) 1
---
update t set v = 9 returning with (old as t) 1
---
insert into t values (3, 30), (4, 40) on conflict (id) do update set v = excluded.v returning old, old.twice, (select old.v), (select old is null), new.*
---
with u as (insert into t select n, n from generate_series(4, 200) n on conflict (id) do update set v = 0 returning old.v) select count(*), sum(v) from u
---
delete from t where id = 4 returning old.*, new, new.v
---
delete from t where id > 4
---
create table s (id int, n int)
---
insert into s values (2, 20), (3, null), (5, 50)
---
with m as (merge into t using s on t.id = s.id when matched and n is null then delete when matched then update set v = n when not matched by target then insert values (s.id, n) when not matched by source then update set v = -v returning t.id k, merge_action(), s, old, new, t.v, (select lower(merge_action()) || s.n)) select * from m order by k
---
merge into t using (values (6, 'x')) s (id, note) on t.id = s.id when not matched then insert (id) values (s.id) returning *
---
merge into t using s on t.id = s.id when matched then do nothing returning merge_action(), *
---
merge into t using s on t.id = s.id when not matched by source and s.n > 0 then delete
---
merge into t using s on t.id = s.id when not matched by source then delete when not matched by source then do nothing
---
merge into t using s on t.id <= s.id when not matched by source then delete returning t.id
---
merge into t using (select 1 where false) e (id) on t.id = e.id when not matched by source and t.id = 5 then delete when not matched then do nothing returning *
---
select merge_action()
---
merge into t using s on t.id = s.id when matched and merge_action() = '' then delete
---
with one as (select 1 id), m as (merge into t using one on t.id = one.id when matched then update set v = 11) select v from t where id = 1
---
with one as (select 1 id) merge into t using one on t.id = one.id when matched then update set v = v + 1 returning v, (select count(*) from one), (select v from t where id = 1)
---
create view wrong as with m as (merge into t using s on true when matched then delete returning 1) table m
---
prepare put (int, int) as merge into t using (select $1 id) s on t.id = s.id when matched then update set v = $2 when not matched then insert values ($1, $2) returning merge_action(), old.v, $2
---
execute put (7, 70)
---
execute put (7, 71)
---
do $$ declare done text; begin merge into t using s on t.id = s.id when matched then update set v = 21 returning merge_action() into done; raise notice '%', done; end $$
---
create function sync() returns table (what text, was int) begin atomic merge into t using s on t.id = s.id when not matched by source and t.id = 7 then delete when not matched then do nothing returning with (old as o) merge_action() verb, o.v; end
---
select pg_get_functiondef('sync'::regproc)
---
select * from sync()
---
create view large as select v as amount, id, v + 1 as more from t where v > 15 with check option
---
with m as (merge into large l using s on l.id = s.id when matched then update set amount = more when not matched and n > 0 then insert values (n, s.id) when not matched by source then delete returning l.*, old.more was) select * from m order by id
---
merge into large l using s on l.id = s.id when matched then update set amount = 0
---
select * from t order by id
---
create function tell() returns trigger language plpgsql as $$ begin raise notice '% % % %', tg_when, tg_op, old, new; return coalesce(new, old); end $$
---
create trigger changing instead of update on large for each row execute function tell()
---
merge into large l using s on l.id = s.id when matched then update set amount = 0 when not matched then insert values (1)
---
create trigger others instead of insert or delete on large for each row execute function tell()
---
create trigger whole after insert or update or delete on large execute function tell()
---
merge into large l using s on l.id = s.id when matched and n = 20 then update set amount = 0 when matched then delete when not matched then insert values (1) returning merge_action(), s.id, old, new
---
create table parted (id int primary key, v int) partition by range (id)
---
create table low partition of parted for values from (0) to (4)
---
create table high (v int, id int not null)
---
alter table parted attach partition high default
---
insert into parted values (1, 1), (2, 2)
---
update parted set id = 9 where id = 1 returning old.tableoid::regclass, new.tableoid::regclass, old, new
---
insert into parted values (9, 5), (0, 0) on conflict (id) do update set v = 6 returning old.tableoid::regclass, new.tableoid::regclass, old
---
with m as (merge into parted p using s on p.id = s.id when matched then update set id = n when not matched then insert values (s.id) when not matched by source then delete returning p.id, p.tableoid::regclass, old.id was, n) select * from m order by 1
---
create role merger
---
grant select (id), update, insert, delete on t to merger
---
grant select on s to merger
---
alter table t enable row level security
---
create policy seen on t using (id in (1, 2)) with check (true)
---
set role merger
---
update t set v = 1 returning old.v
---
merge into t using s on t.id = s.id when not matched and s.id = 3 then insert values (3) returning t.id
---
merge into t using s on t.id = s.id and s.id = 2 when not matched by source then delete returning old.id
---
reset role
---
drop owned by merger
---
drop role merger
---
begin read only
---
with m as (merge into t using s on t.id = s.id when matched then delete) select 1
---
rollback
---
copy t from stdin (on_error skip)
---
copy t from stdin (reject_limit 1)
---
copy t from stdin (on_error ignore, reject_limit 0)
---
copy t from stdin (on_error ignore, format binary)
---
copy t from stdin (log_verbosity loud)
---
copy t from stdin (default '\N')
---
copy t from stdin (format csv, default 'a,b')
---
copy t to stdout (default 'x')
---
copy t to stdout (on_error stop)
---
create table base (id int primary key, a int, b int, c text)
---
create table kid (not null b, extra int) inherits (base)
---
insert into base values (1, null, 0, 'x'), (2, 2, 2, 'y')
---
insert into kid values (3, 3, 3, 'z', 3)
---
alter table base add constraint later not null a not valid
---
update only base set b = 5 where id = 1
---
update only base set c = 'w' where id = 2 returning old.*, new.c
---
alter table base drop constraint if exists kid_b_not_null, drop constraint later
---
insert into kid values (4, null, 4)
---
merge into base using s on base.id = s.id when not matched by source and b = 4 then update set a = 1 returning old, new, new.tableoid::regclass
---
alter table base add ratio int generated always as (12 / b)
---
alter table base enable row level security
---
create policy listed on base using (id in (select id from s))
---
create role divider
---
grant select, update on base, s to divider
---
set role divider
---
select id, ratio from base order by 1
---
select id from only base where ratio > 1
---
update only base set a = ratio returning old.ratio
---
reset role
---
drop owned by divider
---
drop role divider
---
select ratio from base join s using (id) order by 1
---
select sum(ratio) filter (where b > 0), max(case when b > 0 then ratio end) from base
---
update only base set a = ratio from s where s.id = base.id returning a
---
delete from only base using s where s.id = base.id returning ratio
---
merge into base using s on base.id = s.id when matched then update set a = ratio returning a
---
select ratio from base tablesample bernoulli (100) where id = 3
---
create function renew() returns setof int language sql as 'merge into base using s on base.id = s.id when matched then update set a = 0 returning old.a'
---
select renew()
---
create table words (word text)
---
with m as (merge into words using (select w collate "und-x-icu" w from unnest('{a,B}'::text[]) w) s on word = w when not matched and w < 'Z' then insert values (w) returning w, w < 'Z' early) select * from m order by w
