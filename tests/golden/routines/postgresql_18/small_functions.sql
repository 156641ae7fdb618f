set timezone = 'Europe/Berlin'
---
select uuid_extract_version(uuidv4()), uuid_extract_version(uuidv7()), uuid_extract_version('11111111-1111-1111-1111-111111111111')
---
select uuid_extract_timestamp(u) from unnest('{C232AB00-9414-11EC-B3C8-9F6BDECED846,017F22E2-79B0-7CC3-98C4-DC0C0C07398F,017F22E2-79B0-4CC3-98C4-DC0C0C07398F}'::uuid[]) u
---
select round(extract(epoch from uuid_extract_timestamp(uuidv7(shift => '-240 hours')) - now()) / 86400)
---
select uuidv7('-100 years')
---
select uuidv7('10000 years')
---
select uuidv7('infinity')
---
create table k (id uuid primary key default uuidv7(), n int)
---
insert into k (n) select generate_series(1, 300)
---
select array_agg(n order by id) = array_agg(n order by n), count(distinct random(1, 3)), min(random(-0.1, 0)), max(random(0.98, 1)), count(distinct array_shuffle('{1,2,3}'::int[])) from k
---
select random(5, 5), random(max => 3000000000, min => 3000000000), random(1.50, 1.5), random_normal(3, 0), random_normal(stddev => 0), random(0, 1e5000) between 1e4900 and 1e5000
---
select random(2, 1)
---
select random('nan', 1.0)
---
select random(0.0, 'inf')
---
select any_value(x) > 0, any_value(x) filter (where x > 5), any_value(x order by x desc), any_value(distinct x) from unnest('{null,1,2}'::int[]) x
---
select any_value(x) over (rows unbounded preceding), any_value(x) over (rows current row) from unnest('{null,1,2}'::int[]) x
---
create view one as select any_value(n) from k
---
delete from one
---
select array_sort(a), array_sort(a, true), array_sort(a, true, false), array_sort(a, false, true), array_reverse(a), array_sort(array_shuffle(a)) from (values ('{3,null,NaN,1}'::float8[]), ('{}'), (null), ('[4:6][2:3]={{2,1},{1,null},{1,9}}')) v (a)
---
select array_sort(array[(2, 'a'::text), (1, null), (1, 'b'::text)]::text[]), array_sort(array[row(2), row(1)]), array_sort('{1 mon,29 days,800 hours}'::interval[])
---
select array_sample('[3:5][2:2]={{7},{7},{7}}'::int[], 2), array_sample('{1}'::int[], 0), array_sample('{}'::int[], 0)
---
select array_sample('{1}'::int[], 2)
---
select date_add('2024-03-09 12:00+0', '1 day', 'America/New_York'), date_add('2024-03-30 12:00+0', '1 day'), date_subtract('2024-03-31 12:00+0', '1 mon', 'UTC'), date_subtract('2024-03-31 12:00+0', '1 day')
---
select date_add(now(), '1 day', 'Nowhere')
---
select generate_series('2024-03-09 12:00+0', '2024-03-11 12:00+0', '1 day', 'America/New_York')
---
select crc32(''), crc32('hello'), crc32c(''), crc32c('hello'), crc32(repeat('ab', 600000)::bytea), crc32c(repeat('ab', 600000)::bytea), md5(reverse(repeat('abc', 400000)::bytea)), reverse(''::bytea)
---
select erf(x)::float4, erfc(x)::float4, gamma(x)::float4, lgamma(x)::float4 from unnest('{0.5,-1.5,6,inf,nan}'::float8[]) x
---
select gamma(0)
---
select gamma(-1)
---
select gamma('-inf')
---
select gamma(1000)
---
select gamma(-1000.5)
---
select lgamma(-1)
---
select to_bin(-2), to_bin(-2::int8), to_bin(0), to_oct(-8), to_oct(-8::int8), to_oct(64)
---
select (-2)::int2::bytea, 258::bytea, 1::int8::bytea, ''::bytea::int, '\xff'::bytea::int2, '\xffff'::bytea::int2, '\x8000000000000000'::bytea::int8
---
select '\x000001'::bytea::int2
---
create type pair as (a int, b varchar(2))
---
create table p (v pair, d bytea)
---
insert into p values ('(1,)', 'b'), ('(2,a)', 'ab'), (null, null), ('(,a)', '')
---
select min(v), max(v), min(d), max(d), max(p), min(row(d, 1)), pg_typeof(min(v)) from p
---
select min(r) from (values (row(1)), (row('a'::text))) v (r)
---
create index on p (v)
---
set enable_seqscan = off
---
select min(v), max(v) from p
---
create function is_even(int) returns bool language plpgsql immutable as $$ begin return $1 % 2 = 0; end $$
---
create domain even as int check (is_even(value))
---
create domain small as even not null check (100 / value > 1)
---
create domain code as varchar(2)
---
create type mood as enum ('ok')
---
create type holder as (e even)
---
select pg_basetype('small'), pg_basetype('small[]'), pg_basetype('pair'), pg_basetype('int'), pg_basetype(1), pg_basetype(0), pg_basetype('information_schema.sql_identifier')
---
select to_regtypemod('varchar(32)'), to_regtypemod('numeric(5,2)[]'), to_regtypemod('code'), to_regtypemod('bit'), to_regtypemod('nothing'), to_regtypemod('no.thing')
---
select pg_input_is_valid(v, 'int'), e.* from unnest(array['1', 'x', '3000000000', null]) v, pg_input_error_info(v, 'int') e
---
select pg_input_is_valid(v, 'numeric(3,1)'), e.* from unnest(array['12.34', '123']) v, pg_input_error_info(v, 'numeric(3,1)') e
---
select pg_input_is_valid(v, 'code'), e.* from unnest(array['ab  ', 'abc']) v, pg_input_error_info(v, 'code') e
---
select pg_input_is_valid(v, 'varchar(1)[]'), e.* from unnest(array['{a}', '{ab}']) v, pg_input_error_info(v, 'varchar(1)[]') e
---
select pg_input_is_valid(v, 'small'), e.* from unnest(array['2', '3', '200']) v, pg_input_error_info(v, 'small') e
---
select pg_input_is_valid(v, 'small[]'), e.* from unnest(array['{2}', '{null}']) v, pg_input_error_info(v, 'small[]') e
---
select pg_input_is_valid(v, 'mood'), e.* from unnest(array['ok', 'no']) v, pg_input_error_info(v, 'mood') e
---
select pg_input_is_valid(v, 'pair'), e.* from unnest(array['(1,a)', '(1,abc)', '(1)']) v, pg_input_error_info(v, 'pair') e
---
select pg_input_is_valid(v, 'k'), e.* from unnest(array['(,1)', '(,x)']) v, pg_input_error_info(v, 'k') e
---
select pg_input_is_valid(v, 'holder'), e.* from unnest(array['(1)']) v, pg_input_error_info(v, 'holder') e
---
select pg_input_is_valid(v, 'jsonb'), e.* from unnest(array['{}', '{']) v, pg_input_error_info(v, 'jsonb') e
---
select pg_input_is_valid(v, 'date'), e.* from unnest(array['2024-02-30', 'today']) v, pg_input_error_info(v, 'date') e
---
select pg_input_is_valid(v, 'regclass'), e.* from unnest(array['k', 'nothing']) v, pg_input_error_info(v, 'regclass') e
---
select pg_input_is_valid(v, 'regtype'), e.* from unnest(array['even', 'nothing']) v, pg_input_error_info(v, 'regtype') e
---
select pg_input_is_valid(v, 'int4range'), e.* from unnest(array['[2,1]']) v, pg_input_error_info(v, 'int4range') e
---
select pg_input_is_valid(v, 'tsquery'), e.* from unnest(array['a b']) v, pg_input_error_info(v, 'tsquery') e
---
select pg_input_is_valid('0', 'small')
---
select pg_input_is_valid('0', 'nothing')
---
select pg_input_is_valid('2', 'even'), pg_input_error_info('x', 'bool'), (pg_input_error_info('x', 'uuid')).sql_error_code
---
alter domain even add check (value > 2)
---
select count(*) from k where pg_input_is_valid(n::text, 'even')
---
select jsonb_populate_record_valid(null::pair, '{"b": "ab"}'), jsonb_populate_record_valid(null::pair, '{"b": "abc"}'), jsonb_populate_record_valid(null::holder, '{"e": 5}'), jsonb_populate_record_valid(null::pair, '1'), jsonb_populate_record_valid(null::pair, null)
---
select unicode_assigned('aé'), unicode_assigned(U&'\0378'), unicode_assigned(U&'\E000'), unicode_assigned(U&'\+10FFFF'), xmltext(E'<a b="c">&''\r\né')
---
select json_strip_nulls('[null,{"a":null,"b":[null,1]}]', b), jsonb_strip_nulls('[null,{"a":null,"b":[null,1]}]', strip_in_arrays => b), jsonb_strip_nulls('null', b) from unnest('{t,f,null}'::bool[]) b
---
select regexp_replace(string => 'aXa', pattern => 'a', replacement => 'b', flags => 'g'), regexp_like('A', flags => 'i', pattern => 'a'), regexp_split_to_table(pattern => ',', string => 'a,b'), system_user
---
select timestamp '2024-07-01 12:00' at local, timestamptz '2024-07-01 12:00+0' at local, timezone(timestamp 'infinity')
---
set timezone = 'Asia/Kolkata'
---
create view here as select (timestamp '2024-07-01' + interval '1 hour') at local a, timetz '12:00+0' at local b, timezone(timestamp '2024-07-01') c, (timestamp '2024-07-01' at local at local)::text d, system_user e
---
select *, pg_get_viewdef('here') from here
---
set timezone = 'UTC'
---
create table d (a timestamp default (timestamptz '2024-07-01+0' at local), b bytea check (crc32(b) > 0), c int generated always as (b::int) stored, e text default system_user, f int default random(4, 4))
---
create unique index on d (reverse(b)) where to_bin(c) <> '0'
---
insert into d (b) values ('ab') returning *
---
insert into d (b) values ('ab')
---
select pg_get_expr(adbin, adrelid) from pg_attrdef where adrelid = 'd'::regclass order by adnum
---
select pg_get_indexdef('d_reverse_idx'::regclass), pg_get_constraintdef(oid), pg_get_constraintdef(oid, true) from pg_constraint where conrelid = 'd'::regclass
---
select column_default from information_schema.columns where table_name = 'k' order by 1
---
select lo_create(77)
---
grant select on large object 77 to public
---
select has_largeobject_privilege(77, 'update'), has_largeobject_privilege(78, 'select'), has_largeobject_privilege('public', 77, r) from unnest('{select,update,select with grant option}'::text[]) r
---
select has_largeobject_privilege(77, 'delete')
---
create table parts (b bytea) partition by hash (crc32(b))
---
select pg_get_partkeydef('parts'::regclass)
