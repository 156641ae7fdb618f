create table t (id int primary key, v text, n int default 0, at timestamptz)
---
create function touch() returns trigger language plpgsql as $$ begin new.at := '2020-01-01'; new.n := new.n + 1; return new; end $$
---
create trigger touch before insert or update on t for each row execute function touch()
---
insert into t (id, v) values (1, 'a'), (2, 'b') returning id, n, at is not null
---
update t set v = v || '!' where id = 1 returning *
---
select id, v, n from t order by id
---
create table audit (op text, id int, old jsonb, new jsonb, who text, lvl text, wh text, args text[])
---
create function aud() returns trigger language plpgsql as $$ begin insert into audit values (tg_op, coalesce(new.id, old.id), to_jsonb(old) - 'at', to_jsonb(new) - 'at', tg_name || tg_table_name || tg_table_schema, tg_level, tg_when, tg_argv[0:1]); return null; end $$
---
create trigger aud after insert or update or delete on t for each row execute function aud('x', 1)
---
insert into t values (3, 'c')
---
update t set n = 10 where id > 1
---
delete from t where id = 2
---
select * from audit
---
insert into t values (3, 'dup') on conflict (id) do update set v = excluded.v || t.v
---
insert into t values (3, 'dup') on conflict do nothing
---
select op, id, new->>'v' from audit offset 4
---
create function skip() returns trigger language plpgsql as $$ begin if new.v = 'skip' then return null; end if; return new; end $$
---
create trigger a_skip before insert on t for each row execute function skip()
---
insert into t (id, v) values (10, 'skip'), (11, 'keep'), (12, 'skip') returning id
---
create function nodel() returns trigger language plpgsql as $$ begin if old.id = 11 then return null; end if; return old; end $$
---
create trigger nodel before delete on t for each row execute function nodel()
---
delete from t where id in (3, 11) returning id
---
select id from t order by id
---
create function stmt() returns trigger language plpgsql as $$ begin raise notice '% % % % %', tg_name, tg_when, tg_op, tg_level, new is null; return null; end $$
---
create trigger s1 before insert or update or delete or truncate on t execute function stmt()
---
create trigger s2 after insert or update or delete or truncate on t for each statement execute procedure stmt()
---
insert into t (id) values (20), (21)
---
update t set v = 'x' where false
---
insert into t (id) values (20) on conflict (id) do update set v = 'y'
---
delete from t where id >= 20
---
create trigger w after update of v on t for each row when (old.v is distinct from new.v and new.id > 0) execute function stmt()
---
update t set v = v
---
update t set n = 5
---
update t set v = v || 'z'
---
select pg_get_triggerdef(oid) from pg_trigger where not tgisinternal order by tgname
---
select pg_get_triggerdef(oid, true) from pg_trigger where tgname = 'w'
---
select tgname, tgtype, tgenabled, tgnargs, tgattr, tgargs from pg_trigger where tgrelid = 't'::regclass and not tgisinternal order by 1
---
alter table t disable trigger s1
---
delete from t where false
---
alter table t disable trigger user
---
delete from t where false
---
alter table t enable trigger user
---
alter table t disable trigger nope
---
alter trigger s1 on t rename to s0
---
drop trigger s1 on t
---
drop trigger if exists s1 on t
---
drop trigger s0 on t
---
drop trigger if exists s0 on nope
---
truncate t
---
drop function stmt()
---
drop function stmt() cascade
---
select tgname from pg_trigger where tgrelid = 't'::regclass and not tgisinternal order by 1
---
create trigger bad before insert on t for each row execute function nofunc()
---
create function notrig() returns int language sql as 'select 1'
---
create trigger bad before insert on t for each row execute function notrig()
---
create trigger touch before insert on t for each row execute function touch()
---
create trigger bad before insert on t for each row when (old.id = 1) execute function touch()
---
create trigger bad before insert on t when (new.id = 1) execute function touch()
---
create trigger bad instead of insert on t for each row execute function touch()
---
select touch()
---
create function tot() returns trigger language plpgsql as $$ declare a bigint; begin select sum(n) into a from fresh; raise notice '% rows, sum %', (select count(*) from fresh), a; return null; end $$
---
create trigger tt after insert on t referencing new table as fresh for each statement execute function tot()
---
insert into t (id, n) select g, g from generate_series(100, 104) g
---
create function diff() returns trigger language plpgsql as $$ begin raise notice '%', (select string_agg(o.id || ':' || o.n || '>' || f.n, ',' order by o.id) from was o join fresh f using (id)); return null; end $$
---
create trigger td after update on t referencing new table as fresh old table as was for each statement execute function diff()
---
update t set n = n * 2 where id < 103
---
create table parent (id int primary key)
---
create table child (id int primary key, p int references parent on delete cascade on update cascade)
---
create trigger c after delete or update on child for each row execute function chk()
---
create function chk() returns trigger language plpgsql as $$ begin raise notice '% % %', tg_op, old.id, old.p; return null; end $$
---
create trigger c after delete or update on child for each row execute function chk()
---
insert into parent values (1), (2)
---
insert into child values (1, 1), (2, 2), (3, 1)
---
update parent set id = 5 where id = 2
---
delete from parent where id = 1
---
select * from child
---
create constraint trigger late after insert on child deferrable initially deferred for each row execute function ct()
---
create function ct() returns trigger language plpgsql as $$ begin if (select count(*) from child) > 2 then raise exception 'too many'; end if; return null; end $$
---
create constraint trigger late after insert on child deferrable initially deferred for each row execute function ct()
---
insert into child values (7, null)
---
insert into child values (8, null), (9, null)
---
select id from child order by id
---
create function num() returns trigger language plpgsql as $$ begin new.id := (select coalesce(max(id), 0) + 1 from seqd); return new; end $$
---
create table seqd (id int primary key, x text)
---
create trigger num before insert on seqd for each row execute function num()
---
insert into seqd (x) values ('a'), ('b'), ('c')
---
insert into seqd (x) select 'd' from generate_series(1, 3)
---
select * from seqd order by id
---
create function notnull() returns trigger language plpgsql as $$ begin new.x := coalesce(new.x, 'filled'); return new; end $$
---
alter table seqd alter x set not null
---
create trigger b_notnull before insert or update of x on seqd for each row execute function notnull()
---
insert into seqd values (null, null) returning *
---
update seqd set x = null where id = 1 returning *
---
alter table seqd rename column x to y
---
insert into seqd values (null, null) returning *
---
select trigger_name, event_manipulation, action_timing, action_orientation, action_condition from information_schema.triggers where event_object_table = 'seqd' order by 1, 2
