create table item (id int primary key, n int)
---
create table seen (id int, xid xid, place tid)
---
create function facts() returns trigger language plpgsql as $$ declare me text := (txid_current() % 4294967296)::text; begin
  raise notice '% % % old: own %, shown %, xmax %, in %; new: own %, in %', tg_when, tg_op, coalesce(old.id, new.id),
    old.xmin::text = me, old.xmin = (select xid from seen where id = old.id), old.xmax::text = me, old.tableoid::regclass,
    new.xmin::text = me, new.tableoid::regclass;
  return coalesce(new, old); end $$
---
create trigger a after insert or update or delete on item for each row execute function facts()
---
insert into item values (1, 0), (2, 0), (3, 0), (4, 0)
---
insert into seen select id, xmin, ctid from item
---
begin
---
update item set n = n where id = 1
---
update item set n = n where id <= 2
---
commit
---
create trigger b before insert or update or delete on item for each row execute function facts()
---
begin
---
update item set id = 5 where id = 3
---
update item set id = 3 where id = 5
---
delete from item where id = 3
---
rollback
---
begin
---
insert into item values (3, 1) on conflict (id) do update set n = 1
---
insert into item values (3, 1) on conflict (id) do update set n = 1
---
rollback
---
begin
---
merge into item using (values (3), (4), (6)) s (id) on s.id = item.id when matched and s.id = 3 then update set n = 9 when matched then delete when not matched then insert values (s.id, 0)
---
delete from item where id = 3
---
rollback
---
drop trigger a on item
---
drop trigger b on item
---
create constraint trigger c after update or delete on item deferrable initially deferred for each row execute function facts()
---
begin
---
update item set n = 5 where id = 3
---
update item set n = 0 where id = 3
---
delete from item where id >= 3
---
set constraints all immediate
---
rollback
---
drop trigger c on item
---
create table child (id int primary key, item int references item on delete cascade on update cascade)
---
insert into child values (11, 1), (12, 1)
---
insert into seen select id, xmin, ctid from child
---
create trigger a after update or delete on child for each row execute function facts()
---
begin
---
update item set id = 10 where id = 1
---
delete from item where id = 10
---
rollback
---
drop table child
---
create table part (id int, n int) partition by range (id)
---
create table low partition of part for values from (0) to (30)
---
create table high (n int, id int)
---
alter table part attach partition high default
---
create trigger a after insert or update or delete on part for each row execute function facts()
---
insert into part values (21, 0), (31, 0)
---
insert into seen select id, xmin, ctid from part
---
begin
---
update part set n = 1 where id = 31
---
update part set id = 32 where id = 21
---
rollback
---
drop trigger a on part
---
create function places() returns trigger language plpgsql as $$ declare before alias for old; found_n int; begin
  if tg_when = 'BEFORE' then
    execute format('select n from %s where ctid = $1', before.tableoid::regclass) into found_n using OLD . "ctid";
    raise notice 'old % new % %', found_n, new.ctid, pg_typeof(old.cmin) || ' ' || pg_typeof(new.cmax);
  else
    for i in 1..2 loop found_n := (new.xmax::text = '0' or true)::int + i; end loop;
    raise notice 'new % %', (select n from part where ctid = new.ctid and tableoid = new.tableoid), found_n;
  end if;
  return new; end $$
