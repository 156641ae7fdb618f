create collation ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false)
---
create collation nat (provider = icu, locale = 'und-u-kn-true')
---
create table guest (id int primary key, nick text collate ci, room text collate nat, code text collate "C", note text)
---
insert into guest values (1, 'Kim', 'r10', 'b', 'Kim'), (2, 'KIM', 'r9', 'B', 'kim'), (3, 'lee', 'R11', 'a', 'LEE'), (4, 'Max', 'r2', 'A', 'x'), (5, null, null, null, null)
---
create function guests() returns setof guest language sql stable as 'select * from guest'
---
create function one_guest(n int) returns guest language plpgsql stable as $$ declare g guest; begin select * into g from guest where id = n; return g; end $$
---
select id from guests() where nick = 'kim' order by id
---
select room from guests() order by room
---
select max(g.room), count(distinct g.nick) from guests() g
---
select (one_guest(1)).nick = 'kim', (one_guest(1)).note = 'kim', (one_guest(1)).room > 'r9'
---
select nick = 'kim' from one_guest(2)
---
select id from (select (guests()).*) s where nick = 'LEE'
---
select (g).id from (select guests() g) s where (g).nick = 'max'
---
select id from rows from (generate_series(1, 5), guests()) s (n) where nick = 'MAX'
---
select (row(1, 'Zoe', '', '', nick)::guest).nick = 'zoe', (row(1, '', '', '', nick)::guest).note = 'kim' from guest where id = 1
---
select id from unnest(array(select g from guest g)) where nick = 'kim' order by 1
---
select (jsonb_populate_record(null::guest, '{"nick": "Zoe"}')).nick = 'ZOE'
---
select count(*) from jsonb_populate_recordset(null::guest, '[{"nick": "Zoe"}, {"nick": "zoe"}]') group by nick
---
select ('(1,Zoe,r1,a,b)'::guest).nick = 'zoe', '(1,Zoe,r1,a,b)'::guest = '(1,ZOE,r1,a,b)'::guest, '(1,Zoe,r1,a,b)'::guest = '(1,Zoe,r1,a,B)'::guest
---
select '(1,Zoe,r10,a,b)'::guest < '(1,ZOE,r9,a,b)'::guest, '(1,Zoe,r1,a,b)'::guest is distinct from '(1,ZOE,r1,a,b)'::guest
---
create function pair(a anyelement, out same anyelement, out plain text) language sql as 'select a, a::text'
---
select same = 'kim', plain = 'kim' from guest, pair(nick) where id = 1
---
select (pair(nick)).same = 'kim', (pair(nick)).plain = 'kim' from guest where id = 1
---
create function nicks() returns table (n text) language sql as 'select nick from guest'
---
select count(*) from nicks() where n = 'kim'
---
create function nicks_like(t text) returns table (n text) language sql as 'select nick from guest'
---
select count(*) from nicks_like('' collate ci) where n = 'kim'
---
create function is_kim(t text) returns bool language sql as $$ select t = 'kim' $$
---
create function is_kim2(t text) returns bool language plpgsql as $$ declare u text := t; begin return u = 'kim'; end $$
---
create function is_kim3(t anyelement) returns bool language sql as $$ select $1::text = 'kim' from generate_series(1, 1) $$
---
create function has_kim(variadic t text[]) returns bool language plpgsql as $$ declare e text; begin foreach e in array t loop if e = 'kim' then return true; end if; end loop; return false; end $$
---
select is_kim(nick), is_kim(note), is_kim2(nick), is_kim2(note), is_kim3(nick), has_kim(nick, 'x'), has_kim(note) from guest where id = 1
---
create function row_is_kim(g guest) returns bool language sql as $$ select g.nick = 'kim' and $1.room > 'r9' $$
---
create function row_and_text(g guest) returns bool language plpgsql as $$ declare t text := g.nick; begin return t = 'kim'; end $$
---
select row_is_kim(g), row_and_text(g), row_is_kim('(1,KIM,r10,,)') from guest g where id = 1
---
create function records(t text) returns text language plpgsql as $$ declare r record; s record; w guest%rowtype; c cursor for select * from guest order by id; a text[] := '{}'; begin select * into r from guest where id = 1; a := a || (r.nick = 'kim')::text || (r.note = 'kim')::text || (r.room > 'r9')::text; s := r; s.id := 7; a := a || (s.nick = 'kim')::text; select * into w from guest where id = 1; a := a || (w.nick = 'kim')::text || (w.note = 'kim')::text; s := w; a := a || (s.nick = 'kim')::text; s := row(w.nick, w.note); a := a || (s.f1 = 'kim')::text || (s.f2 = 'kim')::text; s := (select g from guest g where id = 1); a := a || (s.nick = 'kim')::text; s := one_guest(1); a := a || (s.nick = 'kim')::text; open c; fetch c into s; close c; a := a || (s.nick = 'kim')::text; execute 'select nick from guest where id = 1' into s; a := a || (s.nick = 'kim')::text; update guest set id = id where id = 1 returning nick || '!' as nick into s; a := a || (s.nick = 'kim!')::text; return a; end $$
---
select records('')
---
select records('' collate ci)
---
create function loops() returns text language plpgsql as $$ declare r record; n int := 0; m int := 0; k int := 0; j int := 0; c cursor for select nick from guest; begin for r in select * from guest loop if r.nick = 'kim' then n := n + 1; end if; end loop; for q in c loop if q.nick in ('kim', 'LEE') then m := m + 1; end if; end loop; foreach r in array array(select g from guest g) loop if r.nick = 'max' then k := k + 1; end if; end loop; for r in execute 'select nick from guest' loop j := j + (select count(*) from guest where note = r.nick); end loop; return (n, m, k, j); end $$
---
select loops()
---
create function two_records() returns text language plpgsql as $$ declare r record; s record; begin select nick, room into r from guest where id = 1; select nick, 'r10'::text collate nat into s from guest where id = 2; return (r = s, r is distinct from s, r < s); end $$
---
select two_records()
---
create function like_columns(t text) returns text language plpgsql as $$ declare a guest.nick%type := 'Kim'; b guest.note%type := 'Kim'; c a%type := 'Kim'; d text := 'Kim'; e text collate "default" := 'Kim'; c2 cursor (x guest.nick%type) for select count(*) from guest where note = x; n int; begin open c2('KIM'); fetch c2 into n; close c2; return (a = 'kim', b = 'kim', c = 'kim', d = 'kim', e = 'kim', n); end $$
---
select like_columns('')
---
select like_columns('' collate ci)
---
do $$ declare n int collate ci; begin end $$
---
create function dynamic(t text) returns text language plpgsql as $$ declare a bool; n int; begin execute 'select $1 = ''kim''' into a using t; execute 'select count(*) from guest where nick = $1' into n using 'kim'; case t when 'kim' then return (a, n, 'same'); else return (a, n, 'other'); end case; end $$
---
select dynamic(nick), dynamic(note) from guest where id = 1
---
create function outs(t text, out o text, out same bool) language plpgsql as $$ begin o := t; same := o = 'kim'; end $$
---
select same, o = 'kim' from guest, outs(nick) where id = 1
---
create procedure test_kim(t text, inout same bool) language plpgsql as $$ begin same := t = 'kim'; end $$
---
call test_kim('KIM' collate ci, null)
---
call test_kim('KIM', null)
---
create function calls_it() returns bool language plpgsql as $$ declare n guest.nick%type := 'KIM'; b bool; begin call test_kim(n, b); return b; end $$
---
select calls_it()
---
create function mixed(x text) returns bool language plpgsql as $$ declare p text collate "de-x-icu" := 'a'; begin return p < x; end $$
---
select mixed('B'), mixed('B' collate "de-x-icu")
---
select mixed('B' collate "C")
---
create function bigger(a text, b text) returns text language plpgsql strict as $$ begin return case when a > b then a else b end; end $$
---
create function is_last(a text) returns bool language sql as $$ select a > 'r9' $$
---
create aggregate biggest (text) (sfunc = bigger, stype = text)
---
create aggregate built_in (text) (sfunc = text_larger, stype = text)
---
create aggregate ends_high (text) (sfunc = text_smaller, stype = text, finalfunc = is_last)
---
select biggest(room), built_in(room), biggest(room collate "C"), ends_high(room) filter (where id = 1), biggest(room) > 'r9' from guest
---
select id, biggest(room) over (order by id), built_in(room) over (order by id) from guest order by id
---
create function one_more(n int, t text) returns int language sql as 'select n + 1'
---
create aggregate tally (text) (sfunc = one_more, stype = int, initcond = 0)
---
select tally(distinct nick), tally(distinct note) from guest
---
create table told (what text)
---
create function tell() returns trigger language plpgsql as $$ declare r record := new; begin insert into told values (concat_ws(' ', tg_name, new = old, new is not distinct from old, new.* is distinct from old.*, new.nick = old.nick, r.nick = 'kim', row(new.*) = row(old.*))); return new; end $$
---
create trigger always before update on guest for each row execute function tell()
---
create trigger whole before update on guest for each row when (old.* is distinct from new.*) execute function tell()
---
create trigger field before update on guest for each row when (old.nick <> new.nick) execute function tell()
---
create function tell_all() returns trigger language plpgsql as $$ declare t text; begin insert into told select concat_ws(' ', count(distinct n.nick), max(n.room), count(*) filter (where n.nick = o.nick), count(*) filter (where n = o)) from news n join olds o using (id); execute 'select min(room) from news' into t; insert into told values (t); insert into told select count(*) from (select * from news except select * from olds) s; return null; end $$
---
create trigger all_rows after update on guest referencing old table as olds new table as news for each statement execute function tell_all()
---
update guest set nick = case id when 1 then 'kIM' when 2 then 'KiM' else 'Max' end where id < 3
---
select what from told order by what
---
drop function tell, tell_all cascade
---
select to_jsonb(g), row_to_json(g), g::text, nick || code, concat(nick, room, code), format('%s %s', nick, room), length(nick || room), coalesce(nick, code), array[nick, code], jsonb_build_object('n', nick, 'c', code) from guest g where id = 1
---
select jsonb_agg(g order by id), string_agg(nick, code order by id), jsonb_object_agg(code, nick) from guest g where id in (3, 4)
---
select pg_collation_for(nick || code), pg_collation_for(nick || note), pg_collation_for(g::text), pg_collation_for(row(nick)::text), pg_collation_for((g).room), pg_collation_for(to_jsonb(nick) ->> 0) from guest g where id = 1
---
select nick || code = 'x' from guest
---
select id from guest order by nick || code
---
select a.id, b.id from guest a, guest b where a < b and b.id < 3
---
select count(*) from guest a, guest b where row(a.nick, a.room) < row(b.nick, b.room)
---
select max(nick collate "C") < 'a', min(note collate ci) = 'KIM' from guest where id < 3
---
select lower(x) from (select nick from guest intersect select upper(note) collate ci from guest) s (x) order by 1
---
select lower(x) from (select nick from guest intersect all select note from guest) s (x) order by 1
---
select lower(x) from (select nick from guest except select 'kim') s (x) order by 1
---
select lower(x) from (select nick from guest except all select 'kim') s (x) order by 1
---
select count(*) from (select nick from guest where id = 4 except select 'MAX') s (x) where ascii(substr(x, 2)) = 97
---
select count(*) from (select nick collate "C" from guest union select room from guest) s
---
select count(*) from (select nick from guest union select room from guest) s
---
with recursive r (n) as (select nick from guest union select upper(n) from r) select count(*) from r
---
with recursive r (n, k) as (select nick, 0 from guest where id = 4 union all select upper(n), k + 1 from r where k < 5) cycle n set seen using path select k, seen from r
---
with recursive r (n) as (select room from guest union all select n collate "C" from r where false) select count(*) from r
---
select lower(nick), id > 2, grouping(nick), count(*) from guest group by cube (nick, id > 2) order by 1, 2, 3, 4
---
select lower(mode() within group (order by nick)), mode() within group (order by room), percentile_disc(0.5) within group (order by room), rank('kim') within group (order by nick), dense_rank('max') within group (order by nick) from guest
---
select lower(array_agg(distinct nick)::text), lower(string_agg(distinct nick, ',' order by nick desc)), jsonb_array_length(jsonb_agg(distinct nick)), array_agg(distinct room) from guest
---
select count(distinct (nick, 1)), count(distinct array[nick]), cardinality(array_agg(distinct (nick, 1))), count(distinct (nick, code)) from guest
---
select count(*) from guest group by array[nick] order by 1
---
select count(*) from (select row(nick, true) r from guest) s group by r order by 1
---
select count(*) from (select distinct s from (select nick from guest) s) t
---
select count(*) from (select row(row(nick, 1), 2) from guest union select row(row(nick, 1), 2) from guest) t
---
select r::text from (select row(row(room, 1), code) r from guest) s order by s.r
---
select (r).f1 = 'kim' from (select row(nick, 1) r from guest where id = 1) s
---
select id, count(*) over (partition by nick), rank() over (order by nick), lag(nick) over (order by id) = 'kim', first_value(g) over (order by id) = g from guest g order by id
---
select a = '{KIM,KIM,LEE}', a <> '{KIM}', a @> '{LEE}', a <@ '{kim,lee}', a && '{Lee}', array_position(a, 'LEE'), array_position(a, 'kim', 2), array_positions(a, 'kim'), array_remove(a, 'kim'), array_replace(a, 'kim', null), array_remove(a, null), a[3] = 'LEE', 'LEE' = any (a), a is distinct from '{kim,kim,LEE}', nullif(a, '{kim,kim,LEE}') from (select array_agg(nick order by id) a from guest where id < 4) s
---
select count(*) from unnest((select array_agg(nick) from guest)) u where u = 'kim'
---
select count(*) from unnest(array(select nick from guest), array(select note from guest)) u (a, b) where a = 'kim' and b is not null
---
select nullif(nick, 'kim'), nullif(nick, null), greatest(room, 'r9'), case nick when 'kim' then 1 end from guest order by id
---
select id from guest where (nick, 1) in (select note, 1 from guest) order by id
---
select id from guest where row(nick, 1) = any (array[row(nick || '', 2), row('KIM'::text collate ci, 1)]) order by id
---
select greatest(row(room, 1, code), row('r9'::text collate nat, 1, code))::text from guest order by id
---
select string_to_array(nick, null, 'a'), string_to_array(nick, null) from guest where id = 4
---
select 'DIŞ' collate "tr-x-icu" ilike 'dış', 'i' ilike 'I' collate "tr-x-icu", 'i' not ilike 'I' collate "en-x-icu"
---
create table visit (id int primary key, who guest)
---
insert into visit values (1, '(1,Kim,r10,a,a)'), (2, '(1,KIM,r10,a,a)'), (3, '(1,kim,r9,a,a)')
---
select id from visit where (who).nick = 'kIm' order by who, id
---
select count(*) from (select distinct who from visit) s
---
select count(*) from visit a join visit b using (who)
---
create table two (x text collate "C", y text collate "de-x-icu")
---
insert into two values ('a', 'b')
---
select x < y from two
---
select x || y, x < y collate "C" from two
---
select x from two order by x || y
---
select x from two union select y from two
---
select x from two union all select y from two order by 1
