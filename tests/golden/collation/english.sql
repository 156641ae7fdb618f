create extension citext
---
create table w (id int, t text primary key, v varchar(20), b char(8), c text collate "C", n name, a text[], j jsonb, i citext)
---
insert into w select o, x, x, x, x, x, array[x, 'z'], jsonb_build_object('k', x), x from unnest(array['b', 'B', 'a', 'A', 'Ärger', 'a b', 'ab', 'a-c', 'Ab', '_z', 'Zoë', 'élan', '10', '9', '', 'йод', 'иск']) with ordinality u (x, o)
---
create index on w (v desc)
---
create index on w (b)
---
create index on w (a)
---
create index on w (i)
---
create index on w ((j -> 'k'))
---
create index on w (lower(t), id)
---
create index on w (v varchar_pattern_ops)
---
select t from w order by t
---
select v from w order by v desc limit 5
---
select array_agg(id order by b), array_agg(id order by c), array_agg(id order by n), array_agg(id order by a), array_agg(id order by j), array_agg(id order by i, id), array_agg(id order by n::text), array_agg(id order by t || c) from w
---
select id from w where j -> 'k' > '"b"' order by j -> 'k' limit 4
---
select id from w where a > '{b}' order by a limit 4
---
select id from w where i >= 'B' order by i, id
---
select id from w where b > 'a ' and b <= 'b' order by b
---
select t from w where t between 'a' and 'B' order by t collate "C"
---
select t from w where t collate "C" > 'Z' order by t using ~<~
---
select v from w where v ~>=~ 'a' order by v
---
select t from w where (lower(t), id) > ('ab', 7) order by lower(t), id limit 3
---
select t from w where t < 'A' or t = 'Ab' or t collate "C" < 'C' order by t
---
select array(select t from w where t like p order by t), array(select v from w where v like p order by v desc) from unnest(array['a%', 'A%', 'a %', '\_%', 'и%', '%b', 'Ä_g%']) p
---
select min(t), max(t) from w where t > '9'
---
select min(v), max(b), max(c), max(a), max(i), max((t, id)) from w where id < 12
---
select max(t) over (order by id), rank() over (order by v) from w order by id
---
select greatest('a', 'B'), least('a', 'B' collate "C"), greatest(array['a'], array['B']), text_larger('a', 'B'), sign(bttextcmp('a', 'B')), 'a'::name < 'B', 'a' < any (array['B']), 'a'::"char" < 'B'
---
select array['a'] < array['B'], row('a'::text, 1) < row('B'::text, 1), width_bucket('b'::text, array['a', 'B', 'c']), array_sort(array['B', null, 'a', 'c'], true), (array['a'], 1) < (array['B'], 1)
---
select string_agg(distinct lower(t), ','), array_agg(distinct v), count(distinct t), jsonb_agg(distinct t) from w
---
select percentile_disc(0.5) within group (order by t), mode() within group (order by nullif(t, '')), rank('b') within group (order by t) from w where id < 13
---
select array_agg(id order by (t, id)), array_agg(id order by (left(t, 0), c)) from w
---
select r from (select (lower(t), c) r from w) s order by r
---
select x.t from (select t, id from w) x order by x
---
select distinct on (lower(t)) t from w order by lower(t), t desc
---
select t from w where id < 3 union select v from w where id between 3 and 6 order by 1
---
select t from w where t >= all (select v from w where id < 12) order by t
---
select x.t, count(*) from w x join w y on y.t < x.v group by x.t having x.t < 'b' order by x.t
---
with recursive r (t, depth) as (select min(t), 1 from w union all select (select min(t) from w where t > r.t), depth + 1 from r where depth < 6) search depth first by t set place select t from r order by place
---
select case greatest(t, 'B') || left(random()::text, 0) when 'B' then 1 when 'Zoë' then 2 end from w order by id
---
select collation for (t), collation for (c), collation for (n) from w limit 1
---
prepare page (text) as select t from w where t > $1 order by t limit 2
---
execute page ('ab')
---
create view later as select t, c, t < 'B' early from w where t > 'a' order by t
---
select pg_get_viewdef('later') like '%COLLATE%', array(select c from later where early order by c)
---
create table "Zebra" ()
---
create table apple ()
---
select relname::text from pg_class where relname in ('Zebra', 'apple') order by 1
---
select table_name from information_schema.tables where table_name in ('Zebra', 'apple') order by 1
---
create function early(x text) returns bool immutable language sql as $$ select x < 'B' $$
---
create function both_ways(x text) returns text language plpgsql as $$ declare y text collate "C" := x; begin return (x < 'B')::text || (y < 'B'); end $$
---
select early(t), early(c), both_ways(t), both_ways(c) from w where t = 'a'
---
create table d (t text check (t < 'X'), g bool generated always as (t < 'B') stored, h bool generated always as (t < 'B') virtual, e text default greatest('a', 'B'))
---
create unique index early_once on d ((t < 'B')) where t < 'C'
---
insert into d (t) values ('a'), ('d') returning *
---
insert into d (t) values ('y')
---
insert into d (t) values ('b')
---
insert into d (t) values ('b') on conflict ((t < 'B')) where t < 'C' do update set t = 'e' returning t, g
---
insert into d (t) values ('b') returning g
---
select pg_get_indexdef('early_once'::regclass), array(select t from d where t < 'Bz'), array(select t from d where t collate "C" < 'C')
---
alter table d add check (t collate "C" < 'X')
---
merge into d using (values ('C')) s (x) on d.t < s.x when matched then delete
---
create function shout() returns trigger language plpgsql as $$ begin raise notice 'early %', new.t; return new; end $$
---
create trigger shout before insert on d for each row when (new.t < 'B') execute function shout()
---
insert into d (t) values ('a'), ('D')
---
create domain before_b as text check (value < 'B')
---
create domain code as text collate "C" check (value > '9')
---
create table coded (x before_b, y code)
---
insert into coded values ('a', 'a'), ('b', 'Z')
---
select y, 'a'::code < 'Z', 'a'::before_b from coded order by y
---
insert into coded values ('C', 'a')
---
with x as (update w set id = id returning c) select c from x order by c
---
create type pair as (x text collate "C", y text)
---
select p from unnest(array[('a', 'B'), ('B', 'a'), ('a', 'a')]::pair[]) p order by p
---
create table p (t text primary key) partition by range (t)
---
create table p1 partition of p for values from (minvalue) to ('b')
---
create table p2 partition of p for values from ('b') to ('Z')
---
create table p3 partition of p default
---
insert into p select t from w
---
select tableoid::regclass, t from p order by t
---
select array(select t from p where t >= 'B' order by t limit 3), array(select t from p where t collate "C" < 'a' order by t), array(select t from p where t like 'Z%'), array(select t from p where t = 'B')
---
create table p4 partition of p for values from ('Zz') to ('a')
---
create table l (t text) partition by list (t)
---
create table l1 partition of l for values in ('a')
---
create table l2 partition of l for values in ('Z')
---
insert into l values ('a'), ('Z')
---
select t from l where t < 'B'
---
create table family (t text)
---
create table child (check (t >= 'a' and t < 'C')) inherits (family)
---
insert into child values ('B'), ('b')
---
select array(select t from family where t = 'B'), array(select t from family where t collate "C" < 'a'), array(select t from family where t > 'b')
---
create table r (t varchar references w on update cascade on delete cascade, u text unique deferrable, exclude using btree (t with =))
---
insert into r values ('Ärger', 'a'), ('B', 'A')
---
insert into r values ('ärger')
---
insert into r values ('B')
---
insert into r values ('b', 'a')
---
update w set t = 'Öl' where t = 'Ärger'
---
delete from w where t = 'B'
---
select * from r
---
create index on w using gin (a)
---
select t from w where a @> '{Zoë}'
---
drop view later
---
alter table w alter t type text collate "C", alter c type text, alter b type int using id
---
select array(select t from w where t > 'Z' order by t limit 4), array(select c from w order by c limit 6), array(select b from w where b = 3)
---
select 'a' < 'B' collate unicode, 'a' < 'B' collate pg_c_utf8, upper('é' collate pg_c_utf8), upper('ß'), casefold('Straße' collate unicode), casefold('É'), initcap('istanbul ǆ' collate "tr-x-icu"), lower('ΟΔΟΣ' collate unicode)
---
create collation plain (provider = builtin, locale = 'C.UTF-8')
---
create collation english (locale = 'en_US.UTF-8')
---
select 'a' < 'B' collate plain, 'ab' < 'a c' collate english, 'ab' < 'a c' collate unicode
---
create collation bad (provider = builtin, locale = 'de')
---
create table tr (t text collate "tr-x-icu" primary key)
---
create unique index on tr (upper(t))
---
insert into tr values ('i'), ('ı'), ('Z'), ('ç')
---
insert into tr values ('İ')
---
select t from tr where t > 'c' order by t
---
create collation loose (provider = icu, locale = 'und-u-ks-level1', deterministic = false)
---
select p, array(select x from unnest(array['Straße', 'strasse', 'Élan', 'e' || chr(769) || 'lan', '', '5%']) x where x collate loose like p) from unnest(array['STRASSE', 'stra_e', '%SS%', 'el%', '_lan', '%AN', '%', '', '_\%', 's%_a%e', '%s%s%s%']) p
---
select 'Anna' collate loose not like 'an%'
---
select 'Anna' collate loose ilike 'an%'
