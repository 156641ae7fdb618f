create table t (id int primary key, a int, b text, constraint c check (a > 0))
---
create index ti on t (a)
---
create view v as select id from t
---
create materialized view m as select id from t
---
create unique index on m (id)
---
create table p (k int, a int) partition by list (k)
---
create table p1 partition of p for values in (1)
---
create table pd partition of p default
---
create table lone (k int, a int)
---
create domain d as int
---
create table dt (x d)
---
create table r (t int)
---
alter table r add constraint fk foreign key (t) references t not valid
---
begin
---
create index on t (b)
---
select relname::text, string_agg(distinct mode, ' ') filter (where mode <> 'AccessShareLock') from pg_locks l join pg_class c on c.oid = l.relation where pid = pg_backend_pid() and relname in ('t', 'v', 'm', 'p', 'p1', 'pd', 'lone', 'dt', 'r') group by 1 order by 1
---
rollback
---
begin
---
create unique index on p (k)
---
select relname::text, string_agg(distinct mode, ' ') filter (where mode <> 'AccessShareLock') from pg_locks l join pg_class c on c.oid = l.relation where pid = pg_backend_pid() and relname in ('t', 'v', 'm', 'p', 'p1', 'pd', 'lone', 'dt', 'r') group by 1 order by 1
---
rollback
---
begin
---
create index on m (id)
---
select relname::text, string_agg(distinct mode, ' ') filter (where mode <> 'AccessShareLock') from pg_locks l join pg_class c on c.oid = l.relation where pid = pg_backend_pid() and relname in ('t', 'v', 'm', 'p', 'p1', 'pd', 'lone', 'dt', 'r') group by 1 order by 1
---
rollback
---
begin
---
create table n (like t)
---
select relname::text, string_agg(distinct mode, ' ') filter (where mode <> 'AccessShareLock') from pg_locks l join pg_class c on c.oid = l.relation where pid = pg_backend_pid() and relname in ('t', 'v', 'm', 'p', 'p1', 'pd', 'lone', 'dt', 'r') group by 1 order by 1
---
rollback
---
begin
---
create table n (like v)
---
select relname::text, string_agg(distinct mode, ' ') filter (where mode <> 'AccessShareLock') from pg_locks l join pg_class c on c.oid = l.relation where pid = pg_backend_pid() and relname in ('t', 'v', 'm', 'p', 'p1', 'pd', 'lone', 'dt', 'r') group by 1 order by 1
---
rollback
---
begin
---
create table n (a int references t)
---
select relname::text, string_agg(distinct mode, ' ') filter (where mode <> 'AccessShareLock') from pg_locks l join pg_class c on c.oid = l.relation where pid = pg_backend_pid() and relname in ('t', 'v', 'm', 'p', 'p1', 'pd', 'lone', 'dt', 'r') group by 1 order by 1
---
rollback
---
begin
---
alter table r validate constraint fk
---
select relname::text, string_agg(distinct mode, ' ') filter (where mode <> 'AccessShareLock') from pg_locks l join pg_class c on c.oid = l.relation where pid = pg_backend_pid() and relname in ('t', 'v', 'm', 'p', 'p1', 'pd', 'lone', 'dt', 'r') group by 1 order by 1
---
rollback
---
begin
---
alter table t set tablespace pg_default
---
select relname::text, string_agg(distinct mode, ' ') filter (where mode <> 'AccessShareLock') from pg_locks l join pg_class c on c.oid = l.relation where pid = pg_backend_pid() and relname in ('t', 'v', 'm', 'p', 'p1', 'pd', 'lone', 'dt', 'r') group by 1 order by 1
---
rollback
---
begin
---
alter table p attach partition lone for values in (3)
---
select relname::text, string_agg(distinct mode, ' ') filter (where mode <> 'AccessShareLock') from pg_locks l join pg_class c on c.oid = l.relation where pid = pg_backend_pid() and relname in ('t', 'v', 'm', 'p', 'p1', 'pd', 'lone', 'dt', 'r') group by 1 order by 1
---
rollback
---
begin
---
alter domain d add check (value > 0)
---
select relname::text, string_agg(distinct mode, ' ') filter (where mode <> 'AccessShareLock') from pg_locks l join pg_class c on c.oid = l.relation where pid = pg_backend_pid() and relname in ('t', 'v', 'm', 'p', 'p1', 'pd', 'lone', 'dt', 'r') group by 1 order by 1
---
rollback
---
begin
---
alter domain d set not null
---
select relname::text, string_agg(distinct mode, ' ') filter (where mode <> 'AccessShareLock') from pg_locks l join pg_class c on c.oid = l.relation where pid = pg_backend_pid() and relname in ('t', 'v', 'm', 'p', 'p1', 'pd', 'lone', 'dt', 'r') group by 1 order by 1
---
rollback
---
begin
---
alter domain d set default 1
---
select relname::text, string_agg(distinct mode, ' ') filter (where mode <> 'AccessShareLock') from pg_locks l join pg_class c on c.oid = l.relation where pid = pg_backend_pid() and relname in ('t', 'v', 'm', 'p', 'p1', 'pd', 'lone', 'dt', 'r') group by 1 order by 1
---
rollback
