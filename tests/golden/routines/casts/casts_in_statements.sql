create type mood as enum ('ok', 'sad')
---
create table t (m mood primary key, n int, s text)
---
insert into t values ('ok', 1, 'a'), ('sad', 2, 'b')
---
create table child (m mood, n int) partition by list (m)
---
create table child_ok partition of child for values in ('ok')
---
create view shown as select m, n from t where m = 'ok' with check option
---
create table copied (like t including all, check (m = m))
---
create cast (mood as text) with inout as implicit
---
create cast (int as text) with inout as implicit
---
create cast (varchar as uuid) with inout as implicit
---
create cast (varchar as interval) with inout as implicit
---
create cast (text as float8) with inout as implicit
---
select s || m from t
---
select m = m from t
---
select m < 'p', upper(m), string_agg(n, m) over () from t order by n
---
select count(*) from t a join t b using (m)
---
select distinct m, greatest(m, m) from t group by m order by m
---
select min(m) from t
---
create table child_rest partition of child default
---
insert into child values ('ok', 1), ('sad', 2)
---
select n from child where m = 'ok'
---
update t set n = n + 1
---
insert into t values ('ok', 5) on conflict (m) do update set n = excluded.n returning n
---
update shown set n = 6 returning *
---
insert into copied select * from t
---
delete from t where n = 3
---
select * from child
---
select column_name, data_type from information_schema.columns where table_name = 't' order by ordinal_position
---
select constraint_type from information_schema.table_constraints where table_name = 't' order by 1
---
select count(*) over (order by d range '1 day'::varchar preceding) from (values ('2020-01-01'::date), ('2020-01-02')) s (d)
---
select percentile_cont('0.5'::text) within group (order by x) from (values ('1'::text), ('2')) s (x)
---
create type id_range as range (subtype = uuid)
---
select id_range('00000000-0000-0000-0000-000000000001'::varchar, '00000000-0000-0000-0000-000000000002'::varchar)
---
create table ids (id uuid primary key, n int) partition by hash (id)
---
create table ids_0 partition of ids for values with (modulus 2, remainder 0)
---
create table ids_1 partition of ids for values with (modulus 2, remainder 1)
---
insert into ids values ('00000000-0000-0000-0000-000000000001'::varchar, 1), ('00000000-0000-0000-0000-00000000000A'::varchar, 10)
---
select n from ids where id = '00000000-0000-0000-0000-00000000000A'::varchar
---
select n from ids where id in ('00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-000000000002'::varchar, '00000000-0000-0000-0000-00000000000A'::varchar)
---
merge into ids using (select '00000000-0000-0000-0000-00000000000A'::varchar as v) s on id = v when matched then update set n = 11
---
create function n_of(wanted varchar) returns int language plpgsql as $$ begin return (select n from ids where id = wanted); end $$
---
select n_of('00000000-0000-0000-0000-00000000000A'), n_of('00000000-0000-0000-0000-000000000001')
---
create table changed (id uuid, v varchar, check (id = v))
---
alter table changed alter v type uuid using v
---
select pg_get_constraintdef(oid) from pg_constraint where conrelid = 'changed'::regclass
---
create rule tell as on insert to changed do also insert into ids values (new.id::varchar, length(7))
---
select pg_get_ruledef(oid) from pg_rewrite where rulename = 'tell'
---
drop cast (varchar as uuid)
---
insert into changed values ('00000000-0000-0000-0000-000000000002', '00000000-0000-0000-0000-000000000002')
---
select n from ids order by n
