create collation ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false)
---
create collation nat (provider = icu, locale = 'und-u-kn-true')
---
create domain address as text collate ci check (value <> 'root')
---
create domain staff as address check (value <> 'nobody')
---
create domain label as text collate nat
---
select 'Ann'::address = 'ANN', 'a10'::label > 'a9', ('a10' collate "C")::label > 'a9', '{Ann}'::address[] = '{ANN}', ('{Ann}'::address[])[1] = 'ANN', 'Ann'::staff = 'ann'
---
select 'ROOT'::address
---
select 'NOBODY'::staff
---
create table box (id int primary key, mail address unique, tag label, exact address collate "C", others address[])
---
insert into box values (1, 'Ann', 'a10', 'Ann', '{Bob}'), (2, 'bob', 'a9', 'bob', '{}')
---
insert into box (id, mail) values (3, 'ANN')
---
select id, mail = 'ANN', exact = 'ANN', 'BOB' = any (others) from box order by tag
---
select attname, collname from pg_attribute join pg_collation c on c.oid = attcollation where attrelid = 'box'::regclass order by attnum
---
select typname, collname from pg_type join pg_collation c on c.oid = typcollation where typname in ('address', 'staff', 'label') order by 1
---
create function mail_of(n int) returns address language sql as 'select mail from box where id = n'
---
create function mail_like(t text) returns address language sql as 'select t::address'
---
create function mails() returns table (id int, mail address) language sql as 'select id, mail from box'
---
create function is_ann(a address) returns bool language sql as $$ select a = 'ANN' $$
---
create function is_ann2(a address) returns bool language plpgsql as $$ begin return a = 'ANN'; end $$
---
select mail_of(1) = 'ANN', mail_like('Ann') = 'ANN', is_ann('Ann'), is_ann2('Ann'), is_ann('Ann'::text)
---
select id from mails() where mail = 'BOB'
---
select m = 'ANN' from mail_of(1) m
---
select a = 'ANN', b = 'ANN' from json_to_record('{"a": "Ann", "b": "Ann"}') s (a address, b text)
---
create function own() returns bool language plpgsql as $$ declare a address := 'Ann'; begin return a = 'ANN'; end $$
---
create function own(t text) returns bool language plpgsql as $$ declare a address := 'Ann'; begin return a = 'ANN'; end $$
---
select own(), own('')
---
create table copied as select mail || '' as mail, 'a10'::label as tag from box
---
select count(*) from copied where mail = 'ANN' and tag > 'a9'
---
create type contact as (mail text collate ci, tag label, plain text)
---
create type card as (n int, who contact)
---
select '(Ann,a10,x)'::contact = '(ANN,a10,x)'::contact, '(Ann,a10,x)'::contact > '(ANN,a9,x)'::contact, '(Ann,a,x)'::contact = '(Ann,a,X)'::contact, ('(Ann,a,x)'::contact).mail = 'ann'
---
create table deck (id int primary key, c card, l contact[])
---
insert into deck values (1, (1, ('Ann', 'a10', 'x')), '{"(Ann,a,x)"}'), (2, (1, ('ANN', 'a10', 'x')), '{"(ANN,a,x)"}'), (3, (1, ('ann', 'a9', 'x')), '{}')
---
create index on deck (c)
---
select id, (c).who.mail = 'aNN', l[1].mail = 'aNN', l @> '{"(ann,a,x)"}', cardinality(array_remove(l, '(ann,a,x)')) from deck order by c, id
---
select id from deck where c = (1, ('ann', 'a10', 'x'))::card order by id
---
select count(distinct c), count(distinct l) from deck
---
create table contacts of contact
---
insert into contacts values ('Ann')
---
select count(*) from contacts where mail = 'ANN'
---
create table login (name text collate ci primary key, n int)
---
insert into login values ('Ann', 1), ('bob', 2), ('Cy', 3)
---
insert into login values ('ANN', 3)
---
insert into login values (null, 3)
---
insert into login values ('BOB', 5) on conflict (name) do update set n = excluded.n returning *
---
insert into login values ('BOB', 6) on conflict on constraint login_pkey do nothing
---
select name, n from login where name = 'ann' group by name
---
select pg_get_constraintdef(oid), contype, condeferrable from pg_constraint where conrelid = 'login'::regclass and contype = 'p'
---
select indisprimary, indisunique from pg_index where indrelid = 'login'::regclass
---
alter table login add primary key (n)
---
create table stay (id int primary key, name text collate ci references login on update cascade on delete cascade)
---
create index on stay (name)
---
insert into stay values (1, 'ann'), (2, 'ANN'), (3, 'Bob')
---
insert into stay values (4, 'dee')
---
update login set name = 'aNN' where name = 'ann'
---
delete from login where name = 'BOB'
---
select * from stay order by id
---
reindex table concurrently login
---
insert into login values ('CY', 3)
---
select indisprimary, indisunique from pg_index where indrelid = 'login'::regclass
---
create table twin (like login including all)
---
insert into twin values ('a'), ('A')
---
create table later (name text collate ci, k int)
---
insert into later values ('a', 1), ('A', 2)
---
alter table later add primary key (name)
---
alter table later add primary key (name, k)
---
insert into later values ('A', 1)
---
alter table later drop constraint later_pkey
---
insert into later values ('A', 1)
---
alter table later add foreign key (name) references login
---
create table exact (name text primary key)
---
insert into exact values ('a'), ('A'), ('b')
---
create table loose (name text collate ci references exact on delete cascade on update cascade)
---
create index on loose (name)
---
insert into loose values ('a'), ('A'), ('b')
---
insert into loose values ('B')
---
update loose set name = 'B' where name = 'b'
---
delete from exact where name = 'b'
---
select name from loose order by name
---
create table parts (name text collate ci, k int, primary key (name, k)) partition by list (k)
---
create table parts1 partition of parts for values in (1)
---
insert into parts values ('a', 1), ('A', 1)
---
alter collation "de-x-icu" refresh version
---
do $$ begin execute format('alter database %I refresh collation version', current_database()); end $$
---
create function standard(a address) returns bool return a = 'x'
---
create function numbered(a address) returns bool begin atomic select $1 = 'x'; end
---
select standard('X'), numbered('X'), pg_get_functiondef('standard'::regproc) ~ 'RETURN \(', pg_get_functiondef('numbered'::regproc) !~ 'COLLATE'