---
create trigger a after insert or update on part for each row execute function places()
---
create trigger b before update on part for each row execute function places()
---
update part set n = id + 100 where id = 31
---
insert into part values (22, 7)
---
drop trigger a on part
---
drop trigger b on part
---
create function told() returns trigger language plpgsql as $$ begin raise notice '% %', tg_name, coalesce(old.id, new.id); return coalesce(new, old); end $$
---
create trigger first_change after update on item for each row when (old.xmin::text <> (txid_current() % 4294967296)::text) execute function told()
---
create trigger rewritten after update on item for each row when (old.xmin = new.xmin and new.ctid is not null) execute function told()
---
create trigger early before update on item for each row when (old.xmin = old.xmax and old.cmin is not null) execute function told()
---
create trigger in_high after update on part for each row when (new.tableoid = 'high'::regclass and old.ctid is not null) execute function told()
---
begin
---
update item set n = 1 where id = 1
---
update item set n = 1 where id = 1
---
commit
---
update part set n = 0
---
alter table item rename n to amount
---
alter table item add spare int
---
alter table item drop spare
---
alter table item alter amount type bigint
---
select pg_get_triggerdef(oid), pg_get_triggerdef(oid, true) from pg_trigger where tgrelid in ('item'::regclass, 'low'::regclass) order by tgname
---
update item set amount = 2 where id = 1
---
drop trigger first_change on item
---
drop trigger rewritten on item
---
drop trigger early on item
---
drop trigger in_high on part
---
create trigger bad before update on item for each row when (new.xmin is null) execute function told()
---
create trigger bad before insert on item for each row when (new.tableoid > 0) execute function told()
---
create trigger bad after insert on item for each row when (old.tableoid > 0) execute function told()
---
create trigger bad after delete on item for each row when (new.xmax is null) execute function told()
---
create trigger bad after update on item for each statement when (old.cmin is null) execute function told()
---
create trigger bad after update on item for each row when (xmin is null) execute function told()
---
create function unstored() returns trigger language plpgsql as $$ begin raise notice '% % %', tg_level, old.ctid, new.tableoid; return new; end $$
---
create view shown as select * from item
---
create trigger i instead of update on shown for each row execute function unstored()
---
create trigger s after update on shown execute function unstored()
---
update shown set amount = 3 where id = 1
---
create function assigns() returns trigger language plpgsql as $$ begin new.xmin := 1; return new; end $$
---
create trigger w before insert on item for each row execute function assigns()
---
insert into item values (9, 9)
---
drop trigger w on item
---
drop view shown
---
create table log (what text)
---
create table note (body text, gone bool default false)
---
insert into note values ('a'), ('a'), ('b'), ('c')
---
create rule soft as on delete to note do instead update note set gone = true where ctid = old.ctid
---
delete from note where ctid = (select min(ctid) from note where body = 'a')
---
create view notes as select body from note
---
delete from notes where body = 'c'
---
select * from note order by 1, 2
---
create rule logged as on update to item where old.xmin::text <> (txid_current() % 4294967296)::text do also insert into log values (concat_ws(' ', old.id, old.tableoid::regclass, new.xmin = old.xmin, new.ctid = old.ctid))
---
begin
---
update item set amount = 4 where id = 1
---
update item set amount = 5 where id <= 2
---
commit
---
create rule added as on insert to item do also insert into log values (concat_ws(' ', new.id, new.xmin is null, new.ctid is null))
---
insert into item values (7, 0)
---
insert into item values (8, 0), (9, 0)
---
create rule spared as on delete to part where tableoid = 'high'::regclass do instead nothing
---
delete from part
---
select id from part
---
select * from log order by 1
---
select definition from pg_rules where schemaname = 'public' order by rulename
---
create rule bad as on update to notes do instead insert into log values (old.xmin)
---
create rule bad as on insert to item do also insert into log values (old.xmin)
---
create table shape (id int primary key, low int, high int)
---
insert into shape values (1, 10, 20)
---
create view boxes as select id, low as xmin, high as xmax from shape
---
create function widen() returns trigger language plpgsql as $$ begin new.xmax := new.xmax + 1; raise notice '% % % %', old.xmin, new.xmin, new.xmax, old.ctid; return new; end $$
---
create trigger i instead of update on boxes for each row execute function widen()
---
update boxes set xmin = 11
---
drop trigger i on boxes
---
create rule moved as on update to boxes do instead update shape set low = new.xmin where low = old.xmin
---
create rule added as on insert to boxes do instead insert into shape values (new.id, new.xmin, new.xmax)
---
update boxes set xmin = 12
---
insert into boxes values (2, 3, 4)
---
select * from shape order by 1
