"""Rejects DDL on a table that the same session is still using, which locks cannot prevent.

For example, a function that a query calls may try to drop the table that the query is scanning.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (CheckTableNotInUse).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.catalog import kinds
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.execute.constraints.deferrable_keys import Timing
from shardforge.sql.execute.constraints.work_queue import Pending
from shardforge.sql.execute.context import ExecContext, Run
from shardforge.sql.execute.dml.partitions import tables_of
from shardforge.sql.objects.addresses import Address
from shardforge.sql.objects.graph import Graph
from shardforge.sql.objects.identities import describe
from shardforge.sql.plan import nodes


async def refuse_in_use(ddl: Ddl, table: Table, statement: str, *, with_partitions: bool = False) -> None:
    """Raise 55006 if an enclosing statement uses the table, or it has pending deferred checks or triggers."""
    context: ExecContext = ddl.ctx.execution
    if ddl.ctx.in_body and any(table.id in _tables_used(plan) for plan in context.running.values()):
        raise _in_use_error(statement, table, "it is being used by active queries in this session")
    for pending in context.deferral.of_table(table.id):
        if not await _passes_now(pending, context):
            raise _in_use_error(statement, table, "it has pending trigger events")
    for partition in partitions_of(ddl.catalog, table) if with_partitions else ():
        await refuse_in_use(ddl, partition, statement, with_partitions=True)


async def _passes_now(pending: Pending, context: ExecContext) -> bool:
    """Whether deferred work is a unique or exclusion check that now passes. As in PostgreSQL, it does not block DDL."""
    if not isinstance(pending.task.constraint, Timing):
        return False
    try:
        await pending.work(Run(context, ()))
    except QueryError as error:
        if error.sqlstate not in ("23505", "23P01"):
            raise
        return False
    return True


def _tables_used(plan: nodes.Node) -> Iterator[int]:
    for node in nodes.all_below(plan):
        if isinstance(node, nodes.TableScan):
            yield node.table.id
        elif isinstance(node, nodes.Modification):
            yield from (change.table.id for change in tables_of(node.change))


def _in_use_error(statement: str, table: Table, reason: str) -> QueryError:
    return QueryError(f'cannot {statement} "{table.name}" because {reason}', "55006")


_COLUMN_USERS: Final = {
    kinds.POLICY: "in a policy definition",
    kinds.REWRITE: "by a view or rule",
    kinds.TRIGGER: "in a trigger definition",
    kinds.PROC: "by a function or procedure",
}


def check_unused_column(ddl: Ddl, address: Address, name: str) -> None:
    """Raise 0A000 if a column whose type is being changed is used by a definition that cannot be bound again."""
    users = [edge.dependent for edge in Graph(ddl.catalog).dependents(address)]
    for listing, where in _COLUMN_USERS.items():
        for user in users:
            if user.catalog == listing:
                detail = f'{describe(ddl.catalog, ddl.search_path, user)} depends on column "{name}"'
                raise QueryError(f"cannot alter type of a column used {where}", "0A000", detail=detail)
