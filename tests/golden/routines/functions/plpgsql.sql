create table emp (id int primary key, name text not null, salary numeric(10,2), boss int, tags text[], data jsonb)
---
insert into emp values (1,'ann',100,null,'{a,b}','{"x":1}'),(2,'bob',80.5,1,null,null),(3,'cid',60,1,'{c}',null),(4,'dee',50,2,null,'{"x":2}')
---
create function decl(i int) returns text language plpgsql as $$
declare
  e emp%rowtype;
  n emp.name%type := 'none';
  n2 n%type;
  r record;
  total numeric := 0;
  k constant int := 3;
  arr int[] := array[1,2,3];
  j jsonb := '{}';
begin
  select * into e from emp where id = i;
  n2 := upper(e.name);
  select name, salary as s into r from emp where id = i;
  arr[2] := 20; arr[5] := 50;
  j['a'] := '5';
  e.salary := e.salary + 1;
  total := total + r.s * k;
  return format('%s %s %s %s %s %s %s', n, n2, e.salary, r, total, arr, j);
end $$
---
select decl(1)
---
select decl(9)
---
create function control(x int) returns text language plpgsql as $$
declare s text := '';
begin
  if x > 10 then s := 'big'; elsif x > 5 then s := 'mid'; elseif x = 5 then s := 'five'; else s := 'small'; end if;
  case x when 1, 2 then s := s || ' one-two'; when 3 then s := s || ' three'; else s := s || ' other'; end case;
  case when x = 1 then s := s || '!'; else null; end case;
  <<outer_loop>>
  for i in 1..3 loop
    for j in reverse 3..1 loop
      continue outer_loop when j = 2 and i = 1;
      exit outer_loop when i = 3;
      s := s || ' ' || i || j;
    end loop;
  end loop;
  for i in 1..10 by 4 loop s := s || ',' || i; end loop;
  while length(s) < 40 loop s := s || '.'; end loop;
  return s;
end $$
---
select control(x) from generate_series(1, 12, 2) x
---
create function nocase(x int) returns int language plpgsql as $$ begin case x when 1 then return 1; end case; end $$
---
select nocase(1)
---
select nocase(2)
---
create function q(lim int) returns setof emp language plpgsql as $$
declare r emp;
begin
  for r in select * from emp order by id limit lim loop
    r.name := r.name || '*';
    return next r;
  end loop;
  return query select * from emp where id > lim order by id;
  if not found then raise notice 'none more'; end if;
  return;
end $$
---
select id, name from q(2)
---
select * from q(4)
---
select (q(1)).name
---
create function agg(out total numeric, out cnt int) language plpgsql as $$ begin select sum(salary), count(*) into total, cnt from emp; end $$
---
select * from agg()
---
select agg()
---
select (agg()).total
---
create function raises(k int) returns void language plpgsql as $$
begin
  if k = 1 then raise exception 'plain %', k; end if;
  if k = 2 then raise exception 'with %%: %', k using errcode = 'unique_violation', hint = 'a hint', detail = 'a detail'; end if;
  if k = 3 then raise unique_violation; end if;
  if k = 4 then raise sqlstate '22012'; end if;
  if k = 5 then raise division_by_zero using message = 'zero'; end if;
  if k = 6 then raise; end if;
  if k = 7 then raise exception using errcode = '12345', message = 'msg'; end if;
  raise debug 'd'; raise log 'l'; raise info 'i'; raise notice 'n % %', null, true; raise warning 'w';
