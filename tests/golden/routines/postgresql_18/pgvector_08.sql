create extension vector
---
select extversion from pg_extension where extname = 'vector'
---
select ' [1, 0.1, -65504, 65519, 1e-8, -1e-8, 1.23456] '::halfvec, '{"[1]","[2,3]"}'::halfvec[]
---
select '[65520]'::halfvec
---
select '[4e38]'::vector
---
select '[nan]'::halfvec
---
select '[-Infinity]'::halfvec
---
select '[]'::halfvec
---
select '[1,]'::halfvec
---
select '[1,2]'::halfvec(3)
---
select '[1]'::halfvec(16001)
---
select '[65520]'::vector::halfvec
---
select '[1,2]'::vector::halfvec(3)
---
select '[0.1,2]'::vector::halfvec(2)::vector(2), array[1,2]::halfvec, array[1.5]::halfvec, '{0.3}'::float8[]::halfvec, '[0.1]'::halfvec::real[]
---
select halfvec_send('[1,-2]'), vector_send('[1,-2]')
---
select a + b, a - b, a * b, a || b, a <-> b, a <#> b, a <=> b, a <+> b, a < b, a = b, halfvec_cmp(a, b) from (values ('[1,2,3]'::halfvec, '[4,0.5,6]'::halfvec)) v (a, b)
---
select '[65504]'::halfvec + '[65504]'
---
select '[1e-7]'::halfvec * '[1e-7]'
---
select '[1,2]'::halfvec <-> '[1]'
---
select '[1,2]'::halfvec <-> '[1,4]'::vector, '[1,2]'::halfvec > '[1]', '[1,2]'::vector = '[1]'
---
select l2_norm(a), vector_dims(a), l2_normalize(a), binary_quantize(a), subvector(a, 2, 9), inner_product(a, a), l1_distance(a, a) from (values ('[3,-4,0]'::halfvec), ('[0,0]')) v (a)
---
select l2_normalize(a), binary_quantize(a), subvector(a, -1, 3), subvector(a, 2, 2147483647), a || '[7]' from (values ('[3,-4,0]'::vector), ('[0,0]'), ('[3e38,0]')) v (a)
---
select subvector('[1,2]'::vector, 3, 1)
---
select subvector('[1,2]'::halfvec, 2, -1)
---
select subvector('[1,2]'::vector, -1, 2)
---
select array_fill(0, array[16000])::vector || '[1]'
---
select b'1100' <~> b'1010', b'1100' <%> b'1010', jaccard_distance('000', '000'), hamming_distance('', ''), '101'::varbit <~> '111'::varbit
---
select b'11' <~> b'1'
---
create table t (id int primary key, h halfvec(3) default l2_normalize('[0,3,4]'::halfvec), e vector(3072), b bit(3), many halfvec(1)[])
---
insert into t select g, array[g, 2 - g, 3], array_fill(g, array[3072]), g::bit(3), '{[1],NULL}' from generate_series(0, 3) g
---
insert into t (id) values (9) returning h
---
select avg(h), sum(h), count(distinct h), jsonb_agg(many order by id) from t
---
create index on t using hnsw (h halfvec_cosine_ops)
---
create index on t using ivfflat (h halfvec_l1_ops)
---
create index on t using hnsw (h vector_l2_ops)
---
create index on t using hnsw ((e::halfvec(3072)) halfvec_l2_ops)
---
create index on t using hnsw ((binary_quantize(e)::bit(3072)) bit_hamming_ops)
---
create index on t using hnsw (b bit_jaccard_ops)
---
create index on t (h)
---
select indexdef from pg_indexes where tablename = 't' order by 1
---
update t set h = h * '[-1,1,1]' where id in (2, 3)
---
select h from t order by h limit 3
---
select h from t where h > '[-2.5,0,0]' order by h limit 2
---
select id from t order by e::halfvec(3072) <-> array_fill(2.2, array[3072])::halfvec(3072) limit 2
---
select id from t order by b <%> '011', id limit 4
---
select id from t order by b <~> '01' limit 1
---
create view near as select id, h::vector(3) || '[1]' as longer, subvector(h, 1, 2)::halfvec(2) as shorter from t order by h <=> '[1,1,3]' limit 1
---
table near
---
prepare nearest as select id from t order by h <=> $1 limit 1
---
execute nearest ('[1,1,3]')
---
select format_type(atttypid, atttypmod) from pg_attribute where attrelid = 't'::regclass and attnum > 0 order by attnum
---
select current_setting('hnsw.iterative_scan'), current_setting('hnsw.max_scan_tuples'), current_setting('ivfflat.max_probes')
---
select set_config('hnsw.iterative_scan', 'STRICT_ORDER', true), set_config('hnsw.scan_mem_multiplier', '2.50', true)
---
set ivfflat.iterative_scan = strict_order
---
alter table t drop e
---
drop extension vector cascade
---
select indexname from pg_indexes where tablename = 't'
