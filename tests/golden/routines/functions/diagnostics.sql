create function origin(command text) returns text language plpgsql as $$
declare place text;
begin
  execute command;
  return 'no error';
exception when others then
  get stacked diagnostics place = pg_exception_context;
  return place;
end $$
---
create function told(command text, out message text, out detail text) language plpgsql as $$
begin
  execute command;
exception when others then
  get stacked diagnostics message = message_text, detail = pg_exception_detail;
end $$
---
create function here() returns text language plpgsql as $$
declare place text;
begin
  get diagnostics place = pg_context;
  return place;
end $$
---
create function handler(out stack text, out place text) language plpgsql as $$
begin
  raise 'first';
exception when others then
  get stacked diagnostics stack = pg_context, place = pg_exception_context;
end $$
---
create function again() returns void language plpgsql as $$
begin
  perform fails(0);
exception when others then
  perform origin('select fails(0)');
  raise;
end $$
---
create function counts() returns bigint[] language plpgsql as $$
declare found_rows bigint[]; n bigint; one int;
begin
  perform generate_series(1, 3);
  one := 5;
  get diagnostics n = row_count; found_rows := found_rows || n;
  one := (select 1);
  get diagnostics n = row_count; found_rows := found_rows || n;
  select generate_series(1, 4) into one;
  get diagnostics n = row_count; found_rows := found_rows || n;
  execute 'select nextval(''calls'') from generate_series(1, 4)' into one;
  get diagnostics n = row_count; found_rows := found_rows || n || one::bigint || currval('calls');
  execute 'insert into note select generate_series(1, 5) returning id' into one;
  get diagnostics n = row_count;
  return found_rows || n;
end $$
---
create function fails(n int) returns int language plpgsql as $$ begin return 1 / n; end $$
---
create function twice(n int) returns int language sql as 'select 1; select fails(n)'
---
create function down(n int) returns int language plpgsql as $$ begin if n = 0 then raise 'bottom'; end if; select down(n - 1) into n; return n; end $$
---
create function silent() returns int language plpgsql as $$ begin end $$
---
create procedure work(n int) language plpgsql as $$ begin raise notice '%', here(); perform fails(n); end $$
---
create table note (id int)
---
create sequence calls
---
select * from handler()
---
select counts()
---
select origin('select again()')
---
select origin('select twice(0)')
---
select origin('select down(2)')
---
select origin('select silent()')
---
select origin('do $$ begin call work(0); end $$')
---
select origin('do $$ declare n int := fails(0); begin end $$')
---
select origin('do $$ declare n int; begin n := (select fails(0)); end $$')
---
select origin('do $$ declare n int; begin select fails(0) into n where true; end $$')
---
select origin('do $$ begin if (select fails(0)) = 1 then end if; end $$')
---
select origin('do $$ begin while fails(0) = 1 loop end loop; end $$')
---
select origin('do $$ begin loop continue when fails(0) = 1; end loop; end $$')
---
select origin('do $$ declare r record; begin for r in execute ''select fails(0)'' loop end loop; end $$')
---
select origin('do $$ declare c cursor for select fails(0); begin for r in c loop end loop; end $$')
---
select origin('do $$ declare c cursor for select fails(0); begin open c; move c; end $$')
---
select origin('do $$ begin rollback; end $$')
---
select origin('set constraints all immediate')
---
select origin('declare notes cursor for select * from note')
---
select * from told('do $$ begin raise using hint = ''h''; end $$')
---
select * from told('do $$ begin raise using errcode = ''unique_violation''; end $$')
---
select * from told('do $$ begin raise ''''; end $$')
---
do $$ declare t text; begin get stacked diagnostics t = pg_context; end $$
---
do $$ declare t text; begin get stacked diagnostics t = row_count; end $$
---
do $$ declare t text; begin get current diagnostics t = pg_exception_context; end $$
---
do $$ declare t text; begin get diagnostics t = result_oid; end $$
---
do $$ declare r record; begin get diagnostics r = row_count; end $$
---
do $$ declare r note; begin get diagnostics r = row_count; end $$
---
do $$ declare a int[]; begin get diagnostics a[1] = row_count; end $$
---
do $$ declare r note; begin get diagnostics r.id = row_count; raise notice '%', r; end $$
---
create type colour as enum ('red')
---
create type dot as (size int, shade colour)
---
create type band as range (subtype = float8)
---
create domain amount as int
---
create schema apart
---
create type apart."Kind" as enum ('a')
---
create function apart."Typed"(colour, dot[], band, amount, amount[], note, apart."Kind", char(2), out place text) language plpgsql as $$ begin get diagnostics place = pg_context; end $$
---
select apart."Typed"(null, null, null, null, null, null, null, null)
---
create function dots() returns setof dot language plpgsql as $$ begin return query select 1, 2; end $$
---
select * from told('select dots()')
---
do $$ declare c colour := 'red'; n int; begin foreach n in array c loop end loop; exception when others then raise notice '%', sqlerrm; end $$
---
select a = b from (select row('red'::colour) a, row(1) b offset 0) pair
---
call work(row(1, 'red')::dot)
---
prepare shaded(colour) as select $1
---
select message like '%expected type colour' from told('execute shaded(1)')
---
create table sized (size amount)
---
select * from told('create table resized (size int) inherits (sized)')
---
create function commits() returns void language plpgsql as $$ begin insert into note values (-1); do 'begin commit; end'; end $$
---
select commits()
---
create function commits_in_sql() returns void language sql as $$ insert into note values (-2); do 'begin commit; end' $$
---
select commits_in_sql()
---
do $$ begin insert into note values (-3); execute 'do ''begin commit; end'''; end $$
---
do $$ begin insert into note values (-4); do 'begin commit; end'; raise 'late'; end $$
---
select origin('do $$ begin do ''begin commit; end''; end $$')
---
select id from note where id < 0
---
drop function if exists absent(colour[], text)
---
drop function absent(colour[], text)
