create extension btree_gist
---
create collation any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false)
---
create table fee (id int primary key, cents numeric check (cents <> 0), note text)
---
insert into fee values (1, 0.4, 'a'), (2, 7, 'b')
---
alter table fee alter cents type bigint
---
alter table fee alter cents type numeric(4,0)
---
alter table fee alter cents type numeric using cents - 7
---
alter table fee alter cents type numeric using nullif(cents, 7)
---
alter table fee alter cents type int, drop constraint fee_cents_check
---
alter table fee add constraint later check (cents > 0) not valid
---
alter table fee alter cents type bigint
---
alter table fee alter cents type int, validate constraint later
---
alter table fee alter cents type int using 5, validate constraint later
---
alter table fee alter cents type int using id - 1, add check (id > 0)
---
alter table fee alter note set not null, alter note type text using nullif(note, 'a')
---
select * from fee order by id
---
create table half (n int check (n / 2 = 1))
---
insert into half values (3)
---
alter table half alter n type numeric
---
alter table half alter n type float8
---
alter table half alter n type bigint
---
create table flag (b boolean check (b), n int)
---
create index on flag (n) where b
---
alter table flag alter b type int using b::int
---
alter table flag drop constraint flag_b_check, alter b type int using b::int
---
create table log (at timestamp, n int)
---
create index log_day on log ((at::date))
---
alter table log alter at type timestamptz
---
drop index log_day
---
create index on log (n) where at::date > '2020-01-01'
---
alter table log alter at type timestamptz
---
create table casted (a text)
---
create unique index on casted ((a::int))
---
insert into casted values ('1'), ('2')
---
alter table casted alter a type int using a::int
---
insert into casted values (2)
---
create table seat (n numeric unique deferrable, m numeric, primary key (m) deferrable initially deferred)
---
insert into seat values (1.1, 1.1), (1.2, 1.2)
---
alter table seat alter n type int
---
alter table seat alter m type int
---
alter table seat alter n type int using n * 10, alter m type int using m * 10
---
create table word (w text, shown boolean)
---
create unique index on word (lower(w)) where shown
---
insert into word values ('a', true), ('A', false), ('a ', true)
---
alter table word alter shown type boolean using true
---
alter table word alter w type text using trim(w)
---
create table room (nr numeric, lo int, hi int, open boolean, exclude using gist (nr with =, int4range(lo, hi) with &&) where (open))
---
insert into room values (1.1, 1, 5, true), (1.2, 1, 5, true), (1.1, 5, 9, true), (1.1, 1, 9, false)
---
alter table room alter nr type int
---
alter table room alter hi type int using hi + 1
---
alter table room alter open type boolean using true
---
alter table room alter nr type bigint using nr * 10
---
insert into room values (11, 2, 3, true)
---
alter table room alter nr type text
---
insert into room values ('12', 2, 3, true)
---
select pg_get_constraintdef(oid), conexclop::regoperator[] from pg_constraint where conrelid = 'room'::regclass
---
create table span (r int4range, exclude using gist (r with &&))
---
alter table span alter r type int using lower(r)
---
create table once (n numeric, exclude (n with =) deferrable initially deferred)
---
insert into once values (1.1), (1.2)
---
alter table once alter n type int
---
create table up (n numeric, constraint positive check (n > 0))
---
create table down (check (n < 2)) inherits (up)
---
create table deep () inherits (down)
---
insert into deep values (0.1), (1.6)
---
alter table up alter n type int using ceil(n)
---
alter table up alter n type int using floor(n)
---
alter table up drop constraint positive, alter n type int using floor(n)
---
select * from up order by n
---
create table cased (w text check (upper(w) = w))
---
create table sorted (w text collate "C" check (w < 'a'))
---
insert into sorted values ('B')
---
insert into cased values ('ß')
---
alter table sorted alter w type text collate "de-x-icu"
---
alter table cased alter w type text collate "de-x-icu"
---
create table other (w text check (w <> 'root'))
---
insert into other values ('ROOT')
---
alter table other alter w type text collate any_case
---
create table part (k int, n numeric, constraint small check (n < 2), constraint one unique (k, n)) partition by list (k)
---
create table part_1 partition of part for values in (1) partition by list (k)
---
create table part_11 partition of part_1 default
---
create table part_2 (n numeric, k int, constraint small check (n < 2), check (n > 0))
---
alter table part attach partition part_2 default
---
insert into part values (1, 1.6), (1, 1.7), (2, 0.1)
---
alter table part alter n type numeric using n + 0.35
---
alter table part alter n type numeric using n - 0.1
---
alter table part alter n type int using 1
---
alter table part drop constraint one, drop constraint small, alter n type int using ceil(n)
---
select * from part order by 1, 2
---
create table whole (k int, n numeric, primary key (k, n)) partition by list (k)
---
create table whole_1 partition of whole for values in (1)
---
create table whole_2 partition of whole default
---
create table refers (k int, n numeric, foreign key (k, n) references whole) partition by list (k)
---
create table refers_1 partition of refers default
---
insert into whole values (1, 1.5), (2, 3)
---
insert into refers values (1, 1.5)
---
alter table whole alter n type numeric using n + 1
---
alter table whole alter n type numeric(3,0)
---
alter table whole alter n type numeric(5,2)
---
alter table refers alter n type int
---
alter table refers alter n type text
---
alter table refers drop constraint refers_k_n_fkey, alter n type int
---
create table tree (k int, id int, above int, primary key (k, id), foreign key (k, above) references tree) partition by list (k)
---
create table tree_1 partition of tree for values in (1)
---
create table tree_2 partition of tree default
---
insert into tree values (1, 1, null), (1, 2, 1), (2, 1, 1)
---
alter table tree alter id type int using id + 10
---
alter table tree alter id type int using id + 10, alter above type int using above + 10
---
alter table tree alter id type text, alter above type text
---
insert into tree values (2, '5', '12')
---
select * from tree order by 1, 2
---
create table owner (id int primary key)
---
create table pet (owner int references owner deferrable initially deferred)
---
create table stray (owner int)
---
insert into owner values (1)
---
insert into pet values (1)
---
insert into stray values (9)
---
alter table stray add foreign key (owner) references owner not valid
---
alter table owner alter id type bigint using id + 1
---
alter table pet alter owner type bigint using owner + 1
---
alter table stray alter owner type bigint using owner + 1
---
create table pair (a int, b int, unique (a, b))
---
create table both_or_none (a int, b int, foreign key (a, b) references pair (a, b) match full)
---
insert into pair values (1, 1)
---
insert into both_or_none values (1, 1)
---
alter table both_or_none alter b type int using null
---
create domain positive as int check (value > 0)
---
create domain digit as positive check (value < 10)
---
create domain needed as int not null
---
create type boxed as (p positive)
---
create table plainly (n int, list int[])
---
insert into plainly values (0, '{0}'), (null, null)
---
alter table plainly alter n type digit
---
alter table plainly alter n type needed
---
alter table plainly alter list type positive[]
---
alter table plainly alter n type boxed using row(n)
---
alter table plainly add d digit default 0
---
alter table plainly add d digit default random()::int - 2
---
alter table plainly add d needed
---
alter table plainly add d positive[] default '{0}'
---
alter table plainly add d boxed default row(0)
---
alter table plainly add d digit generated always as (n) stored
---
alter table plainly add d int generated always as (n) stored not null
---
alter table plainly add d int generated always as (n) stored check (d > 0)
---
alter table plainly add d int generated always as identity check (d > 1)
---
alter table plainly add d int default 1 unique
---
alter table plainly add d int default 1 unique deferrable
---
alter table plainly add d int default 1 primary key
---
alter table plainly add d int default 2 references owner
---
alter table plainly add d varchar(1) default 'ab'
---
alter table plainly add d int default 1, add exclude (d with =)
---
alter table plainly add d int, alter d set not null
---
alter table plainly add primary key (n)
---
alter table part add d int default 0 check (d > 0)
---
alter table part add d int default 2 references owner
---
alter table part add d int not null
---
alter table part add d needed
---
alter table part add d serial check (d < 3)
---
alter table part add d int generated always as (k - 1) stored check (d > 0)
---
alter table up add d int default 0 check (d > 0)
---
alter table up add d int not null
---
alter table up add d digit generated always as (n) stored
---
create table digits (d digit)
---
create table more () inherits (digits)
---
insert into more values (5), (null)
---
alter domain positive add check (value < 5)
---
alter domain positive add constraint low check (value < 5) not valid
---
alter domain positive validate constraint low
---
alter table digits alter d type positive
---
alter domain positive drop constraint low
---
alter domain positive set not null
---
create domain listed as int
---
create table lists (l listed[])
---
alter domain listed add check (value > 0)
---
create type point2 as (x int, y int)
---
create domain spot as point2
---
create table spots (s spot)
---
insert into spots values ('(1,)')
---
alter domain spot set not null
---
alter domain spot add check ((value).x > 1)
---
create domain ints as int[]
---
create table many (i ints)
---
insert into many values ('{1,2}')
---
alter domain ints add check (cardinality(value) < 2)
---
create table ranged (k int not null, n int check (n > 0), o int references owner, unique (k, n)) partition by range (k)
---
create table rest partition of ranged default
---
insert into ranged values (5, 1, 1)
---
create table joining (k int not null, n int, o int)
---
insert into joining values (1, 1, 7), (1, 1, 1)
---
alter table ranged attach partition joining for values from (0) to (2)
---
alter table joining add constraint ranged_n_check check (n > 0) not valid
---
alter table ranged attach partition joining for values from (0) to (2)
---
alter table joining validate constraint ranged_n_check
---
alter table ranged attach partition joining for values from (0) to (2)
---
delete from joining where o = 1
---
alter table ranged attach partition joining for values from (0) to (2)
---
update joining set o = 1
---
alter table ranged attach partition joining for values from (0) to (9)
---
alter table ranged attach partition joining for values from (2) to (3)
---
create table five partition of ranged for values from (5) to (6)
---
alter table ranged detach partition rest
---
alter table ranged attach partition joining for values from (0) to (9)
---
alter table ranged attach partition rest default
---
create table strict (n int not null, constraint c check (n > 0))
---
create table lax (n int)
---
alter table lax inherit strict
---
alter table lax alter n set not null, add constraint c check (n > 0) not valid
---
alter table lax inherit strict
---
create table computed (a int, g numeric generated always as (a / 4.0) stored check (g > 0))
---
insert into computed values (1)
---
alter table computed alter g type int
---
alter table computed alter g type date using null
---
create table defaulted (n numeric default 0.2, t text default 'x')
---
alter table defaulted alter t type int using 1
---
create function nothing() returns trigger language plpgsql as 'begin return new; end'
---
create table watched (a int, b int)
---
create trigger t before update on watched for each row when (new.a > 0) execute function nothing()
---
alter table watched alter a type text
---
create rule r as on insert to watched where new.b > 0 do instead nothing
---
alter table watched alter b type text
---
create table read (a int)
---
create function total() returns bigint begin atomic select sum(a) from read; end
---
alter table read alter a type text
---
create table account (id int primary key, mail varchar(80) unique, name text)
---
create index on account (name)
---
create index mail_like on account (mail varchar_pattern_ops)
---
insert into account values (1, 'Ann@x', 'Ann'), (2, 'ANN@x', 'ann'), (3, 'bob@x', 'Bob')
---
drop index mail_like
---
alter table account alter mail type varchar(80) collate any_case
---
delete from account where id = 2
---
create index mail_like on account (mail varchar_pattern_ops)
---
alter table account alter mail type varchar(80) collate any_case
---
drop index mail_like
---
alter table account alter mail type varchar(80) collate any_case, alter name type text collate any_case
---
insert into account values (4, 'BOB@X', 'x')
---
select id from account where mail = 'ann@X' or name = 'BOB' order by 1
---
alter table account alter mail type varchar(80) collate "default"
---
insert into account values (4, 'BOB@X', 'x')
---
select id from account where mail = 'bob@x'
---
create extension citext
---
create table login (mail citext unique)
---
insert into login values ('Ann')
---
alter table login alter mail type varchar(80) collate any_case
---
insert into login values ('ANN') on conflict (mail) do update set mail = 'ann' returning *
