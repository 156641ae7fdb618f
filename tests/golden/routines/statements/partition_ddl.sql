create table reading (id int not null, taken date, place text, level int) partition by range ((id + level))
---
create table reading_low partition of reading for values from (0) to (100) partition by list (place)
---
create table reading_roof partition of reading_low for values in ('roof')
---
insert into reading values (1, '2024-01-01', 'roof', 2)
---
alter table reading drop column level
---
alter table reading drop column place
---
alter table reading alter column place type varchar(9)
---
alter table reading alter column level type bigint
---
alter table reading_low alter id drop not null
---
alter table only reading add column note text
---
alter table only reading drop column taken
---
alter table only reading alter taken type timestamp
---
alter table only reading alter taken set not null
---
alter table only reading alter id drop not null
---
alter table only reading add check (level > 0)
---
alter table only reading rename taken to seen
---
alter table reading add constraint sane check (level < 50)
---
alter table only reading drop constraint sane
---
alter table reading_low rename constraint sane to mad
---
alter table reading_low add constraint sane check (level < 50)
---
alter table reading add check (id > 0) no inherit
---
truncate only reading
---
create table reading_high partition of reading (constraint sane check (level < 60)) for values from (100) to (200)
---
create table reading_high partition of reading (constraint sane check (level < 50)) for values from (100) to (200)
---
alter table reading_high add constraint early check (taken < '2030-01-01')
---
alter table reading add constraint early check (taken < '2031-01-01')
---
alter table reading add constraint early check (taken < '2030-01-01')
---
select * from reading
---
create temp table reading_brief partition of reading for values from (200) to (300)
---
create temp table brief (n int) partition by list (n)
---
create table lasting partition of brief default
---
create table lonely (n int, check (n > 0) no inherit) partition by list (n)
---
create table doubled (n int, m int generated always as (n * 2) stored) partition by list ((m + 1))
---
create table fixed (n int) partition by list ((7))
---
create domain grade as int
---
create table pupil (name text, mark grade) partition by list ((mark + 1))
---
create table pupil_one partition of pupil for values in (1)
---
drop domain grade
---
drop domain grade cascade
---
select count(*) from pg_class where relname like 'pupil%'
---
create function halved(int) returns int immutable language plpgsql as 'begin return $1 / 2; end'
---
create table half (n int) partition by list (halved(n))
---
drop function halved
---
drop function halved cascade
---
select to_regclass('half')
---
create table stock (shop int, item int, amount int) partition by list (shop)
---
create unique index on stock (item)
---
create table stock_one partition of stock for values in (1)
---
alter table only stock add primary key (shop, item)
---
alter table only stock add unique (item)
---
create unique index stock_key on only stock (shop, item)
---
create table sale (shop int, item int, foreign key (shop, item) references stock (shop, item))
---
create index stock_plain on stock_one (shop, item)
---
alter index stock_key attach partition stock_plain
---
create unique index stock_other on stock_one (shop, amount)
---
alter index stock_key attach partition stock_other
---
create unique index stock_fit on stock_one (shop, item)
---
alter index stock_key attach partition stock_fit
---
create unique index stock_second on stock_one (shop, item)
---
alter index stock_key attach partition stock_second
---
create table sale (shop int, item int, foreign key (shop, item) references stock (shop, item))
---
alter table stock add constraint stock_once unique (shop, amount, item)
---
alter table only stock drop constraint stock_once
---
select indexrelid::regclass::text from pg_index where indrelid = 'stock_one'::regclass order by 1
---
create table shop (id int primary key)
---
alter table only stock add foreign key (shop) references shop
---
alter table stock add constraint counted check (amount >= 0)
---
create table stock_two (shop int, item int, amount int)
---
alter table stock_two add constraint counted check (amount >= 0) not valid
---
alter table stock attach partition stock_two for values in (2)
---
alter table stock_two validate constraint counted
---
alter table stock_two add foreign key (shop) references shop
---
alter table stock add foreign key (shop) references shop on delete cascade
---
alter table stock attach partition stock_two for values in (2)
---
select confdeltype, conparentid <> 0 from pg_constraint where conrelid = 'stock_two'::regclass and contype = 'f' order by 1
---
create table animal (id int, legs int constraint legged check (legs >= 0), size text)
---
create table bird () inherits (animal)
---
alter table bird add constraint legged check (legs > 0)
---
alter table bird add constraint legged check (legs >= 0)
---
alter table bird add constraint legged check (legs >= 0)
---
alter table animal drop constraint legged
---
insert into bird values (1, -2, 'small')
---
alter table animal add primary key (id)
---
insert into bird values (null, 2, 'small')
---
insert into bird values (1, 2, 'small')
---
alter table bird drop constraint legged
---
alter table animal alter legs type text using legs || ' ' || size, drop column size
---
select * from animal
---
alter table reading drop column taken, add column taken int
---
create table tagged (id int not null, tag text, code int not null)
---
create unique index tagged_tag on tagged (tag)
---
create unique index tagged_some on tagged (code) where code > 0
---
create unique index tagged_code on tagged (code) include (tag)
---
alter table tagged replica identity using index tagged_tag
---
alter table tagged replica identity using index tagged_some
---
alter table tagged replica identity using index stock_plain
---
alter table tagged replica identity using index tagged_code
---
alter table tagged alter code drop not null
---
alter table tagged add primary key using index tagged_code
---
select pg_get_indexdef('tagged_code'::regclass)
---
alter table tagged set (fillfactor = 50, autovacuum_enabled = off)
---
alter table tagged set (fillfactor = 60)
---
alter table tagged set (autovacuum_enabled = 3)
---
alter table tagged reset (fillfactor = 60)
---
select reloptions from pg_class where relname = 'tagged'
---
alter table tagged alter absent set statistics 5
---
alter foreign table if exists absent rename a to b
---
alter foreign table if exists absent add column a int
---
alter foreign table tagged rename to other
---
create table tree (k int primary key) partition by range (k)
---
create table branch (k int not null) partition by range (k)
---
create table leaf partition of branch for values from (0) to (5)
---
alter table tree attach partition branch for values from (0) to (10)
---
select indexrelid::regclass::text, indisvalid from pg_index where indrelid in ('branch'::regclass, 'leaf'::regclass) order by 1
---
alter table tree attach partition branch for values from (0) to (10)
---
create schema elsewhere
---
create table elsewhere.branch partition of tree for values from (5) to (20)
---
alter index tree attach partition branch
---
create table constant (id int, code int generated always as ('5') stored, nothing int generated always as (null) stored)
---
insert into constant values (1) returning *
---
drop operator class if exists absent using nowhere
---
create schema if not exists filled create table inside (id int)
---
create table parcel (zone int, weight int, unit text) partition by list (zone)
---
create table parcel_near partition of parcel for values in (1)
---
insert into parcel values (1, 5, 'kg')
---
alter table parcel alter weight type text using weight || unit, drop column unit
---
select * from parcel
