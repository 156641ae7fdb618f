do $$ begin execute format('alter database %I set shardforge.postgresql_version = 18', current_database()); end $$
---
select j::int2, j::int4, j::int8, j::float4, j::float8, j::numeric, int4(j) from (values ('null'::jsonb), ('2')) v (j)
---
select 'null'::jsonb::bool, 'true'::jsonb::bool
---
select '"a"'::jsonb::int
---
create table docs (id int primary key, j jsonb, n int generated always as ((j -> 'n')::int) stored)
---
create index by_n on docs (((j -> 'n')::int8))
---
insert into docs values (1, '{"n": null}'), (2, '{"n": 4}')
---
select id, n from docs where (j -> 'n')::int8 is null
---
create view quarters as select m, extract(quarter from make_interval(months => m)) as q, date_part('qtr', make_interval(months => m, days => -1)) as p from generate_series(-13, 4) m
---
select * from quarters order by m
---
select pg_get_indexdef('by_n'::regclass), extract(month from interval '-5 months'), extract(quarter from interval '-infinity')
---
select ' -0x_7f '::int2, '0o17'::int4, '+0B1_01'::int8, '1_000_000'::int, '{1_0,0xA}'::int[], '[1_0,2_0)'::int4range
---
select '1_000.000_5e1_0'::numeric, '0xFFFFFFFFFFFFFFFFFF'::numeric, '.5_5'::numeric(3, 1), '-0b1'::numeric
---
select t::int from (values ('1_2'), ('-0x80000000')) v (t)
---
select '0x8000'::int2
---
select '3_000_000_000'::int
---
select '1__0'::int
---
select '_1'::int
---
select '1_'::int
---
select '0x'::int
---
select '1_0.5'::int
---
select '1_.5'::numeric
---
select '0x1.5'::numeric
---
select '1_0'::float8
---
select pg_input_is_valid('0b2', 'int'), pg_input_is_valid('0b1', 'int')
---
set timezone = 'UTC'
---
select to_timestamp('2011-12-18 11:38 ' || z, 'YYYY-MM-DD HH24:MI TZ') from unnest('{pst,MSK,-05,+01:30,UTC,Z,CEST,5,ESTx}'::text[]) z
---
select to_timestamp('2011-12-18 11:38 ' || z, 'YYYY-MM-DD HH24:MI OF') from unnest('{-05,+01:30,-3:15,07,""}'::text[]) z
---
select to_timestamp('11:38ESTFOO24 2011', 'HH24:MItzFOOSS YYYY'), to_date('2011-12-18 EST', 'YYYY-MM-DD TZ')
---
select to_timestamp('2011-12-18 JUNK', 'YYYY-MM-DD TZ')
---
select to_timestamp('2011-12-18 EST', 'YYYY-MM-DD OF')
---
select to_timestamp('2011-12-18 +16', 'YYYY-MM-DD OF')
---
select count(*) from generate_series(1, 3999, 7) n where to_number(to_char(n, 'RN'), 'RN') = n
---
select to_number('mcmxc', 'rn'), to_number('  XiV  ', 'FMRN'), to_number('M CC', 'RN'), to_number('CM1', 'RN'), to_number('aXI', '"a"RN')
---
select to_number('IIII', 'RN')
---
select to_number('VX', 'RN')
---
select to_number('MMMM', 'RN')
---
select to_number('q', 'RN')
---
select to_number('', 'RN')
---
select to_number('X', 'RNRN')
---
select to_number('X', 'RN9')
---
create domain small as int check (value < 5)
---
create table kinds (v varchar(2), d small, a int[])
---
create function arrays() returns text language plpgsql as $$ declare n int; a n%type[] := '{1}'; b kinds.v%type array[3] := '{ab}'; c kinds%rowtype[]; d kinds.a%type[][] := '{2}'; begin c[1] := row('x', 1, null); return concat_ws(' ', pg_typeof(a), pg_typeof(b), pg_typeof(c), pg_typeof(d), c); end $$
---
select arrays()
---
do $$ declare b kinds.v%type[] := '{abc}'; begin end $$
---
do $$ declare d kinds.d%type[] := '{7}'; begin end $$
---
do $$ declare d kinds.v%type junk; begin end $$
