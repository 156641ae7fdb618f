create table acc (id int primary key, bal numeric, updated timestamptz)
---
create table hist (id serial primary key, acc int, delta numeric)
---
create function h() returns trigger language plpgsql as $$ begin insert into hist (acc, delta) values (new.id, new.bal - old.bal); return new; end $$
---
create trigger h before update on acc for each row when (old.* is distinct from new.*) execute function h()
---
insert into acc select g, 100 from generate_series(1, 3) g
---
update acc set bal = bal + id
---
update acc set bal = bal
---
select acc, delta from hist order by id
---
with u as (update acc set bal = 0 where id = 1 returning *) select id, bal from u
---
with i as (insert into acc values (9, 9) returning id) insert into hist (acc, delta) select id, 1 from i returning acc
---
select acc, delta from hist order by id
---
create function rec() returns trigger language plpgsql as $$ begin if pg_trigger_depth() < 3 then update acc set bal = bal + 1 where id = new.id; end if; return null; end $$
---
create trigger rec after update on acc for each row execute function rec()
---
update acc set bal = 50 where id = 2
---
select bal from acc where id = 2
---
create function fail() returns trigger language plpgsql as $$ begin raise exception 'no % on %', tg_op, tg_table_name using errcode = '23514'; end $$
---
create trigger zfail before delete on acc for each row execute function fail()
---
delete from acc
---
select count(*) from acc
---
begin
---
savepoint a
---
delete from acc
---
rollback to a
---
insert into acc values (20, 1)
---
commit
---
select count(*) from acc
---
create table moved (like acc)
---
create function arch() returns trigger language plpgsql as $$ begin insert into moved select old.*; return old; end $$
---
create trigger a_arch before delete on acc for each row execute function arch()
---
drop trigger zfail on acc
---
delete from acc where id = 3
---
select id, bal from moved
---
create function keys() returns trigger language plpgsql as $$ begin new.id := new.id + 1000; return new; end $$
---
create trigger keys before update of bal on acc for each row when (new.bal < 0) execute function keys()
---
update acc set bal = -1 where id = 2 returning id
---
select id from acc order by id
---
create table logt (x text)
---
create function dynlog() returns trigger language plpgsql as $$ begin execute format('insert into logt select %L || ($1).id', tg_argv[0]) using new; return null; end $$
---
create trigger dyn after insert on acc for each row execute function dynlog('n-')
---
insert into acc values (30, 1), (31, 2)
---
select * from logt
---
alter table acc add column extra text default 'e'
---
update acc set extra = 'f' where id = 30 returning extra
---
select count(*) from hist
---
alter table acc disable trigger all
---
insert into acc values (40, 1)
---
select count(*) from logt
---
create table p (id int primary key)
---
create table c (id int primary key, p int references p)
---
alter table c disable trigger all
---
insert into c values (1, 99)
---
alter table c enable trigger all
---
insert into c values (2, 99)
---
drop table acc cascade
---
select count(*) from pg_trigger where not tgisinternal
