"""Creates and alters tables, including partitioning and inheritance.

`create_table` and `alter_table` are the entry points. `definition` collects the column and constraint clauses as
written, and `table_builder` turns them into a descriptor. ALTER TABLE runs its commands in PostgreSQL's order. The
`alter_*` and `drop_*` modules implement the commands, and `inherited_changes` and `partition_changes` propagate them to
descendants. `partition_layouts` keeps partitions in the layout of their parent.

Invariant: ALTER TABLE never takes a stronger lock than PostgreSQL does (`alter_locks`).
"""
