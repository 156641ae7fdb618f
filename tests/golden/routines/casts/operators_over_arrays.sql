create function near(int, int) returns bool language sql immutable strict as 'select abs($1 - $2) <= 1'
---
create operator ~~~ (leftarg = int, rightarg = int, function = near)
---
create table t (id int primary key, n int, ns int[], s text collate "C")
---
insert into t values (1, 1, '{2,9}', 'a'), (2, 5, '{1,null}', 'B'), (3, null, '{}', null), (4, 9, null, 'c')
---
select n ~~~ any (ns), n ~~~ all (ns), n ~~~ any ('{4,20}'), n ~~~ all (array[[0], [2]]), 1::int2 ~~~ any (array[n]::int2[]) from t order by id
---
select id from t where not n ~~~ any (array[1, 2, 3]) order by id
---
create function alike(text, text) returns bool language plpgsql as $$ begin raise notice '% %', $1, $2; return lower($1) is not distinct from lower($2); end $$
---
create operator === (leftarg = text, rightarg = text, function = alike)
---
select s === any (array['b', null]) from t order by id
---
select a.id from t a left join t b on false where b.s === any (array[null]) and a.id = 1
---
select 'a' === all (array['A', 'b', 'c']) from t where id < 3
---
create type size as (n int)
---
create function fits(size, size) returns bool language sql immutable as 'select $1.n / 10 = $2.n / 10'
---
create operator = (leftarg = size, rightarg = size, function = fits)
---
select '(11)'::size in ('(12)', '(30)'), '(41)'::size in ('(12)', '(30)')
---
create function same_json(json, json) returns bool language sql immutable strict as 'select $1::jsonb = $2::jsonb'
---
create operator = (leftarg = json, rightarg = json, function = same_json)
---
select to_json(n) in ('1', '5', '7') from t order by id
---
create domain pos as int check (value > 0)
---
create function below(int, pos) returns bool language sql as 'select $1 < $2'
---
create operator <<< (leftarg = int, rightarg = pos, function = below)
---
select 1 <<< any (array[1, 2])
---
select 1 <<< any (array[0, 2])
---
create function before(text, text) returns bool language plpgsql immutable as 'begin return $1 < $2; end'
---
create operator <<< (leftarg = text, rightarg = text, function = before)
---
select 'a' collate "en-x-icu" <<< any (array['B']), s <<< any (array['B']) from t where id = 1
---
create view v as select id, n ~~~ any (ns) as a, to_json(n) in ('1', '5') as b from t
---
select pg_get_viewdef('v')
---
select * from v order by id
---
alter table t add check (id ~~~ any (array[2, 4]))
---
insert into t (id) values (7)
---
create index on t (id) where n ~~~ any (array[1, 2])
---
create domain close as int check (value ~~~ any (array[1, 10]))
---
select 9::close
---
select 5::close
---
drop operator ~~~ (int, int)
---
create role plain_user
---
revoke execute on function same_json from public
---
set role plain_user
---
select '1'::json = any (array['1'::json])
---
reset role
---
drop role plain_user
