create sequence s cache 10
---
select nextval('s'), currval('s'), lastval(), pg_sequence_last_value('s')
---
select last_value, is_called from s
---
select max(nextval('s')) from generate_series(1, 24)
---
select last_value, cache_size from pg_sequences
---
select setval('s', 3), nextval('s'), pg_sequence_last_value('s')
---
select setval('s', 50, false), pg_sequence_last_value('s'), currval('s')
---
select nextval('s'), pg_sequence_last_value('s')
---
alter sequence s maxvalue 55
---
alter sequence s increment 5
---
select nextval('s'), pg_sequence_last_value('s')
---
alter sequence s cache 1
---
select nextval('s'), pg_sequence_last_value('s')
---
alter sequence s restart cache 4
---
select nextval('s'), pg_sequence_last_value('s')
---
begin
---
alter sequence s restart 500
---
select nextval('s'), nextval('s')
---
rollback
---
select nextval('s'), pg_sequence_last_value('s')
---
create sequence ring minvalue 1 maxvalue 7 increment 2 cycle cache 3
---
select nextval('ring'), pg_sequence_last_value('ring') from generate_series(1, 6)
---
create sequence down as smallint increment -3 start -32760 cache 2
---
select nextval('down'), pg_sequence_last_value('down') from generate_series(1, 3)
---
select nextval('down')
---
create sequence huge start 9223372036854775805 cache 1000
---
select nextval('huge'), pg_sequence_last_value('huge') from generate_series(1, 3)
---
select nextval('huge')
---
create temporary sequence scratch cache 5
---
select nextval('scratch'), pg_sequence_last_value('scratch')
---
select setval('scratch', 2), nextval('scratch'), pg_sequence_last_value('scratch')
---
create table item (id int generated always as identity (cache 20) primary key, n int)
---
insert into item (n) values (1), (2) returning id
---
insert into item (n) select generate_series(1, 30)
---
select min(id), max(id), count(*), pg_sequence_last_value('item_id_seq') from item
---
alter table item alter id set cache 3
---
insert into item (n) values (1) returning id
---
truncate item restart identity
---
insert into item (n) values (1) returning id, pg_sequence_last_value('item_id_seq')
---
create sequence wrong cache 0
