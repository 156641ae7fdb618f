set timezone = 'UTC'
---
create table t (i interval primary key, s interval second(0), a interval[])
---
insert into t select v, v, array[v] from unnest('{" +Infinity ",-infinity,1 day}'::interval[]) v
---
select *, isfinite(i), -i, i * -2, 2 * i, i / -2, i + i, i - '1 day', i * 'inf', interval_send(i), to_jsonb(i), interval_hash(i) from t order by i
---
select i from t where i > '178000000 years'
---
select justify_days(i), justify_hours(i), justify_interval(i), date_trunc('hour', i), date_trunc('year', i), to_char(i, 'DD'), i::interval year from t order by t.i
---
select date '2020-01-01' + i, timestamp '2020-01-01' - i, i + timestamptz '2020-01-01', date_subtract('2020-01-01', i, 'UTC') from t order by i
---
select u, date_part(u, interval 'infinity'), pg_catalog.extract(u, interval '-infinity'), date_part(u, interval '-15 days') from unnest('{microsecond,second,minute,hour,day,week,month,quarter,year,decade,century,millennium,epoch}'::text[]) u
---
select timestamp 'infinity' - '2020-01-01', timestamptz '-infinity' - 'infinity', age(timestamp 'infinity'), age(timestamptz 'infinity', '-infinity'), timestamp 'infinity' + interval 'infinity', interval '1 day' / 'inf'
---
select sum(i), avg(i), min(i), max(i), percentile_cont(0.5) within group (order by i) from t where i > '0'
---
select sum(i) from t
---
select sum(i) over (order by i rows 1 preceding), avg(i) over (order by i rows 1 preceding) from t
---
select count(*) over (order by i range between 'infinity' preceding and 'infinity' following), count(*) over (order by i range between 'infinity' preceding and 'infinity' preceding), count(*) over (order by i range between 'infinity' following and 'infinity' following), count(*) over (order by i range between '1 day' preceding and '1 day' following) from t order by i
---
select count(*) over (order by i desc range between 'infinity' preceding and 'infinity' following), count(*) over (order by i desc range between 'infinity' preceding and 'infinity' preceding), count(*) over (order by i desc range between 'infinity' following and 'infinity' following), count(*) over (order by i desc range between '1 day' preceding and '1 day' following) from t order by i
---
select count(*) over (order by timestamptz '2020-01-01' + i range between 'infinity' preceding and 'infinity' following), count(*) over (order by timestamptz '2020-01-01' + i range between 'infinity' preceding and 'infinity' preceding), count(*) over (order by timestamptz '2020-01-01' + i range between 'infinity' following and 'infinity' following), count(*) over (order by timestamptz '2020-01-01' + i range between '1 day' preceding and '1 day' following) from t order by i
---
select count(*) over (order by (date '2020-01-01' + i)::date range between 'infinity' preceding and 'infinity' following), count(*) over (order by (date '2020-01-01' + i)::date range between 'infinity' preceding and 'infinity' preceding), count(*) over (order by (date '2020-01-01' + i)::date range between 'infinity' following and 'infinity' following), count(*) over (order by (date '2020-01-01' + i)::date range between '1 day' preceding and '1 day' following) from t order by i
---
select count(*) over (order by time '12:00' range between 'infinity' preceding and 'infinity' following), count(*) over (order by time '12:00' range between 'infinity' preceding and 'infinity' preceding), count(*) over (order by time '12:00' range between 'infinity' following and 'infinity' following), count(*) over (order by time '12:00' range between '1 day' preceding and '1 day' following) from t order by i
---
select count(*) over (order by i range '-infinity' preceding) from t
---
select interval 'infinity' - interval 'infinity'
---
select interval 'infinity' + '-infinity'
---
select interval 'infinity' * 0
---
select interval 'infinity' * 'nan'
---
select interval 'infinity' / 'inf'
---
select interval 'infinity' / 0
---
select interval '0' * 'inf'
---
select timestamp 'infinity' - interval 'infinity'
---
select timestamp 'infinity' - 'infinity'
---
select time '1:00' + interval 'infinity'
---
select timetz '1:00' - interval 'infinity'
---
select interval 'infinity'::time
---
select now() at time zone interval 'infinity'
---
select date_bin(interval 'infinity', now(), now())
---
select generate_series(now(), now(), interval 'infinity')
---
select date_trunc('week', interval 'infinity')
---
select extract(dow from interval 'infinity')
---
select interval 'infinity ago'
---
select interval '1 day infinity'
---
select interval '2147483647 mons 2147483647 days 9223372036854775806 us' + '1 us'
---
select interval '2147483647 mons 2147483647 days 9223372036854775807 us'
---
alter table t add d interval default 'infinity'
---
set intervalstyle = iso_8601
---
select i, d, (select pg_get_expr(adbin, adrelid) from pg_attrdef) from t order by i
