create domain zip as text check (value ~ '^[0-9]+$')
---
create table address (street text, code zip, floor int)
---
insert into address values ('Elm', '123', 2)
---
create table history (id serial primary key, all_old address[], old address default row('none', '0', 0), check ((old).floor >= 0))
---
create index on history (((old).street))
---
create function keep() returns trigger language plpgsql as $$ begin insert into history (old, all_old) values (old, array[old, new]); return new; end $$
---
create trigger keep after update on address for each row execute function keep()
---
update address set floor = 3
---
insert into history default values
---
insert into history (id, old) values (9, '(Oak,abc,1)')
---
insert into history (old) select a from address a
---
update history set old.floor = 9 where id = 2
---
update history set old.floor = -1
---
select id, old, (old).street, all_old, to_json(old) from history order by old, id
---
select format_type(atttypid, atttypmod) from pg_attribute where attrelid = 'history'::regclass and attnum > 0 order by attnum
---
select pg_get_constraintdef(oid) from pg_constraint where conrelid = 'history'::regclass and contype = 'c'
---
create view streets as select (old).street from history
---
alter table address add column town text default 'here'
---
alter table address add column town text
---
alter table address alter code type text
---
alter table address rename street to road
---
alter table address drop column code
---
alter table address add column self address
---
alter table address add column around history
---
select id, old, to_json(old), all_old from history order by id
---
select * from streets order by 1
---
select id from history where (old).road = 'Elm' order by id
---
insert into history (old) values (row('Ash', -1, 'there'))
---
alter table address drop column road
---
alter table address rename to place
---
create table copied as select p from place p
---
select pg_typeof(p), p from copied
---
create domain known_place as place check ((value).floor > 0)
---
select row('a', 0, 'b')::known_place
---
drop table place
---
drop table place cascade
---
select * from history order by id
---
create type person as (id int, name text)
---
create table people of person (id with options primary key, name default 'nobody')
---
create table nobody of person (age with options not null)
---
create table nobody of history
---
insert into people (id) values (1)
---
alter table people add column age int
---
alter table people drop column name
---
alter table people rename name to title
---
alter table people alter name type varchar
---
alter type person add attribute age int
---
create table pupils () inherits (people)
---
alter type person add attribute age int cascade
---
alter type person rename attribute name to title cascade
---
alter type person alter attribute age type bigint cascade
---
alter type person drop attribute title cascade
---
select attrelid::regclass::text, attname, atttypid::regtype from pg_attribute where attrelid in ('people'::regclass, 'pupils'::regclass) and attnum > 0 and not attisdropped order by 1, attnum
---
select reloftype::regtype from pg_class where relname = 'people'
---
select is_typed, user_defined_type_name from information_schema.tables where table_name = 'people'
---
create table guests (like person, seat int)
---
alter table guests of person
---
alter table guests drop column seat
---
alter table guests of person
---
alter table guests not of
---
alter table guests not of
---
drop type person
---
drop type person cascade
---
select to_regclass('people'), to_regclass('guests')
---
create unlogged table scratch (id serial)
---
create sequence turn
---
alter sequence turn set unlogged
---
select relname, relpersistence from pg_class where relname in ('turn', 'scratch_id_seq') order by 1
---
alter table scratch set logged
---
select relname, relpersistence, nextval(oid) from pg_class where relname in ('turn', 'scratch_id_seq') order by 1
---
create table guests_late () inherits (guests)
---
create view listed as select * from only guests where id in (select id from scratch)
---
create view relisted as with guests_late as (select * from listed) select * from guests_late
---
begin
---
lock relisted in share mode
---
select relation::regclass::text from pg_locks where mode = 'ShareLock' and locktype = 'relation' order by 1
---
rollback
---
create table parent (id int primary key)
---
create table child (parent int constraint owned references parent)
---
alter table child disable trigger all
---
insert into child values (1)
---
alter table child enable trigger all
---
update pg_catalog.pg_constraint set convalidated = false where conname = 'owned' and connamespace::regnamespace = 'public'::regnamespace
---
select convalidated from pg_constraint where conname = 'owned'
---
alter table child validate constraint owned
---
insert into parent values (1)
---
do $$ begin execute 'update pg_constraint set convalidated=false where conname = ''owned''; alter table child validate constraint owned;'; end $$
---
select convalidated from pg_constraint where conname = 'owned'
---
vacuum (parallel -1) parent
---
vacuum parent (id)
---
analyze parent (id, id)
