create type mood as enum ('ok', 'sad')
---
create table thing (id uuid primary key, v varchar, m mood, n int, doc jsonb)
---
insert into thing values ('00000000-0000-0000-0000-000000000001', '00000000-0000-0000-0000-000000000001', 'ok', 1, '[1]'), ('00000000-0000-0000-0000-000000000002', '00000000-0000-0000-0000-000000000001', 'sad', 2, '[2]')
---
create function fine(mood) returns bool language sql as 'select $1 = ''ok'''
---
select n from thing where id = '00000000-0000-0000-0000-000000000001'::varchar
---
select fine('ok'::varchar)
---
prepare early(varchar) as select '[1]'::jsonb || $1
---
execute early('[2]')
---
create cast (varchar as uuid) with inout as implicit
---
create cast (varchar as mood) with inout as implicit
---
create cast (varchar as jsonb) with inout as implicit
---
select n from thing where id = '00000000-0000-0000-0000-000000000001'::varchar
---
select n from thing where v <> id
---
select n from thing where id = 'bad'::varchar
---
select n from thing where id in ('00000000-0000-0000-0000-000000000001'::varchar, '00000000-0000-0000-0000-00000000000A'::varchar)
---
select n from thing where id not in ('00000000-0000-0000-0000-000000000001'::varchar, '00000000-0000-0000-0000-00000000000A'::varchar, '00000000-0000-0000-0000-00000000000A'::varchar)
---
select n from thing where id = any (array['00000000-0000-0000-0000-000000000002']::varchar[])
---
select n from thing where id <> all (array[v])
---
select n from thing where id between '00000000-0000-0000-0000-000000000002'::varchar and '00000000-0000-0000-0000-00000000000A'::varchar
---
select n from thing where id in (select v from thing)
---
select n from thing where (id, n) = ('00000000-0000-0000-0000-000000000001'::varchar, 1)
---
select n from thing where (id, n) > ('00000000-0000-0000-0000-000000000001'::varchar, 1)
---
select id is distinct from v, nullif(id, v), case id when v then 1 end from thing order by n
---
select count(*) from thing a join (select v as id from thing) b on a.id = b.id
---
select count(*) from thing a join (select v as id from thing) b using (id)
---
select coalesce(id, v) from thing
---
select n from thing where m = 'ok'::varchar
---
select fine('ok'::varchar), fine('sad'::varchar)
---
select fine('ok'::text)
---
select '[1]'::jsonb || '[2]'::varchar, doc @> '1'::varchar from thing order by n
---
select '[1]'::varchar || '[2]'::varchar, v = v, v like '0%' from thing order by n
---
select jsonb_array_length('[1, 2]'::varchar), uuid_hash(v) = uuid_hash(id) from thing order by n
---
select * from jsonb_array_elements('[1, 2]'::varchar)
---
prepare by_id(varchar) as select n from thing where id = $1
---
execute by_id('00000000-0000-0000-0000-000000000002')
---
update thing set n = n + 10 where id = '00000000-0000-0000-0000-000000000002'::varchar returning n
---
create function many(variadic ids uuid[]) returns int language sql as 'select cardinality($1)'
---
select many('00000000-0000-0000-0000-000000000001'::varchar, '00000000-0000-0000-0000-000000000002'::uuid), many(variadic array[v]) from thing where n = 1
---
create function named(a int default 0, b mood default 'ok') returns text language sql as 'select b::text'
---
select named(b => 'sad'::varchar)
---
create procedure feel(m mood, inout said text) language plpgsql as $$ begin said := m; end $$
---
call feel('sad'::varchar, null)
---
create function last_of(mood, mood) returns mood language sql as 'select greatest($1, $2)'
---
create aggregate worst(mood) (sfunc = last_of, stype = mood)
---
select worst(x) from (values ('ok'::varchar), ('sad')) s (x)
---
select worst(x) over (order by x) from (values ('ok'::varchar), ('sad')) s (x)
---
create function either(uuid) returns text language sql as $$ select 'uuid' $$
---
select either(v) from thing where n = 1
---
create function either(mood) returns text language sql as $$ select 'mood' $$
---
select either(v) from thing where n = 1
---
create function either(text) returns text language sql as $$ select 'text' $$
---
select either(v) from thing where n = 1
---
create table lists (ids uuid[])
---
insert into lists values (array['00000000-0000-0000-0000-000000000001']::varchar[]) returning ids
---
create function as_id(varchar) returns uuid language sql as 'select $1'
---
select as_id('00000000-0000-0000-0000-000000000001')
---
drop cast (varchar as uuid)
---
select n from thing where id = '00000000-0000-0000-0000-000000000001'::varchar
---
create cast (varchar as uuid) with inout as assignment
---
select n from thing where id = '00000000-0000-0000-0000-000000000001'::varchar
---
create type grade as enum ('good', 'bad')
---
create function grade_of(mood) returns grade immutable strict return case $1 when 'ok' then 'good' else 'bad' end::grade
---
select coalesce(m, 'bad'::grade) from thing
---
create cast (mood as grade) with function grade_of as implicit
---
select coalesce(m, 'bad'::grade), case when n = 1 then m else 'good'::grade end, greatest(m, 'good'::grade), array[m, 'bad'::grade] from thing order by n
---
select m from thing union select 'bad'::grade order by 1
---
select * from (values ('ok'::mood), ('bad'::grade)) s
---
select count(*) from thing join (select 'bad'::grade as m) s using (m)
---
select m in ('good'::grade, 'good'::grade) from thing
---
select 'bad'::grade in ('ok'::mood, 'sad'::mood)
---
select array_append(array['bad'::grade], m), array[m] || 'good'::grade, lag(m, 1, 'bad'::grade) over (order by n) from thing order by n
---
select m = 'good'::grade from thing
---
create function graded(m mood) returns grade language sql as 'select m from generate_series(1, 1)'
---
create function graded_too(m mood) returns grade language plpgsql as $$ declare g grade; begin select m into g from generate_series(1, 1); return g; end $$
---
select graded('sad'), graded_too('sad')
---
create function score(mood) returns int immutable strict return case $1 when 'ok' then 2 else 1 end
---
create cast (mood as int) with function score as implicit
---
select m + 1, - m, abs(m), sum(m) over (order by n rows unbounded preceding), '[5, 6, 7]'::jsonb -> m, ('[5, 6, 7]'::jsonb)[m] from thing order by n
---
select m = m from thing
---
select m = 'ok' from thing
---
select array[m]::int[] from thing order by n
---
begin
---
declare at_mood cursor for select * from thing where n = 1 for update
---
fetch at_mood
---
update thing set n = 5 where current of at_mood returning n
---
commit
---
create cast (int as text) with inout as implicit
---
select length(123), 12 like '1%', 1 = '1'::text
---
select 1 || 'a'::text
---
select 1 || 'a'
---
create cast (json as text) without function as implicit
---
select length('[1]'::json)
---
create cast (varchar as json) without function as implicit
---
select json_array_length('[1, 2]'::varchar)
---
create function never(text) returns int language sql as 'select 0'
---
create cast (text as int) with function never
---
select * from xmltable('/a' passing '<a>5</a>' columns n int path '.')