end $$
---
select raises(1)
---
select raises(2)
---
select raises(3)
---
select raises(4)
---
select raises(5)
---
select raises(6)
---
select raises(7)
---
select raises(8)
---
create function guarded(k int) returns text language plpgsql as $$
declare m text; s text; d text; h text; c text; t text;
begin
  begin
    insert into emp values (100 + k, 'x');
    if k = 1 then insert into emp values (1, 'dup'); end if;
    if k = 2 then perform 1 / 0; end if;
    if k = 3 then raise exception 'own' using errcode = 'P0042', detail = 'dd', hint = 'hh'; end if;
    if k = 4 then insert into emp (id) values (200); end if;
  exception
    when unique_violation or division_by_zero then
      get stacked diagnostics m = message_text, s = returned_sqlstate, c = constraint_name, t = table_name;
      return format('1: %s %s %s %s %s', sqlstate, m, s, c, t);
    when sqlstate 'P0042' then
      get stacked diagnostics d = pg_exception_detail, h = pg_exception_hint;
      return '2: ' || sqlerrm || d || h;
    when others then
      return '3: ' || sqlerrm;
  end;
  return 'fine ' || (select count(*) from emp);
end $$
---
select guarded(1)
---
select guarded(2)
---
select guarded(3)
---
select guarded(4)
---
select guarded(5)
---
select count(*) from emp
---
delete from emp where id > 50
---
create function reraise() returns void language plpgsql as $$ begin begin perform 1/0; exception when others then raise notice 'again'; raise; end; end $$
---
select reraise()
---
create function dyn(tab text, i int) returns text language plpgsql as $$
declare n text; c int; r record;
begin
  execute format('select name from %I where id = $1', tab) into n using i;
  execute 'update emp set salary = salary where id <= $1' using i;
  get diagnostics c = row_count;
  for r in execute 'select id, name from emp where id < $1 order by 1' using i loop n := n || r.id || r.name; end loop;
  return n || ' ' || c;
end $$
---
select dyn('emp', 3)
---
select dyn('nope', 3)
---
create function strictly(i int) returns text language plpgsql as $$ declare n text; begin select name into strict n from emp where id >= i; return n; end $$
---
select strictly(4)
---
select strictly(9)
---
select strictly(1)
---
create function each(a int[]) returns int language plpgsql as $$ declare t int := 0; x int; begin foreach x in array a loop t := t + x; end loop; return t; end $$
---
select each('{1,2,3}'), each('{}'), each('{{1,2},{3,4}}')
---
create function slices(a int[]) returns setof int[] language plpgsql as $$ declare x int[]; begin foreach x slice 1 in array a loop return next x; end loop; end $$
---
select slices('{{1,2},{3,4}}')
---
create function cur() returns text language plpgsql as $$
declare c cursor (lo int) for select id, name from emp where id >= lo order by id;
  r record; s text := ''; rc refcursor; n text;
begin
  open c(2); loop fetch c into r; exit when not found; s := s || r.id || r.name; end loop; close c;
  for r in c(3) loop s := s || '-' || r.name; end loop;
  open rc for select name from emp order by id; fetch rc into n; s := s || '/' || n; move rc; fetch rc into n; s := s || n; close rc;
  open rc for execute 'select name from emp where id = $1' using 4; fetch next from rc into n; s := s || n; close rc;
  return s;
end $$
---
select cur()
---
create function a_ssert(x int) returns int language plpgsql as $$ begin assert x > 0, 'must be positive: ' || x; return x; end $$
---
select a_ssert(1)
---
select a_ssert(-1)
---
create function noret() returns int language plpgsql as $$ begin end $$
---
select noret()
---
create function fnd() returns text language plpgsql as $$ declare s text := found::text; begin
 update emp set name = name where id = 99; s := s || found; update emp set name = name where id = 1; s := s || found; perform 1 from emp where id = 99; s := s || found; return s; end $$
