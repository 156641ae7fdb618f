create table parent (id int primary key, "A b" text not null, c int check (c > 0))
---
create table child (d int not null) inherits (parent)
---
do $$ begin execute format('alter database %I set shardforge.postgresql_version = 18', current_database()); end $$
---
select conrelid::regclass, conname, conkey, conislocal, coninhcount, conenforced, conperiod, pg_get_constraintdef(oid) from pg_constraint where connamespace = 'public'::regnamespace order by 1, 2
---
select pg_describe_object(classid, objid, 0), deptype from pg_depend where refobjid = 'child'::regclass and refobjsubid = 4
---
select constraint_name, constraint_type, enforced from information_schema.table_constraints where table_name = 'parent' order by 1
---
select constraint_name, column_name from information_schema.constraint_column_usage where table_name = 'parent' order by 1
---
alter table parent alter "A b" drop not null
---
select conrelid::regclass, conname from pg_constraint where contype = 'n' and connamespace = 'public'::regnamespace order by 1, 2
