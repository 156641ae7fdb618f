create collation any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false)
---
create table listed (w text collate any_case, n int, unique (w, n)) partition by list (w)
---
create table listed_a partition of listed for values in ('Ann', 'ANN', 'bob')
---
create table listed_c partition of listed for values in ('Cy', null)
---
create table listed_b partition of listed for values in ('BOB')
---
create table listed_rest partition of listed default
---
insert into listed values ('ann', 1), ('BOB', 1), ('cY', 1), (null, 1), ('Dee', 1)
---
insert into listed values ('aNN', 1)
---
insert into listed_a values ('cy', 2)
---
insert into listed_rest values ('CY', 2)
---
create table listed_d partition of listed for values in ('dee')
---
update listed set w = 'CY', n = 2 where w = 'bob'
---
insert into listed values ('DEE', 1) on conflict (w, n) do update set n = 5
---
select tableoid::regclass::text, * from listed order by 1, n, w
---
select * from listed where w = 'ANN'
---
select * from listed where w in ('ANN', 'dee') order by w
---
select * from listed where w = 'ann' collate "C"
---
select * from listed where w > 'Z' collate "C" order by w
---
select * from listed where w > 'B' order by w, n
---
prepare named(text) as select n from listed where w = $1 order by n
---
execute named('cy')
---
execute named('dEE')
---
select pg_get_expr(relpartbound, oid), pg_get_partkeydef('listed'::regclass) from pg_class where relname = 'listed_a'
---
create table task (w text collate any_case, n int, foreign key (w, n) references listed (w, n) on delete cascade)
---
insert into task values ('ANN', 1)
---
insert into task values ('ANN', 2)
---
delete from listed where w = 'Ann'
---
select * from task
---
create table ranged (w char(4) collate any_case, n int) partition by range (w, n)
---
create table ranged_1 partition of ranged for values from ('A', 0) to ('M', 5)
---
create table ranged_2 partition of ranged for values from ('m', 5) to (maxvalue, maxvalue)
---
create table empty partition of ranged for values from ('0a', 1) to ('0A', 1)
---
insert into ranged values ('a', 0), ('m', 4), ('M', 5), ('z', 0)
---
select tableoid::regclass::text, * from ranged order by w, n
---
select n from ranged where w = 'M' order by n
---
select n from ranged where w = 'm ' and n = 5
---
select w from ranged where w >= 'N' or w < 'B' order by w
---
select w from ranged where w <= 'm' order by n
---
create table hashed (w text collate any_case primary key) partition by hash (w)
---
create table hashed_0 partition of hashed for values with (modulus 3, remainder 0)
---
create table hashed_1 partition of hashed for values with (modulus 3, remainder 1)
---
create table hashed_2 partition of hashed for values with (modulus 3, remainder 2)
---
insert into hashed values ('ann'), ('Bob'), ('CY'), ('dee'), ('Émile'), ('')
---
insert into hashed values ('BOB'), ('ANN'), ('cy'), ('DEE'), ('éMILE') on conflict do nothing
---
select w from hashed order by w
---
select w from hashed where w = 'éMILE'
---
create table arrays (l text[] collate any_case, i int[]) partition by hash (l, i)
---
create table arrays_0 partition of arrays for values with (modulus 2, remainder 0)
---
create table arrays_1 partition of arrays for values with (modulus 2, remainder 1)
---
insert into arrays values ('{a,b}', null), ('{A,B}', null), ('{c,null}', '{1}'), ('{}', '{2,3}'), (null, '{4}'), ('{d}', '{{5},{6}}'), ('{e}', '{}')
---
select tableoid::regclass::text, i from arrays where l is null or l[1] is null order by 2
---
select count(distinct tableoid) from arrays where i is null
---
create table cut (w text collate any_case) partition by list (left(w, 1))
---
create table cut_a partition of cut for values in ('a')
---
insert into cut values ('Ann'), ('ann')
---
create table named (w text) partition by list (w collate any_case)
---
create table named_a partition of named for values in ('a')
---
insert into named values ('A'), ('a')
---
select w from named where w = 'A'
---
select count(*) from named where w = 'A' collate any_case
---
create table bytes (w text) partition by list (w)
---
create unique index on bytes (w collate any_case)
---
create table person (name text collate any_case primary key, age int)
---
insert into person values ('Ann', 1), ('Bob', 2)
---
insert into person values ('ANN', 3)
---
insert into person values (null, 3)
---
insert into person values ('ANN', 3) on conflict (name) do update set age = excluded.age
---
insert into person values ('bob', 4) on conflict on constraint person_pkey do update set name = excluded.name
---
select name, age, count(*) from person group by name order by name
---
alter table person add primary key (age)
---
create table exact (name text references person on update cascade on delete cascade)
---
create index on exact (name)
---
insert into exact values ('ANN'), ('ann'), ('BOB')
---
insert into exact values ('Cy')
---
delete from person where name = 'Bob'
---
select * from exact
---
create table code (c text primary key)
---
create table loose (c text collate any_case references code on delete cascade)
---
create index on loose (c)
---
insert into code values ('a'), ('A'), ('b')
---
insert into loose values ('a'), ('A'), ('b')
---
insert into loose values ('B')
---
update loose set c = 'B' where c = 'b'
---
delete from code where c = 'b'
---
select * from loose order by c
---
create table twin (like person including all)
---
insert into twin values ('a'), ('A')
---
create table tag (name text primary key, n int unique)
---
create table tagged (name text references tag)
---
insert into tag values ('a', 1), ('A', 2), ('b', 3)
---
insert into tagged values ('b')
---
alter table tag alter name type text collate any_case
---
delete from tag where n = 2
---
alter table tag alter name type text collate any_case
---
insert into tag values ('B', 4)
---
insert into tagged values ('B')
---
select * from tag where n = 3 or name = 'A' order by n
---
delete from tagged
---
alter table tag alter name type text collate "C"
---
alter table tag alter name type text collate any_case
---
select pg_get_constraintdef(oid) from pg_constraint where conrelid = 'tag'::regclass order by 1
---
alter table tag drop constraint tag_pkey cascade
---
insert into tag values ('B', 4)
---
alter table tag add primary key (name)
---
delete from tag where n = 4
---
alter table tag add primary key (name)
