create type mood as enum ('ok', 'sad')
---
create type grade as enum ('good', 'bad')
---
create table thing (id uuid primary key, v varchar, m mood, n int, doc jsonb)
---
insert into thing values ('00000000-0000-0000-0000-000000000001', '00000000-0000-0000-0000-000000000001', 'ok', 1, '[1]'), ('00000000-0000-0000-0000-000000000002', '00000000-0000-0000-0000-000000000001', 'sad', 2, '[2]')
---
create view earlier as select m = m as a, m < 'sad' as b, m in ('ok', 'ok') as c, doc || '[3]'::varchar as d, n || 'a'::text as e from thing
---
alter table thing add constraint earlier check (m <= 'sad' and m = m)
---
create index earlier_index on thing (n) where m = 'ok'
---
create function earlier(m mood) returns bool return m = m
---
create cast (varchar as uuid) with inout as implicit
---
create cast (varchar as jsonb) with inout as implicit
---
create function grade_of(mood) returns grade immutable strict return case $1 when 'ok' then 'good' else 'bad' end::grade
---
create cast (mood as grade) with function grade_of as implicit
---
create function praised(grade) returns bool language sql immutable as $$ select $1 = 'good' $$
---
create view uses as select n, id = v as a, id in (v, '00000000-0000-0000-0000-000000000002'::varchar) as b, id = any (array[v]) as c, id between v and v as d, doc || '[3]'::varchar as e from thing
---
create view calls as select n, praised(m), coalesce(m, 'bad'::grade) as c, array_append(array['bad'::grade], m) as a, 'bad'::grade in ('ok'::mood, 'sad'::mood) as i from thing
---
create view united as select m from thing union select 'bad'::grade
---
create table guarded (id uuid default '00000000-0000-0000-0000-000000000001'::varchar, v varchar check (id = v), m mood, liked bool default praised('ok'::mood), g bool generated always as (praised(m)) stored)
---
create index on guarded (praised(m)) where id = v
---
create policy own on guarded using (id = v)
---
create function same(a uuid, b varchar) returns bool return a = b
---
create domain first_id as varchar check (value = '00000000-0000-0000-0000-000000000001'::uuid)
---
create function definitions() returns setof text language sql as $$ select pg_get_viewdef(v::regclass, p) from unnest(array['earlier', 'uses', 'calls']) v, unnest(array[false, true]) p union all (select pg_get_constraintdef(oid) from pg_constraint where contype = 'c' and connamespace = 2200 order by conname) union all (select pg_get_expr(adbin, adrelid) from pg_attrdef order by adnum) union all (select pg_get_indexdef(indexrelid) from pg_index where indrelid = 'guarded'::regclass) union all select pg_get_expr(polqual, polrelid) from pg_policy $$
---
select * from definitions()
---
select * from uses order by n
---
select * from calls order by n
---
create function score(mood) returns int language sql immutable as 'select 0'
---
create cast (mood as int) with function score as implicit
---
create cast (int as text) with inout as implicit
---
create function mood_of(grade) returns mood language sql immutable as $$ select 'ok'::mood $$
---
create cast (grade as mood) with function mood_of as implicit
---
select * from earlier order by e
---
select earlier('ok')
---
insert into thing values ('00000000-0000-0000-0000-00000000000A', '00000000-0000-0000-0000-00000000000A', 'ok', 3, '[]')
---
select * from calls order by n
---
select * from united order by 1
---
drop cast (mood as int)
---
drop cast (grade as mood)
---
drop cast (varchar as uuid)
---
drop cast (varchar as jsonb)
---
drop cast (mood as grade)
---
select * from uses order by n
---
select * from calls order by n
---
insert into guarded (v, m) values ('00000000-0000-0000-0000-000000000001', 'sad') returning *
---
insert into guarded (v, m) values ('00000000-0000-0000-0000-000000000002', 'sad')
---
select same('00000000-0000-0000-0000-000000000001', '00000000-0000-0000-0000-000000000001'), '00000000-0000-0000-0000-000000000001'::first_id
---
select '00000000-0000-0000-0000-000000000002'::first_id
---
select * from definitions()
---
select pg_describe_object(classid, objid, objsubid) from pg_depend where refobjid = 'grade_of'::regproc and pg_describe_object(classid, objid, objsubid) !~ 'united' order by 1
---
drop function grade_of
---
drop function mood_of
