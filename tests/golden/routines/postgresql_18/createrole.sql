do $$ begin execute format('alter database %I set shardforge.postgresql_version = 18', current_database()); end $$
---
do $$ begin create role c_boss createrole; create role c_rich createrole createdb replication bypassrls; create role c_other; create role c_team; create role c_far; end $$
---
do $$ begin grant c_far to c_team with admin option; grant c_team to c_boss; end $$
---
create view has as select rolname, pg_has_role(oid, 'usage') as u, pg_has_role(oid, 'set') as s, pg_has_role(oid, 'member with admin option') as a from pg_roles where rolname ~ '^c_(own|self|far|other)' order by 1
---
grant select on has to public
---
set session authorization c_boss
---
create role c_own nocreatedb noreplication nosuperuser
---
table has
---
set role c_own
---
grant c_own to c_boss
---
table has
---
revoke c_own from c_boss
---
table has
---
create role c_no superuser
---
create role c_no createdb
---
create role c_no replication
---
create role c_no bypassrls
---
alter role c_own createdb
---
alter role c_own nocreatedb
---
alter role c_own nobypassrls
---
alter role c_own login createrole connection limit 3 password null
---
alter role c_own set work_mem = '8MB'
---
do $$ begin execute format('alter role c_own in database %I set work_mem = 9000', current_database()); end $$
---
comment on role c_own is 'mine'
---
alter group c_own add user c_other
---
revoke c_own from c_other
---
select pg_has_role('c_other', 'c_own', 'member')
---
alter role c_own rename to c_owned
---
alter role c_far login
---
alter role c_team login
---
alter role c_boss password null
---
alter role c_boss connection limit 5
---
alter role c_other password null
---
alter role c_other set work_mem = '8MB'
---
do $$ begin execute format('alter role c_other in database %I set work_mem = 9000', current_database()); end $$
---
alter group c_other add user c_boss
---
alter role c_other rename to c_no
---
drop role c_other
---
set createrole_self_grant = 'admin'
---
set createrole_self_grant = 'set', inherit
---
create role c_self_both
---
set createrole_self_grant = 'SET'
---
create role c_self_set
---
reset createrole_self_grant
---
create role c_self_named role c_boss in role c_far
---
table has
---
revoke c_self_both from c_boss
---
table has
---
drop role c_owned, c_self_both, c_self_set, c_self_named
---
set session authorization c_rich
---
create role c_own createdb replication bypassrls
---
alter role c_own nocreatedb noreplication nobypassrls
---
reset session authorization
---
revoke c_own from c_rich
---
set session authorization c_rich
---
drop role c_own
---
reset session authorization
---
drop role c_own, c_boss, c_rich, c_other, c_team, c_far
