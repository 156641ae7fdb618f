"""Which statements the client's node runs itself. All others run at the leader.

Left out is what asks the session for more than its transaction (functions in SQL or PL/pgSQL, advisory locks, catalog
tables), what reads so many rows that they had better stay where they are, and what is checked or fired later.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from shardforge.scheduler.yielding import yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind import tree, walk
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.functions.registry import needs_leader
from shardforge.sql.plan import nodes
from shardforge.sql.plan.estimate import UNKNOWN_ROWS
from shardforge.sql.plan.table_changes import TableChange
from shardforge.sql.session.plan_cache.prepared import Prepared

ROWS_MAX: Final = 500
"""A scan that may read more rows runs where they are."""
LOOKUPS_MAX: Final = 4
"""So often a statement may look into a table for rows of another one: each time is a message."""
INSERTED_MAX: Final = 10

_SEEDED: Final = frozenset({"setseed", "random"})
"""Functions that share the session's generator of random numbers, which the leading node has."""
_NEVER: Final = (
    nodes.VirtualTableScan,
    nodes.VectorScan,
    nodes.With,
    nodes.CteScan,
    nodes.ProjectSet,
    tree.RowFact,
    tree.Subquery,
)


def runs_here(prepared: Prepared) -> bool:
    """Whether the client's node may run the statement."""
    executable = prepared.executable
    if executable is None:
        return _plain_transaction(prepared)
    if executable.here is None:
        executable.here = all(map(_is_here, _parts(executable.plan.root)))
    return executable.here


def draws_keys(prepared: Prepared) -> bool:
    """Whether it inserts into a table without a primary key: nobody else can have such a row's key."""
    plan = None if prepared.executable is None else prepared.executable.plan.root
    return isinstance(plan, nodes.Insert) and not any(index.name for index in plan.change.table.indexes[:1])


def _plain_transaction(prepared: Prepared) -> bool:
    statement = prepared.node.get("TransactionStmt")
    return statement is not None and statement.keys() <= {"kind", "location", "options"} and statement["kind"] in _KINDS


_KINDS: Final = frozenset({"TRANS_STMT_BEGIN", "TRANS_STMT_START", "TRANS_STMT_COMMIT", "TRANS_STMT_ROLLBACK"})


def _parts(plan: Any) -> Iterator[Any]:
    """The nodes of a plan and of its expressions; of what is changed only what the change itself evaluates."""
    left = [plan]
    while left:
        part = left.pop()
        if isinstance(part, TableChange):
            yield part
            evaluated = (part.defaults, part.index_predicates, part.index_expressions)
            yield from walk.nodes((part.generated, part.checks, part.domains))
            yield from walk.nodes([tuple(expressions.values()) for expressions in evaluated])
        elif (first := _first_way(part)) is not None:
            left += first
        elif isinstance(part, tuple | list):
            left += part
        elif not isinstance(part, tree.Const) and (names := walk.field_names(type(part))) is not None:
            yield part
            left += [getattr(part, name) for name in names]
            yield_point()


def _first_way(part: Any) -> tuple[Any, ...] | None:
    """Of a node that may change to another plan, the plan that runs first. The others have the same expressions."""
    match part:
        case nodes.Race(scan=scan, rivals=rivals, counts_first=counts_first):
            return (rivals[0].plan if counts_first else scan,)
        case nodes.Choice(plans=(first, _)) | nodes.Branch(then=first):
            return (first,)
        case nodes.Hashed():
            return ()
    return None


def _is_here(part: Any) -> bool:
    match part:
        case tree.Call(proc=proc, name=name):
            return known_here(proc, name)
        case nodes.TableScan(access=access, rows=rows):
            return not access.whole and rows <= ROWS_MAX
        case nodes.ValuesScan(lists=lists):
            return len(lists) <= INSERTED_MAX
        case nodes.FunctionScan(rows=rows):
            return rows <= UNKNOWN_ROWS
        case tree.ListedRows():
            return False
        case nodes.LockRows(policy=policy):
            return policy != "skip"  # a run that begins again gives locks back, which only the leading node can do
        case TableChange():
            return _changes_here(part)
        case nodes.Delete(change=change):
            return not change.referencing
        case nodes.Update(change=change, statement=statement):
            assigned = {attnum for attnum, _ in (*statement.assignments, *statement.generated)}
            return all(assigned.isdisjoint(one.key.target_columns) for one in change.referencing)
        case nodes.Apply(input=outer) | nodes.NestedLoop(left=outer) | nodes.IndexJoin(left=outer):
            return outer.rows <= LOOKUPS_MAX
    return not isinstance(part, _NEVER)


def known_here(proc: int, name: str) -> bool:
    """Whether the client's node can call a function."""
    if proc >= FIRST_USER_OID:
        return False
    row = pgdata.proc_by_oid(proc)
    if row is None or row.proname in _SEEDED:
        return False
    return not needs_leader(row)


def _changes_here(change: TableChange) -> bool:
    table = change.table
    if table.triggers or table.temporary_session or change.partitions is not None:
        return False
    deferrable = any(index.guarded for index in table.indexes) or any(key.deferrable for key in table.foreign_keys)
    return not deferrable
