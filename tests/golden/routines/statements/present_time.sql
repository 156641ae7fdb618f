SELECT '{today,tomorrow}'::date[] = ARRAY[current_date, current_date + 1], '(yesterday,tomorrow)'::daterange @> current_date
---
CREATE TYPE visit AS (who text, at timestamptz, about timestamptz(0))
---
CREATE DOMAIN period AS tstzrange
---
CREATE DOMAIN days AS date[]
---
CREATE DOMAIN instant AS timestamptz
---
CREATE TYPE clock_range AS RANGE (subtype = time)
---
CREATE TYPE nest AS (v visit, i instant)
---
CREATE TABLE seen (at timestamptz DEFAULT now(), r tstzrange, m tstzmultirange, a timestamptz[], v visit, vs visit[], p period, i instant, rs tstzrange[], n nest, c clock_range)
---
INSERT INTO seen (r, m, a, v, vs, p, i, rs, n, c) VALUES ('[now,)', '{[NOW,)}', '{now}', '(snow,now,now)', '{"(now,now,)"}', '[now,)', 'now', '{"[now,)"}', '("(a,now,)",now)', '[now,)')
---
INSERT INTO seen (r, m, a, v, vs, p, i, rs, n, c) VALUES ('[now,)', '{[NOW,)}', '{now}', '(snow,now,now)', '{"(now,now,)"}', '[now,)', 'now', '{"[now,)"}', '("(a,now,)",now)', '[now,)')
---
INSERT INTO seen (r, m, a, v, vs, p, i, rs, n, c) VALUES ('[now,)', '{[NOW,)}', '{now}', '(snow,now,now)', '{"(now,now,)"}', '[now,)', 'now', '{"[now,)"}', '("(a,now,)",now)', '[now,)')
---
INSERT INTO seen (r, a) VALUES ('[now,)', '{now}'), ('[now,)', '{now()}')
---
INSERT INTO seen (r, a) VALUES ('[now,)', '{now}'), ('[now,)', '{now()}')
---
INSERT INTO seen (r, a) VALUES ('[now,)', '{now}'), ('[now,)', '{now()}')
---
SELECT count(DISTINCT at), bool_and(lower(r) = at), bool_and(lower(m) = at), bool_and(a[1] = at), bool_and((v).at = at), bool_and((v).about = at::timestamptz(0)), bool_and((vs[1]).at = at), bool_and(lower(p) = at), bool_and(i = at), bool_and(lower(rs[1]) = at), bool_and((n).i = at AND (n).v.at = at), bool_and(lower(c) = at::time) FROM seen
---
SELECT DISTINCT (v).who, (vs[1]).who FROM seen WHERE i IS NOT NULL
---
SELECT count(*) FROM seen WHERE at <@ '(,now)'::tstzrange AND at < ALL ('{now}') AND now() IN ('now', '2001-01-01')
---
INSERT INTO seen DEFAULT VALUES
---
SELECT count(*) FROM seen WHERE at <@ '(,now)'::tstzrange AND at < ALL ('{now}') AND now() IN ('now', '2001-01-01')
---
INSERT INTO seen DEFAULT VALUES
---
SELECT count(*) FROM seen WHERE at <@ '(,now)'::tstzrange AND at < ALL ('{now}') AND now() IN ('now', '2001-01-01')
---
INSERT INTO seen DEFAULT VALUES
---
SELECT ('{today}'::days)[1] = current_date, '{now}'::instant[] = ARRAY[now()::instant], ('(now,,,,,,,,,,)'::seen).at = now()
---
SELECT '[now,nonsense)'::tstzrange
---
PREPARE at_once (tstzrange, visit) AS SELECT lower($1) = now(), ($2).at = now()
---
EXECUTE at_once ('[now,)', '(a,now,)')
---
EXECUTE at_once ('[now,)', '(a,now,)')
---
SELECT (jsonb_populate_record(NULL::visit, '{"at": "now"}')).at = now(), 'now'::text::timestamptz = now()
---
CREATE TABLE fixed (made timestamptz DEFAULT now(), once tstzrange DEFAULT '[now,)')
---
INSERT INTO fixed DEFAULT VALUES
---
INSERT INTO fixed DEFAULT VALUES
---
SELECT count(DISTINCT made), count(DISTINCT once), min(made) > min(lower(once)) FROM fixed
---
BEGIN
---
CREATE TEMP TABLE began AS SELECT now() AS at
---
SELECT at = lower('[now,)'::tstzrange), at < statement_timestamp() FROM began
---
COMMIT AND CHAIN
---
SELECT at < now(), now() = lower('[now,)'::tstzrange) FROM began
---
COMMIT
---
CREATE TABLE step (n int, at timestamptz DEFAULT now(), began timestamptz DEFAULT statement_timestamp(), word timestamptz, id bigint DEFAULT txid_current())
---
CREATE PROCEDURE steps(ending text) LANGUAGE plpgsql AS $$ DECLARE before timestamptz; word text := 'now'; BEGIN FOR i IN 1..3 LOOP before := now(); PERFORM pg_sleep(0.001); CASE ending WHEN 'commit' THEN COMMIT; WHEN 'chain' THEN COMMIT AND CHAIN; WHEN 'rollback' THEN ROLLBACK; ELSE ROLLBACK AND CHAIN; END CASE; ASSERT now() > before AND current_timestamp = now() AND localtimestamp = now()::timestamp; INSERT INTO step (n, word) VALUES (i, word::timestamptz); COMMIT; END LOOP; END $$
---
CALL steps('commit')
---
CALL steps('chain')
---
CALL steps('rollback')
---
DO $$ BEGIN CALL steps('rollback and chain'); ASSERT now() > (SELECT max(at) FROM step); END $$
---
SELECT count(DISTINCT at), count(DISTINCT began), count(DISTINCT id), bool_and(word = at AND began < at) FROM step
---
DO $$ DECLARE r record; before timestamptz; BEGIN FOR r IN SELECT n FROM step LIMIT 2 LOOP before := now(); PERFORM pg_sleep(0.001); COMMIT; ASSERT (SELECT now() > before AND xact_start = now() FROM pg_stat_activity WHERE pid = pg_backend_pid()); END LOOP; END $$
---
DO $$ DECLARE before timestamptz := now(); BEGIN BEGIN PERFORM pg_sleep(0.001); RAISE 'undone'; EXCEPTION WHEN OTHERS THEN ASSERT now() = before; END; END $$
---
SET TimeZone = 'Pacific/Kiritimati'
---
SELECT 'today'::date = current_date, '{today}'::timestamptz[] = ARRAY[current_date::timestamptz], extract(epoch FROM lower('[2020-01-01,)'::tstzrange)), extract(epoch FROM ('(a,2020-01-01,)'::visit).at)
---
SELECT 'today'::date = current_date, '{today}'::timestamptz[] = ARRAY[current_date::timestamptz], extract(epoch FROM lower('[2020-01-01,)'::tstzrange)), extract(epoch FROM ('(a,2020-01-01,)'::visit).at)
---
SET TimeZone = 'Pacific/Pago_Pago'
---
SELECT 'today'::date = current_date, '{today}'::timestamptz[] = ARRAY[current_date::timestamptz], extract(epoch FROM lower('[2020-01-01,)'::tstzrange)), extract(epoch FROM ('(a,2020-01-01,)'::visit).at)
---
RESET TimeZone
---
SET DateStyle = 'ISO, DMY'
---
SELECT '{01/02/2020}'::date[]::text, '[01/02/2020,)'::daterange::text, '2020-03-04'::date || ''
---
SELECT '{01/02/2020}'::date[]::text, '[01/02/2020,)'::daterange::text, '2020-03-04'::date || ''
---
SET DateStyle = 'SQL, MDY'
---
SELECT '{01/02/2020}'::date[]::text, '[01/02/2020,)'::daterange::text, '2020-03-04'::date || ''
---
RESET DateStyle
---
SET IntervalStyle = sql_standard
---
SELECT extract(epoch FROM '-1 2:00'::interval), '{1 day}'::interval[]::text
---
SELECT extract(epoch FROM '-1 2:00'::interval), '{1 day}'::interval[]::text
---
SET IntervalStyle = postgres
---
SELECT extract(epoch FROM '-1 2:00'::interval), '{1 day}'::interval[]::text
---
RESET IntervalStyle
---
SET bytea_output = escape
---
SELECT '\x41'::bytea::text, ARRAY['\x41'::bytea]::text
---
SELECT '\x41'::bytea::text, ARRAY['\x41'::bytea]::text
---
SET bytea_output = hex
---
SELECT '\x41'::bytea::text, ARRAY['\x41'::bytea]::text
---
RESET bytea_output
---
SET extra_float_digits = -3
---
SELECT (1 / 3::float8)::text, to_json(1 / 3::float8), 1 / 3::float8 || ''
---
SELECT (1 / 3::float8)::text, to_json(1 / 3::float8), 1 / 3::float8 || ''
---
SET extra_float_digits = 1
---
SELECT (1 / 3::float8)::text, to_json(1 / 3::float8), 1 / 3::float8 || ''
---
RESET extra_float_digits
---
SET default_text_search_config = simple
---
SELECT to_tsvector('the cats'), 'cats' @@ 'cat'
---
SELECT to_tsvector('the cats'), 'cats' @@ 'cat'
---
SET default_text_search_config = english
---
SELECT to_tsvector('the cats'), 'cats' @@ 'cat'
---
RESET default_text_search_config
---
SET xmlbinary = hex
---
SELECT xmlelement(name a, '\x41'::bytea)
---
SELECT xmlelement(name a, '\x41'::bytea)
---
SET xmlbinary = base64
---
SELECT xmlelement(name a, '\x41'::bytea)
---
RESET xmlbinary
