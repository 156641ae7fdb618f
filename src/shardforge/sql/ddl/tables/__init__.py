"""This package creates and alters tables, with their partitions and their inheritance.

`create_table` and `alter_table` are the entry points. `definition` collects the column and constraint clauses as
written, and `table_builder` turns them into a descriptor. ALTER TABLE runs its commands in PostgreSQL's order; the
`alter_*` and `drop_*` modules implement them, and `inherited_changes` and `partition_changes` pass them on to
descendants.

Invariant: ALTER TABLE takes no stronger lock than PostgreSQL does (`alter_locks`).
"""
