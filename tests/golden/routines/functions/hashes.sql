SELECT hashint2(n::int2), hashint4(n), hashint8(n * 5000000000), hashoid(abs(n)), hashint4extended(n, -7), hashint8extended(n, 1) FROM generate_series(-1, 1) n
---
SELECT hashfloat4(x::real), hashfloat8(x), hashfloat8extended(x, 9) FROM unnest('{0,-0,1.5,NaN,-Infinity}'::float8[]) x
---
SELECT hash_numeric(x), hash_numeric_extended(x, 9) FROM unnest('{0,1,1.00,-12345.678,0.00001234,1e20,NaN}'::numeric[]) x
---
SELECT hashtext('é'), hashname('a'), hashbpchar('a  '), hashchar('a'), hashchar('\377'), hashbpcharextended('ab ', 3), hashoidvector('1 2')
---
SELECT hashinet('10.1.2.3/8'), hashinetextended('::1', 2), hashmacaddr('08:00:2b:01:02:03'), uuid_hash('a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'), pg_lsn_hash('F0000016/B374D84')
---
SELECT time_hash('11:09'), timetz_hash('11:09+02'), timetz_hash_extended('11:09-02', 5), interval_hash('1 mon -3 days 5 s'), timestamp_hash('1999-08-22 00:09')
---
SELECT hash_array('{1,NULL,3}'::int[]), hash_array_extended('{{a},{b}}'::text[], 4), hash_array('{}'::date[]), hash_array('{t,f}'::bool[]), hash_record(ROW(1, 'a'::text, 2.5))
---
SELECT hash_range(r), hash_range_extended(r, 8), hash_multirange(multirange(r)) FROM unnest(ARRAY[int4range(1, 5), 'empty', '(,3)']) r
---
SELECT jsonb_hash(j), jsonb_hash_extended(j, 6) FROM unnest(ARRAY['{}', '[]', '1', '"a"', 'null', '{"b": [true, false, null, {}], "a": 1.50}']::jsonb[]) j
---
SELECT hash_array('{"(1,2)"}'::point[])
---
SELECT hash_array('{1}'::money[])
