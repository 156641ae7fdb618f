create table owner (id int primary key, name text, tags int[], ok bool)
---
create table wallet (id int primary key, owner_id int, balance int)
---
create table part (id int primary key) partition by range (id)
---
create table part1 partition of part for values from (0) to (2)
---
create table part2 partition of part default
---
insert into owner values (1, 'ann', '{1}', true), (2, 'bob', '{}', false), (4, 'cy', null, null)
---
insert into wallet values (1, 1, 50), (2, null, 60), (3, 2, 70)
---
insert into part values (1), (2)
---
create function is_one(int) returns bool language sql as 'select $1 = 1'
---
create function is_two(int) returns bool language plpgsql as 'begin return $1 = 2; end'
---
select w.id from wallet w left join owner o on o.id = w.owner_id where true order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where w.id = 1 order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id = 1 order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id = 2 order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id is null order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id is not null order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id is distinct from null order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id is distinct from 1 order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o is not null order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where not (o.id is null) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where not (o.id = 1 or w.id = 2) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where not (o.id = 1 and o.id is not null) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where not not o.ok order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.ok order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.ok is false order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.ok is not true order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.ok is not unknown order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id in (1, 2) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id not in (1, 5) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id = any ('{1,2}') order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id = any ('{}') order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id <> all ('{1}') order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id <> all ('{}') order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where not o.id = any ('{1}') order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where not o.id = any ('{}') order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where 1 = any (o.tags) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.tags::bigint[] = '{1}' order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id = 1 or o.name = 'bob' order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id = 1 or w.id = 2 order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id = 1 or 1 = 0 order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id = 1 or 1 = 1 order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id = 1 or 2 = 3 order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id = 1 or null order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where 'a' is null or o.name = 'ann' order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id = null order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where coalesce(o.id, 0) = 1 order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where coalesce(o.ok, false) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where case when 1 = 1 then o.id = 1 else true end order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where case when w.id = 1 then o.id = 1 end order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where upper(o.name) like 'A%' order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.name collate "C" > 'b' order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id::text = '1' order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id between 1 and 2 order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where (o.id, w.id) = (1, 1) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where (o.id, w.id) > (1, 1) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id > random() - 1 order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where is_one(o.id) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where is_two(o.id) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id = (select 1) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id in (select id from part) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id not in (select id from part) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where exists (select from part where part.id = o.id) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where not exists (select from part where part.id = o.id) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id where exists (select count(*) from part where part.id = o.id) order by 1 for update
---
select w.id from wallet w left join owner o on o.id = w.owner_id order by 1 for update of w
---
select w.id from wallet w left join owner o on o.id = w.owner_id for share of o
---
select w.id from wallet w left join owner o on o.id = w.owner_id for key share of w for no key update of o nowait
---
select w.id from wallet w left join owner o on o.id = w.owner_id where o.id = 2 for key share of w for no key update of o skip locked
---
select w.id from wallet w left join owner o on o.id = w.owner_id join wallet v on v.owner_id = o.id order by 1 for share
---
select w.id from wallet w left join owner o on o.id = w.owner_id left join wallet v on v.owner_id = o.id for share of o
---
select w.id from wallet w left join owner o on o.id = w.owner_id left join wallet v on v.owner_id = o.id where v.id = 3 for share
---
select w.id from wallet w left join (owner o join part p on p.id = o.id) on o.id = w.owner_id where p.id = 1 for update
---
select w.id from wallet w left join (owner o join part p on p.id = o.id) on o.id = w.owner_id where p.id = 1 or o.id = 2 for update
---
select w.id from wallet w left join (owner o left join part p on p.id = o.id) on p.id = w.owner_id where o.id = 1 for update
---
select w.id from wallet w left join part p on p.id = w.id for update
---
select w.id from wallet w left join part p on p.id = w.id where p.id = 2 for update
---
select w.id from owner o right join wallet w on o.id = w.owner_id for update
---
select w.id from owner o right join wallet w on o.id = w.owner_id where o.id = 2 for update
---
select w.id from wallet w full join owner o on o.id = w.owner_id for update of w
---
select w.id from wallet w full join owner o on o.id = w.owner_id where w.id > 1 order by 1 for update of w
---
select w.id from wallet w full join owner o on o.id = w.owner_id where w.id > 1 for update
---
select o.id from wallet w full join owner o on o.id = w.owner_id where o.id > 1 order by 1 for update of o
---
select w.id from wallet w full join owner o on o.id = w.owner_id where w.id > 1 and o.id > 1 for update
---
select id from wallet full join owner using (id) where id = 1 for update
---
select j.name from (wallet left join owner using (id)) j for update
---
select j.name from (wallet left join owner using (id)) j where name = 'ann' for update of owner
---
select j.name from (wallet join owner using (id)) j for update of j
---
select w.id, tag from wallet w left join (values (1, 'gold'), (2, 'tin')) t (id, tag) on t.id = w.id order by 1 for update
---
select w.id, one from wallet w left join (select 1 as one) t on one = w.id order by 1 for update of t
---
select w.id from wallet w left join (select 1 as one limit 1) t on one = w.id for update
---
select w.id from wallet w left join (select 1 as one limit 1) t on one = w.id where one = 1 for update of t
---
select w.id, g from wallet w left join generate_series(1, 2) g on g = w.id order by 1 for update
---
select w.id, g from wallet w left join (select * from generate_series(1, 2) g) s on g = w.id order by 1 for update
---
with c as (select * from owner) select w.id, name from wallet w left join c on c.id = w.owner_id order by 1 for update
---
select w.id from wallet w left join (select * from owner) o on o.id = w.owner_id for update
---
select w.id from wallet w left join (select * from owner) o on o.id = w.owner_id where name = 'bob' for update
---
select w.id from wallet w left join (select * from owner order by id limit 2) o on o.id = w.owner_id for update of o
---
select w.id from wallet w left join (select * from owner order by id limit 2) o on o.id = w.owner_id where name = 'bob' for update of o skip locked
---
select w.id from wallet w left join (select * from (select * from owner limit 5) x) o on o.id = w.owner_id for update
---
select w.id, name from wallet w left join (select * from owner for update) o on o.id = w.owner_id order by 1
---
select w.id, name from wallet w left join (select * from owner for share) o on o.id = w.owner_id order by 1 for update of w
---
select w.id from wallet w left join lateral (select * from owner where id = w.owner_id) o on true for update
---
select w.id from wallet w left join lateral (select * from owner where id = w.owner_id) o on true where o.id = 2 for update
---
select * from (select w.id, name from wallet w left join owner o on o.id = w.owner_id for update) s
---
select * from (select w.id, name from wallet w left join owner o on o.id = w.owner_id for update) s where name = 'bob'
---
select * from (select w.id, name from wallet w left join owner o on o.id = w.owner_id limit 5 for update) s where name = 'bob'
---
select s.id from (select w.id, name from wallet w left join owner o on o.id = w.owner_id for update) s join owner x using (name)
---
select s.id from (select w.id, name from wallet w left join owner o on o.id = w.owner_id) s join owner x using (name) order by 1 for update
---
select * from (select w.id, name || '!' as shout from wallet w left join owner o on o.id = w.owner_id) s where shout = 'bob!' for update
---
select * from (select w.id, coalesce(name, '') as name from wallet w left join owner o on o.id = w.owner_id) s where name = 'bob' for update
---
with unused as (select from wallet w left join owner o on o.id = w.owner_id for update) select 1
---
with c as (select w.id, name from wallet w left join owner o on o.id = w.owner_id for update) select * from c where name = 'bob'
---
update wallet set balance = 0 where id in (select w.id from wallet w left join owner o on o.id = w.owner_id for update)
---
update wallet set balance = 1 where id in (select w.id from wallet w left join owner o on o.id = w.owner_id where o.id = 1 for update) returning id
---
create view owned as select w.id, o.name from wallet w left join owner o on o.id = w.owner_id
---
select id from owned for update
---
select id from owned where name = 'bob' for no key update skip locked
---
create view hidden with (security_barrier) as select w.id, o.name from wallet w left join owner o on o.id = w.owner_id
---
select id from hidden where name = 'bob' for update
---
select id from hidden where upper(name) = 'BOB' for update
---
create view locking as select w.id, o.name from wallet w left join owner o on o.id = w.owner_id for update
---
select pg_get_viewdef('locking')
---
select id from locking
---
select id from locking where name = 'ann'
---
create view counted as select count(*) from owner
---
create materialized view frozen as select * from owner
---
create view counted_locked as select * from counted for update
---
select * from counted_locked
---
create view frozen_locked as select * from frozen for update
---
select * from frozen_locked
---
create function quoted() returns setof int language sql as 'select w.id from wallet w left join owner o on o.id = w.owner_id for update'
---
select quoted()
---
create function standard(int) returns setof int language sql begin atomic select w.id from wallet w left join owner o on o.id = w.owner_id for update; end
---
select standard(1)
---
create function by_owner(wanted int) returns setof int language plpgsql as 'begin return query select w.id from wallet w left join owner o on o.id = w.owner_id where wanted is null or o.id = wanted for update; end'
---
select by_owner(2)
---
select by_owner(null)
---
create function clear_frozen() returns void language sql as 'delete from frozen'
---
select clear_frozen()
---
create table booking (during int4range, n int, constraint apart exclude using gist (during with &&))
---
create function book() returns void language sql as $$ insert into booking values (int4range(1, 2), 1) on conflict on constraint apart do update set n = 2 $$
---
select book()
---
create function upsert() returns void language sql as $$ insert into booking values (null, 1) on conflict (n) do nothing $$
---
select upsert()
---
create materialized view unfilled as select 1 as one with no data
---
create function unlockable() returns void language sql as $$ select from unfilled, frozen, counted for update $$
---
create rule noted as on delete to part1 do also select w.id from wallet w left join owner o on o.id = w.owner_id for update
---
prepare never as select w.id from wallet w left join owner o on o.id = w.owner_id for update
---
execute never
---
prepare maybe (int) as select w.id from wallet w left join owner o on o.id = w.owner_id where $1 is null or o.id = $1 for update
---
execute maybe (1)
---
execute maybe (null)
---
prepare among (int[]) as select w.id from wallet w left join owner o on o.id = w.owner_id where o.id = any ($1) order by 1 for update
---
execute among ('{1,2}')
---
explain select w.id from wallet w left join owner o on o.id = w.owner_id for update
---
begin
---
declare refused cursor for select w.id from wallet w left join owner o on o.id = w.owner_id for update
---
rollback
---
begin
---
declare reduced cursor for select w.id from wallet w left join owner o on o.id = w.owner_id where o.id > 0 order by 1 for update
---
fetch all from reduced
---
commit
---
values (1) for share
---
select 1 union select 2 for key share
---
create view named as select * from owner
---
begin
---
declare repeated cursor for select o.id, w.id from named o, wallet w where o.id < 3 order by 2, 1 for update of o
---
fetch all from repeated
---
rollback
---
do $$ declare r record; begin for r in select id, g from owner, generate_series(1, 2) g order by 1, 2 for update loop raise notice '%', r; end loop; end $$
---
do $$ declare r record; begin for r in select g from generate_series(1, 3) g left join (select * from generate_series(1, 3) h limit 5) t on h = g where h > 0 order by 1 for update loop raise notice '%', r; end loop; end $$
