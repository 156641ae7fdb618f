create table part (id serial primary key, name text not null, price numeric(8,2) default 1)
---
create table note (line serial, text text)
---
create view v as select id, name, price * 2 as twice from part where id < 100
---
create function told() returns trigger language plpgsql as $$ begin
  insert into note (text) values (concat_ws(' ', tg_name, tg_when, tg_op, tg_level, tg_table_name, old, new));
  if tg_level = 'STATEMENT' then return null; end if;
  if tg_op = 'INSERT' then
    insert into part (name, price) values (new.name, new.twice / 2) returning id into new.id;
    return new;
  elsif tg_op = 'UPDATE' then
    if new.name = 'skip' then return null; end if;
    update part set name = new.name, price = new.twice / 2 where id = old.id;
    return new;
  end if;
  delete from part where id = old.id;
  return old;
end $$
---
insert into v (name, twice) values ('a', 4)
---
create trigger told instead of insert or update or delete on v for each row execute function told()
---
insert into v (name, twice) values ('a', 4), ('b', 6) returning *
---
insert into v select 0, 'c', n from generate_series(10, 12) n returning id, twice
---
update v set twice = twice + 1 where name = 'a' returning id, name, twice
---
update v set name = 'skip' returning id
---
update v x set (name, twice) = (x.name || o.text, 20) from note o where o.line = x.id and x.id = 2 returning x.name, x.twice, o.line
---
delete from v where id = 3 returning *
---
delete from v using note o where v.id = o.line and v.id in (4, 4) returning v.id, o.line
---
select * from part order by id
---
select text from note order by line
---
truncate note
---
create trigger s1 before insert or update or delete on v execute function told()
---
create trigger s2 after insert or update or delete on v for each statement execute function told()
---
create trigger s3 after update of name on v for each statement when (pg_trigger_depth() < 100) execute function told()
---
insert into v (name) values ('d')
---
update v set twice = 1 where false
---
update v set name = name || '2' where id = 1
---
with gone as (delete from v where id = 1 returning name) select * from gone
---
select text from note order by line
---
create view w as select id as number, name as title from v where name <> 'hidden' with local check option
---
insert into w (title) values ('through') returning *
---
insert into w (title) values ('hidden')
---
update w set title = title || '!' where title = 'through' returning number, title
---
delete from w where title = 'through!' returning title
---
alter view v alter column name set default 'nameless'
---
alter view v alter twice set default 8
---
insert into v default values returning id, name, twice
---
insert into v (name, twice) values (default, default), ('x', default) returning name, twice
---
update v set name = default where name = 'x' returning name
---
alter view v alter twice drop default
---
insert into v (id) values (null) returning name, twice
---
insert into v (name) values ('c') on conflict do nothing
---
insert into v (name) values ('c') on conflict (id) do nothing
---
create view plain as select id, name, price from part
---
alter table plain alter price set default 5
---
insert into plain (name) values ('from the view') returning price
---
insert into plain (name, price) values ('from the view', default) returning price
---
insert into part (name) values ('from the table') returning price
---
create or replace view plain as select id, name, price, 1 as one from part
---
insert into plain (name) values ('still') returning price, one
---
create trigger p before insert on plain execute function told()
---
truncate note
---
insert into plain (name) values ('the table below')
---
select count(*) from note
---
create trigger sole instead of update on plain for each row execute function told()
---
update plain set name = 'y' where name = 'still'
---
delete from plain where name = 'still' returning name
---
create trigger bad instead of insert on part for each row execute function told()
---
create trigger bad before insert on v for each row execute function told()
---
create trigger bad after update on v for each row execute function told()
---
create trigger bad before truncate on v execute function told()
---
create trigger bad instead of insert on v execute function told()
---
create trigger bad instead of insert on v for each row when (new.id > 1) execute function told()
---
create trigger bad instead of update of name on v for each row execute function told()
---
create trigger bad after insert on v referencing new table as n for each statement execute function told()
---
create constraint trigger bad after insert on v for each row execute function told()
---
create materialized view m as select 1 as a
---
create trigger bad before insert on m execute function told()
---
create sequence s
---
create trigger bad before insert on s execute function told()
---
create trigger told instead of insert on v for each row execute function told()
---
create or replace trigger told instead of insert or update on v for each row execute function told()
---
delete from v where id = 2
---
alter table v disable trigger told
---
alter trigger told on v rename to renamed
---
comment on trigger renamed on v is 'does it'
---
select obj_description(oid, 'pg_trigger'), pg_describe_object('pg_trigger'::regclass, oid, 0) from pg_trigger where tgname = 'renamed'
---
select tgname, tgtype, tgenabled, pg_get_triggerdef(oid), pg_get_triggerdef(oid, true) from pg_trigger order by tgname
---
select trigger_name, event_manipulation, event_object_table, action_timing, action_orientation from information_schema.triggers order by 1, 2
---
select table_name, is_updatable, is_insertable_into, is_trigger_updatable, is_trigger_deletable, is_trigger_insertable_into from information_schema.views where table_schema = 'public' order by 1
---
select relname, relhastriggers from pg_class where relname in ('v', 'w', 'plain', 'part') order by 1
---
select adrelid::regclass, adnum, pg_get_expr(adbin, adrelid) from pg_attrdef order by 1::text, 2
---
create or replace view v as select id, name, price * 2 as twice from part where id < 1000
---
insert into v (name) values ('kept') returning name
---
drop function told()
---
drop trigger s1 on v
---
drop trigger if exists s1 on v
---
drop trigger s1 on v
---
drop function told() cascade
---
insert into v (name) values ('e')
---
create function counted() returns trigger language plpgsql as $$ declare n int; begin
  update part set price = price + 1 where name = new.name; get diagnostics n = row_count; raise notice '% %', new, n; return new; end $$
---
create view tags as select name, array_agg(price order by price) as prices from part group by name
---
create trigger counted instead of update on tags for each row execute function counted()
---
update tags set prices[1] = 0, name = upper(name) where name = 'c' returning prices
---
update tags set prices = null where name = 'c' returning *
---
select * from tags where name = 'c'
---
drop view tags
---
select count(*) from pg_trigger where tgname = 'counted'
