create table bill (label text default 'B-' || nextval('Bill_Nr_Seq'), nr serial, id int generated always as identity, last bigint default currval('public.bill_id_seq'))
---
insert into bill default values returning *
---
alter table bill add extra serial, add copy bigint default nextval('bill_extra_seq')
---
select pg_get_expr(adbin, adrelid) from pg_attrdef where adrelid = 'bill'::regclass order by adnum
---
create table wrong (a serial, b bigint default nextval('wrong_b_seq'))
---
select to_regclass('wrong_a_seq')
---
drop table bill
---
create table selfish (a regclass default 'selfish', b oid check (b <> 'selfish'::regclass), c serial check (c <= currval('selfish_c_seq')))
---
insert into selfish (b) values (1) returning a, c
---
drop table selfish
---
create table keys (a int constraint named unique primary key, b int unique, c int, unique (b), unique (b) deferrable, unique (b, c), unique (c, b), unique (b) include (c), unique nulls not distinct (b), exclude (c with =), constraint apart exclude (c with =), exclude (c with =) where (c > 0))
---
alter table keys add d int unique constraint d_once unique
---
alter table keys add unique (c), add unique (c)
---
select conname, contype from pg_constraint where conrelid = 'keys'::regclass order by 1
---
create table twice (a int primary key, primary key (a))
---
create table model (a int unique)
---
alter table model add unique (a)
---
create table copied (like model including indexes, unique (a))
---
select count(*) from pg_indexes where tablename = 'copied'
---
create materialized view shown as select 1 as a
---
alter table model set tablespace pg_default, add b text
---
alter index model_a_key set tablespace pg_default
---
alter materialized view shown set tablespace pg_default
---
alter table model set tablespace pg_global
---
alter index model_a_key set tablespace nowhere
---
create table placed (a int) tablespace pg_global
---
alter table all in tablespace pg_default set tablespace pg_default
---
alter index all in tablespace pg_default owned by current_user set tablespace pg_default nowait
---
alter materialized view all in tablespace nowhere set tablespace pg_default
---
alter table all in tablespace pg_default set tablespace pg_global
---
reindex (tablespace pg_default) table model
---
alter table model alter b set storage external, alter a set storage plain
---
alter table model alter a set storage main
---
alter table model alter b set storage nowhere
---
create type mood as enum ('sad', 'glad')
---
create type day as (n int, m mood, l mood[])
---
create table diary (k int, d day default '(1,glad,{sad})', e day default row(2, 'sad', null), f day[] default array[row(3, 'glad', null)::day]) partition by list (k)
---
create table diary_1 partition of diary default
---
insert into diary (k) values (1) returning *
---
insert into diary_1 (k) values (2) returning *
---
alter table diary add g day default '(4,sad,)', add m mood default 'glad', add l mood[] default '{glad}'
---
insert into diary (k) values (3)
---
select * from diary order by k
---
alter type mood rename value 'glad' to 'happy'
---
insert into diary (k) values (4) returning *
---
select pg_get_expr(adbin, adrelid) from pg_attrdef where adrelid = 'diary_1'::regclass and adnum in (3, 6, 7) order by adnum
---
create table week (k int primary key, d day unique)
---
insert into week values (1, (2, 'sad', null)), (2, (3, 'happy', null))
---
create table plan (d day default row(2, 'sad', null) references week (d) on delete set default)
---
insert into plan values ((3, 'happy', null))
---
delete from week where k = 2
---
select * from plan
---
create table derived (n int, d day generated always as (row(n, 'sad', null)) stored)
---
alter type mood rename value 'sad' to 'blue'
---
insert into derived values (1) returning *
---
insert into diary (k) values (5) returning e
