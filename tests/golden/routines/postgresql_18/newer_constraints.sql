do $$ begin execute format('alter database %I set shardforge.postgresql_version = 18', current_database()); end $$
---
create view nn as select conrelid::regclass::text collate "C" t, conname, convalidated, conislocal, coninhcount, pg_get_constraintdef(oid) from pg_constraint where contype = 'n' and connamespace = 'public'::regnamespace order by 1, 2
---
create table base (id int primary key, x int, y int constraint why not null, z int not null no inherit, w int)
---
create table kid (not null x, y int not null) inherits (base)
---
create table grandkid () inherits (kid)
---
table nn
---
insert into kid values (1, null, 1)
---
insert into grandkid values (1, 1, 1)
---
insert into base values (2, null, 1, 1, 5), (3, null, 1, 1, null)
---
alter table base add constraint filled not null w
---
alter table base add constraint filled not null w not valid
---
create index on base (w)
---
select id, w from only base order by w nulls first limit 1
---
select count(*) from base where w is null
---
insert into kid values (4, 1, 1)
---
alter table base alter x type bigint
---
alter table base add not null w
---
alter table base add constraint other not null w not valid
---
alter table kid add primary key (w)
---
alter table base alter w add generated always as identity
---
update only base set w = 1
---
alter table base validate constraint filled
---
alter table only base validate constraint filled
---
table nn
---
update base set w = 1
---
alter table base validate constraint filled
---
alter table kid drop constraint filled
---
alter table kid alter w drop not null
---
alter table base rename constraint filled to full_up
---
alter table base drop constraint why
---
alter table base rename z to zed
---
alter table base alter constraint base_z_not_null inherit
---
update base set zed = 1
---
alter table base alter constraint base_z_not_null inherit
---
alter table base add v int constraint vee not null default 1, add u int not null no inherit default 1
---
table nn
---
alter table base alter constraint vee no inherit
---
alter table base drop constraint vee, drop constraint full_up
---
alter table base drop constraint base_id_not_null
---
comment on constraint base_u_not_null on base is 'needed'
---
select obj_description(oid, 'pg_constraint') from pg_constraint where conname = 'base_u_not_null'
---
create table alike (like base)
---
table nn
---
drop table alike, grandkid, kid, base
---
create table wrong (a int, not null b)
---
create table wrong (a int primary key, not null a no inherit)
---
create table wrong (a int constraint c not null, b int constraint c not null)
---
create table wrong (a int not null no inherit) partition by list (a)
---
create domain wrong as int not null no inherit
---
create table whole (k int, a int) partition by list (k)
---
create table part1 partition of whole for values in (1)
---
create table part2 (a int, k int)
---
insert into whole values (1, null)
---
alter table whole add constraint there not null a not valid
---
alter table whole attach partition part2 for values in (2)
---
alter table part2 add constraint own not null a
---
alter table whole attach partition part2 for values in (2)
---
create table part3 partition of whole for values in (3)
---
table nn
---
alter table whole alter a set not null
---
delete from whole
---
alter table whole alter a set not null
---
alter table whole detach partition part3
---
alter table whole drop constraint there
---
table nn
---
create table target (id int primary key)
---
create table lax (a int check (a > 0) not enforced, b int references target on delete cascade not enforced, constraint small check (a < 9) enforced) partition by range (a)
---
create table lax1 partition of lax default
---
insert into target values (1), (2)
---
insert into lax values (-1, 1), (-2, 7)
---
insert into lax values (10, 1)
---
delete from target where id = 1
---
select * from lax where a < 0 order by a
---
select conname, conenforced, convalidated, pg_get_constraintdef(oid) from pg_constraint where conrelid = 'lax1'::regclass order by 1
---
alter table lax validate constraint lax_a_check
---
alter table lax alter constraint lax_a_check enforced
---
alter table lax alter constraint lax_b_fkey enforced
---
insert into target values (1), (7)
---
alter table lax alter constraint lax_b_fkey enforced
---
insert into lax values (1, 8)
---
delete from target where id = 1
---
alter table lax alter constraint lax_b_fkey not enforced
---
delete from target where id = 7
---
alter table lax add c int default 0 check (c > 0) not enforced, add foreign key (a) references target not enforced
---
table lax
---
create table wrong (a int unique not enforced)
---
create table wrong (a int check (a > 0) not null not enforced)
---
create table wrong (a int check (a > 0) enforced not enforced)
---
create domain wrong as int check (value > 0) not enforced
---
create table loose (a int, constraint big check (a > 5) not enforced, constraint odd check (a % 2 = 1))
---
create table tight (constraint big check (a > 5)) inherits (loose)
---
create table wrong (constraint odd check (a % 2 = 1) not enforced) inherits (loose)
---
insert into tight values (1)
---
create table copied (like loose including all)
---
insert into copied values (1)
---
create table counted (id int generated always as identity, k int) partition by list (k)
---
create table counted1 (k int, id int not null) partition by list (k)
---
alter table counted attach partition counted1 for values in (1)
---
create table counted11 partition of counted1 default
---
insert into counted (k) values (1) returning id
---
insert into counted11 values (1, default) returning id
---
update counted1 set id = default where id = 1 returning id
---
insert into counted11 values (1, 9)
---
update counted1 set id = 9
---
insert into counted11 overriding system value values (1, 9)
---
alter table counted add more int generated by default as identity
---
select sum(more) from counted
---
alter table counted detach partition counted1
---
insert into counted11 (k) values (1)
---
create table booked (room int4range, during int4range, exclude using gist (room with =, during with &&)) partition by list (room)
---
create table booked1 partition of booked for values in ('[1,2)')
---
create table booked2 (during int4range, room int4range)
---
insert into booked2 values ('[1,5)', '[2,3)'), ('[4,6)', '[2,3)')
---
alter table booked attach partition booked2 for values in ('[2,3)')
---
delete from booked2 where during @> 5
---
alter table booked attach partition booked2 for values in ('[2,3)')
---
insert into booked values ('[1,2)', '[1,5)')
---
insert into booked values ('[2,3)', '[2,3)')
---
insert into booked values ('[1,2)', '[2,3)') on conflict do nothing returning *
---
alter table booked add exclude using gist (during with &&)
---
alter table booked add exclude using gist (room with &&)
---
select conname, coninhcount, pg_get_constraintdef(oid) from pg_constraint where contype = 'x' order by 1
---
alter table booked drop constraint booked_room_during_excl
---
insert into booked values ('[2,3)', '[2,3)')
