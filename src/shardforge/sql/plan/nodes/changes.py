"""Defines the plan nodes that modify rows."""

from __future__ import annotations

from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.bind.tree.node import plan_node, tree_node
from shardforge.sql.plan.nodes.queries import (
    CtePlan,
    Node,
)
from shardforge.sql.plan.table_changes import TableChange


@tree_node
class RowValues:
    """Expressions on the rows being modified. If they have subqueries, `plan` computes them over GivenRows."""

    expressions: tuple[Expression, ...]
    given: tuple[ColumnId, ...] = ()
    plan: Node | None = None


@tree_node
class RowTests:
    """The checks that policies or check options apply to rows, and the values of their conditions."""

    tests: tuple[tree.RowTest, ...]
    values: RowValues


@plan_node
class Insert(Node):
    """INSERT; `returning` is a plan over GivenRows when it has subqueries."""

    statement: tree.Insert
    source: Node
    change: TableChange
    returning: Node | None
    given: tuple[ColumnId, ...] = ()
    where: RowValues | None = None
    assigned: RowValues | None = None
    """The condition and the values of ON CONFLICT DO UPDATE, over the existing row and the proposed row."""
    tests: RowTests | None = None
    options: RowTests | None = None
    visible: RowTests | None = None
    met: RowTests | None = None
    """Policy checks on the conflicting row: `visible` runs before the DO UPDATE condition, and `met` after it."""
    updated: RowTests | None = None
    """Checks on the updated version of the conflicting row."""


@plan_node
class Update(Node):
    """UPDATE."""

    statement: tree.Update
    source: Node
    change: TableChange
    returning: Node | None
    given: tuple[ColumnId, ...] = ()
    tests: RowTests | None = None
    options: RowTests | None = None
    met: RowTests | None = None
    """Checks on the old rows, for MERGE."""


@plan_node
class Delete(Node):
    """DELETE."""

    statement: tree.Delete
    source: Node
    change: TableChange
    returning: Node | None
    given: tuple[ColumnId, ...] = ()
    met: RowTests | None = None
    """As for `Update`."""


Modification = Insert | Update | Delete


@plan_node
class Merge(Node):
    """MERGE: see `tree.Merge`."""

    merged: CtePlan
    changes: tuple[Modification, ...]
    key: ColumnId
    which: ColumnId
    places: tuple[int, ...]
    changing: tuple[int, ...]
