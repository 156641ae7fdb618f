"""Executes DDL statements, which change the catalog.

A session calls `execute_ddl(node, ctx)`, which returns the command tag. `dispatch` maps the parse node to its handler.
`host.DdlContext` is the interface that the session provides, and `context.Ddl` tracks one statement's locks, changes
and names.

    tables/  indexes/  views/  routines/  usertypes/  privileges/  extensions/      statements, by kind of object
    objects/      COMMENT, RENAME, OWNER and SET SCHEMA, for all kinds
    drop/         DROP, for all kinds
    events/       event triggers: their statements, and what they learn about other statements
    backfill/     work that reads all rows of a table: index builds and rewrites

Invariants: only `Ddl.apply` writes descriptors (the stored definitions of objects), and it writes them into the
session's transaction. No two transactions change the same object concurrently.
"""

from shardforge.sql.ddl.dispatch import create_table_for_query, execute_ddl
from shardforge.sql.ddl.host import DdlContext
from shardforge.sql.ddl.privileges.large_objects import remove_large_object_comment
from shardforge.sql.ddl.tables.truncate import empty_at_commit

INTERRUPTIBLE = True  # safe to interrupt from the alarm signal: shared objects are locked

__all__ = ["DdlContext", "create_table_for_query", "empty_at_commit", "execute_ddl", "remove_large_object_comment"]
