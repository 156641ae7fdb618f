create table step (n int, label text)
---
insert into step values (1, 'b'), (2, 'B'), (2, 'B'), (3, 'a')
---
with recursive r(n) as (select 1 union all select r.n + 1 from step left join r on r.n = step.n where r.n < 3) select * from r
---
with recursive r(n) as (select 1 union all select r.n + 1 from r right join step on r.n = step.n where r.n < 3) select * from r
---
with recursive r(n) as (select 1 union all select s.n + 1 from step full join (select * from r) s using (n) where s.n < 3) select * from r
---
with recursive r(n) as (select 1 union select r.n + 1 from r left join step using (n) where r.n < 3) select * from r order by 1
---
with recursive r(n) as (select 1 union select r.n + 1 from step right join r using (n) where r.n < 3) select * from r order by 1
---
with recursive r(n) as (select 1 union select n from step where n - 1 in (select n from r)) select * from r
---
with recursive r(n) as (select 1 union select n from step where not exists (select from r where r.n = step.n)) select * from r
---
with recursive r(n) as (select 1 union (select n from step except select n from r)) select * from r
---
with recursive r(n) as (select 1 union (select n + 1 from r except all select 3)) select * from r
---
with recursive r(n) as (select 1 union (select n + 1 from r except select 3)) select * from r order by 1
---
with recursive r(n) as (select 1 union (select n + 1 from r intersect all select n from step)) select * from r
---
with recursive r(n) as (select 1 union (select n + 1 from r intersect select n from step)) select * from r order by 1
---
with recursive r(n) as (select 1 union select n + 1 from r where n < (with r as (select 3 m) select m from r)) select * from r order by 1
---
with recursive r as (insert into step select * from r returning *) select 1
---
with recursive r as (delete from step where n in (select n from r) returning *) select 1
---
with recursive r(n) as (select 1 union all select n % 2 + 1 from r) cycle n set seen to 1.5 default 0 using path select n, seen, pg_typeof(seen) from r
---
with recursive r(n) as (select 1 union all select n % 2 + 1 from r) cycle n set seen to 'y' default 'n' using path select n, seen from r
---
select array_agg(distinct label order by label using ~<~), string_agg(distinct label, '' order by label using ~>~) from step
---
select array_agg(distinct n order by label using ~<~) from step
---
select (select percentile_disc(p) within group (order by 7)) from (values (0.1), (0.9)) v(p)
---
select (select percentile_disc(p) within group (order by n) from step) from (values (0.1), (0.9)) v(p)
---
select (select percentile_disc(p) within group (order by n) from (values (0.5)) v(p) group by p) from step
---
select 'one' from step where 1 / (n - 2) > 0 having true
---
select 'two' from step where 1 / (n - 2) > 0 group by grouping sets ((), ())
---
select n into merged from step where n = 1 union select 5 union all select 6
---
select * from merged order by 1
---
select 1 union select 2 into misplaced
---
copy (select 1 into copied union select 2) to stdout
---
declare makes cursor with hold for select 1 into declared
---
select to_regclass('declared'), to_regclass('copied')
---
select * from step a join step b using (n) as j for share of j
---
create materialized view kept as select * from step
---
select * from kept for update
---
create table pair (id int primary key, hits int)
---
insert into pair values (1, 0), (2, 0)
---
begin
---
declare second cursor for select * from pair a join pair b on b.id = a.id + 1 for update of b
---
move second
---
update pair set hits = 1 where current of second
---
select * from pair order by id
---
commit
---
create view shown as select label collate "C" as label from step
---
create or replace view shown as select label collate "POSIX" as label from step
---
create or replace view shown as select label collate "C" as label, n from step
---
drop rule "_RETURN" on shown
---
alter rule "_RETURN" on shown rename to other
---
create rule "_RETURN" as on insert to step do nothing
---
create rule quiet as on insert to shown do instead nothing
---
alter rule quiet on shown rename to "_RETURN"
---
create schema signs
---
create function public.alike(int, int) returns bool language sql as 'select true'
---
create operator signs.=== (leftarg = int, rightarg = int, function = alike)
---
create operator public.=== (leftarg = int, rightarg = int, function = alike)
---
create operator signs.#+ (leftarg = int, rightarg = int, function = int4pl)
---
create function signs.own(int) returns int language sql as 'select 1'
---
create operator signs.!! (rightarg = int, function = signs.own)
---
drop schema signs
---
drop schema signs cascade
---
select oprname, oprnamespace::regnamespace from pg_operator where oid > 16383 and oprname in ('===', '!!', '#+')
---
create table tree (n int) partition by list (n)
---
create table leaf partition of tree default
---
create index alone on only tree (n)
---
select relhassubclass from pg_class where relname = 'alone'
---
create index joining on leaf (n)
---
alter index alone attach partition joining
---
select relhassubclass from pg_class where relname = 'alone'
---
create view source as select id from pair
---
begin
---
create or replace view source as select hits as id from pair
---
select substring(ev_action::text from ':resorigcol (.)') from pg_rewrite where ev_class = 'source'::regclass
---
rollback
---
create or replace view source as select id from pair where true
---
select substring(ev_action::text from ':resorigcol (.)') from pg_rewrite where ev_class = 'source'::regclass
---
select 1, E'short \u12'
---
select E'', U&'short \u12'
---
prepare steps as select * from step
---
create table hollow as execute steps with no data
---
create rule inside as on update to pair do also with w as (select new.id) insert into step select id from w
