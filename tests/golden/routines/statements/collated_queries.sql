create collation ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false)
---
create collation nat (provider = icu, locale = 'und-u-kn-true')
---
create table t (id int primary key, a text collate ci, b text collate nat, p text, ch char(4) collate ci, nm name collate ci, j jsonb)
---
insert into t values (1,'Kim','r10','kim','Ab','Kim','{"k":"Kim"}'),(2,'KIM','r9','KIM','aB ','kim','{"k":"kim"}'),(3,'lee','R11','x','c','lee',null)
---
create function atomic_eq(x text) returns bool language sql begin atomic select x = 'kim'; end
---
create function ret_eq(x text, y text default 'kim') returns bool return x = y
---
select atomic_eq(a), ret_eq(a), ret_eq(y => a, x => 'kIm'), ret_eq(p) from t order by id
---
create function sorted(x text[]) returns setof text language plpgsql as $$ begin return query select u from unnest(x) u order by u; end $$
---
select sorted(array_agg(b)) from t
---
select array_agg(s) from sorted(array(select b from t)) s where s > 'r9'
---
create function give() returns record language plpgsql as $$ declare r record; begin select a, p into r from t where id = 1; return r; end $$
---
create function take(r record) returns bool language plpgsql as $$ begin return r.a = 'kim'; end $$
---
do $$ declare r record := give(); begin if r.a <> 'kim' then raise 'lost'; end if; end $$
---
select take(t), take(give()) from t where id = 1
---
select take(s) from (select a from t where id = 1) s
---
select a = 'kim' from give() g (a text collate ci, p text)
---
select count(*) from (select ch from t intersect select 'AB') s
---
select count(*) from t group by grouping sets ((a), (b), ()) having a = 'kim' or grouping(a) = 1 order by 1
---
select count(*) from (select distinct t2 from (select a, j is null, 1.0 * id / id from t) t2) s
---
select count(distinct (a, j)) from t
---
create view v as select id, a, b, a || '' e, p collate ci pc, t as whole from t
---
select id from v where e = 'kim' and pc = 'Kim' and (whole).a = 'kIM' order by b
---
update v set b = b where a = 'kim' and e = 'kim' returning id, e = 'KIM', pc = 'Kim'
---
create materialized view m as select a, max(b) b from t where id <> 2 group by a
---
select count(*) from m where a = 'KIM' and b > 'r9'
---
create view gs as select lower(a) l, count(*) from t group by rollup (a)
---
select * from gs order by 1
---
select pg_get_viewdef('v'), pg_get_viewdef('gs')
---
create view f as select (row(1, 'x', 'y', p, 'a', 'b', null)::t).a = 'X' same, (t).a from t
---
select bool_and(same) from f
---
create table g (a text collate ci, s text generated always as (a) stored, check (a <> 'root'), check (ret_eq(a) is not true))
---
insert into g values ('ROOT')
---
insert into g values ('KIM')
---
insert into g values ('Ann') returning a = 'ann', s = 'ann'
---
merge into g using (select 'ANN' n) s on g.a = s.n when matched and g.a = 'aNN' then update set a = 'Bo'
---
table g
---
prepare q (text) as select count(*) from t where a = $1 or $1 = 'KIM'
---
execute q ('kim')
---
with d as (update t set id = id returning t, a) select count(*) from d where (t).a = 'kim' and a = 'kim'
---
select count(*) from t x natural join (select upper(a) a from t) y
---
select count(*) from t x full join (select 'KIM' a) y using (a) where a = 'kim'
---
select id from t order by a, id desc fetch first 1 rows with ties
---
select count(*) from (select from t order by a fetch first 1 rows with ties) s
---
select count(*) over (order by a groups current row), sum(id) over (order by a range current row exclude current row) from t order by id
---
select array(select b from t order by 1) > '{r9,r9}', (select max(x) from (values ('r10' collate nat), ('r9')) v (x))
---
select array_position(array[p], a), array_positions(array[a, p], 'KIM'), array[[a]] = array[['kim']], array_replace(array[p], a, 'z') from t order by id
---
select x = 'kim' from t, regexp_split_to_table(p collate "C", ',') x, lateral (select a) s where id = 2
---
select count(*) from t, jsonb_each_text(j) e where e.value = 'kim'
---
select count(*) from t where j ->> 'k' = a
---
select a like any (array['k%']) from t
---
select nm ~ 'k' from t
---
select hashtext(a) = hashtext('kim' collate ci) from t order by id
---
select starts_with(a collate "C", 'K'), btrim(a, 'k'), translate(a, 'k', 'x'), a < 'L', a ^@ 'k' collate "C" from t where id = 1
---
create table kid () inherits (t)
---
insert into kid (id, a, b) values (9, 'kiM', 'r1')
---
select count(distinct a), min(b), count(distinct t) from t
---
select (k::t).a = 'KIM' from kid k
---
create domain loose as text collate ci
---
create table w (id int, c loose)
---
alter table w alter c type text
---
alter table w add d loose default 'A'
---
insert into w values (1, 'A')
---
select c = 'a', d = 'a' from w
---
alter table w alter c type loose
---
select c = 'a' from w
---
select collation_name from information_schema.columns where table_name = 'w' order by ordinal_position
---
create function nested() returns bool language plpgsql as $$ declare r record; z t[]; begin select t into r from t where id = 1; z := array[r.t]; return (r.t).a = 'kim' and z[1].a = 'kim' and (z[1]).b > 'r9'; end $$
---
select nested()
---
select count(distinct ch), count(*) filter (where ch = 'AB'), count(*) filter (where nullif(ch, 'ab') is null) from t
---
select hash_array(array[a]) = hash_array(array['KIM' collate ci]), hashtextextended(a, 1) = hashtextextended('kIM' collate ci, 1), hashbpchar(ch) = hashbpchar('ab' collate ci) from t order by id
