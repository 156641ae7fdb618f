"""This package carries out the statements that change the catalog.

A session calls `execute_ddl(node, ctx)`, which returns the command tag. `dispatch` finds the function for the parse
node. `host.DdlContext` is the session's side, and `context.Ddl` holds the statement's locks, changes and names.

    tables/  indexes/  views/  routines/  usertypes/  privileges/  extensions/      statements, by kind of object
    drop/         DROP, and the dependencies that it follows
    backfill/     work over a table's rows: index builds and rewrites

Invariants: only `Ddl.apply` writes descriptors, and it writes them into the session's transaction. No two transactions
change one object at the same time.
"""

from shardforge.sql.ddl.dispatch import create_table_for_query, execute_ddl
from shardforge.sql.ddl.host import DdlContext
from shardforge.sql.ddl.privileges.large_objects import remove_large_object_comment
from shardforge.sql.ddl.tables.truncate import empty_at_commit

INTERRUPTIBLE = True  # the alarm may stop it: it has locked what it shares

__all__ = ["DdlContext", "create_table_for_query", "empty_at_commit", "execute_ddl", "remove_large_object_comment"]