---
select fnd()
---
create function ambig(id int) returns int language plpgsql as $$ begin return (select count(*) from emp where id = 1); end $$
---
select ambig(1)
---
create function ambig2(id int) returns int language plpgsql as $$ begin return (select count(*) from emp where emp.id = ambig2.id); end $$
---
select ambig2(1)
---
create function wrong() returns int language plpgsql as $$ begin retrn 1; end $$
---
create function wrong() returns int language plpgsql as $$ begin return 1 end $$
---
create function wrong() returns int language plpgsql as $$ begin x := 1; return 1; end $$
---
create function wrong() returns int language plpgsql as $$ declare a int; a int; begin return 1; end $$
---
create function wrong() returns int language plpgsql as $$ declare a nosuch; begin return 1; end $$
---
create function wrong() returns int language plpgsql as $$ declare a constant int := 1; begin a := 2; return 1; end $$
---
create function wrong() returns int language plpgsql as $$ begin exit; return 1; end $$
---
create function wrong() returns int language plpgsql as $$ begin select 1; return 1; end $$
---
select wrong()
---
create function defs(a int, b int default 2, c text default 'z') returns text language sql as 'select a || b || c'
---
select defs(1), defs(1, 5), defs(1, c => 'q'), defs(b => 7, a => 8)
---
create function vari(variadic a int[]) returns int language sql as 'select sum(x)::int from unnest(a) x'
---
select vari(1), vari(1,2,3), vari(variadic '{4,5}')
---
create function poly(a anyelement, b anyarray) returns anyarray language sql as 'select array_append(b, a)'
---
select poly(1, '{2,3}'::int[]), poly('x'::text, '{y}'::text[])
---
create function polp(a anyelement) returns anyelement language plpgsql as $$ declare x a%type; begin x := a; return x; end $$
---
select polp(5), polp('t'::text), polp(null::date)
---
create function strictf(a int) returns int strict language plpgsql as $$ begin raise notice 'called'; return a; end $$
---
select strictf(null), strictf(1)
---
create function over(a int) returns text language sql as $$ select 'int' $$
---
create function over(a text) returns text language sql as $$ select 'text' $$
---
select over(1), over('x'), over('x'::text)
---
do $$ declare v int; begin v := 'abc'; end $$
---
do $$ declare v int not null := 1; begin v := null; end $$
---
do $$ declare v int not null; begin null; end $$
---
do $$ declare r record; begin raise notice '%', r.x; end $$
---
do $$ declare r record; begin select 1 as a into r; raise notice '%', r.b; end $$
---
do $$ declare v varchar(3); begin v := 'abcdef'; end $$
---
do $$ declare v numeric(4,1) := 1.25; w int := 2.7; b boolean := 'yes'; begin raise notice '% % %', v, w, b; end $$
---
do $$ begin commit; end $$
---
create procedure proc(n int) language plpgsql as $$ begin for i in 1..n loop insert into emp values (1000+i, 'p'); if i % 2 = 0 then commit; else rollback; end if; end loop; end $$
---
call proc(4)
---
select id from emp where id > 1000 order by id
---
select proc(1)
---
call add_missing(1)
---
call vari(1)
---
drop function over
---
drop function over(int)
---
drop function over(int)
---
drop function if exists over(int)
---
drop function over
---
alter function each(int[]) rename to each2
---
select each2('{1}')
---
select each('{1}')
---
drop procedure proc(int)
---
create or replace function each2(a int[]) returns text language sql as 'select 1'
---
create or replace function each2(b int[]) returns int language sql as 'select 1'
---
create or replace function each2(a int[]) returns int language sql as 'select 77'
---
select each2('{1}')
---
create function bad() returns int language sql as 'select nosuch from emp'
---
create function bad() returns int language sql as $$select 'x'::text$$
---
create function bad() returns int language sql as $$select 1, 2$$
---
create function bad() returns int language nolang as $$select 1, 2$$
---
create function std(a int) returns int language sql return a + 1
---
select std(1)
---
create function std2(a int) returns int begin atomic select a; select a * 2; end
---
select std2(4)
---
select sum(std(salary::int)) from emp
---
select name from emp order by std(id) desc limit 1
---
select e.id, f.id from emp e join emp f on std(e.id) = f.id order by 1
---
select std(id % 2), count(*) from emp group by std(id % 2) order by 1
---
select id from emp where std(id) = 3
---
update emp set salary = std2(id) where id = 1 returning salary
