"""What the planner adds to the bound tree, and questions about relations."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression

Relation = Any
"""A `tree.Relation` or an `Apply`."""


@dataclass(frozen=True, slots=True)
class Apply:
    """The input's rows with one column more: the value of a subquery for each of them.

    `lazy`: the value may not be needed, so that an error in the subquery is kept until it is.
    """

    input: Relation
    column: ColumnId
    subquery: tree.Subquery
    lazy: bool


class ColumnIds:
    """New column ids, above all that a statement uses."""

    def __init__(self, statement: Any) -> None:
        self._last = max(_all_ids(statement), default=0)

    def take(self) -> ColumnId:
        """An id that nothing has."""
        self._last += 1
        return ColumnId(self._last)


_WITHOUT_COLUMNS = (tree.ColumnRef, tree.Const, tree.Call)
"""Most nodes are of these kinds, which make no columns."""


def _all_ids(statement: Any) -> set[ColumnId]:
    found: set[ColumnId] = set()
    for node in walk.nodes(statement):
        if isinstance(node, tree.ColumnRef):
            found.add(node.column)
        if isinstance(node, _WITHOUT_COLUMNS):
            continue
        found.update(_made_by(node))
        for name in ("row", "old", "existing", "excluded"):
            mapping = getattr(node, name, None)
            if isinstance(mapping, dict):
                found.update(mapping.values())
    return found


def columns_of(relation: Relation) -> tuple[ColumnId, ...]:
    """The columns that a relation yields, in the order of its rows."""
    yield_point()
    if isinstance(relation, Apply):
        return (*columns_of(relation.input), relation.column)
    if isinstance(relation, Given):
        return relation.columns
    if isinstance(relation, tree.Join):
        left = columns_of(relation.left)
        return left if relation.kind in ("semi", "anti") else left + columns_of(relation.right)
    if isinstance(relation, tree.Window):
        return columns_of(relation.input) + tuple(column for column, _ in relation.calls)
    if isinstance(relation, tree.With):
        return columns_of(relation.body)
    if isinstance(relation, tree.Filter | tree.AllowedRows | tree.Distinct | tree.Sort | tree.Limit | tree.LockRows):
        return columns_of(relation.input)
    return walk.columns_of(relation)


_SOURCES = (
    tree.Scan,
    tree.VirtualScan,
    tree.CteScan,
    tree.Values,
    tree.SetOperation,
    tree.FunctionScan,
    tree.Project,
    tree.ProjectSet,
    tree.Aggregate,
)


def defined(value: Any) -> set[ColumnId]:
    """Every column that some node under `value` makes."""
    return {column for node in walk.nodes(value) if not isinstance(node, _WITHOUT_COLUMNS) for column in _made_by(node)}


def _made_by(node: Any) -> Iterable[ColumnId]:
    if isinstance(node, _SOURCES):
        return walk.columns_of(node)
    if isinstance(node, tree.Window):
        return [column for column, _ in node.calls]
    if isinstance(node, Apply):
        return (node.column,)
    return node.columns if isinstance(node, Given) else ()


def free_columns(relation: Relation) -> frozenset[ColumnId]:
    """Columns of enclosing queries that a relation uses."""
    return frozenset(walk.references(relation) - defined(relation))


def substitute(expression: Expression, values: dict[ColumnId, Expression]) -> Expression:
    """`expression` with columns replaced."""

    def change(node: Any) -> Any:
        if not isinstance(node, tree.ColumnRef):
            return None
        value = values.get(node.column)
        if isinstance(value, tree.ColumnRef) and not value.type:  # it passes a column on, whatever its type
            return tree.ColumnRef(value.column, node.type, node.typmod)
        return value

    return walk.rewrite(expression, change)  # type: ignore[no-any-return]


@dataclass(frozen=True, slots=True)
class Given:
    """Rows that the statement has already made: what RETURNING is over."""

    columns: tuple[ColumnId, ...]


def column_types(relation: Relation, columns: Sequence[ColumnId]) -> tuple[int, ...]:
    """The types of a relation's columns, from where they are made."""
    found: dict[ColumnId, int] = {}
    for node in walk.nodes(relation):
        match node:
            case tree.Scan(table=table, columns=pairs):
                types = {column.id: column.type_oid for column in table.columns}
                found.update((c, types.get(attnum, 17 if attnum == 0 else 26)) for c, attnum in pairs)
            case tree.Project(outputs=outputs) | tree.ProjectSet(outputs=outputs):
                found.update((c, e.type) for c, e in outputs if e.type)
            case tree.Aggregate(keys=keys, calls=calls, grouping=grouping):
                found.update((c, e.type) for c, e in (*keys, *calls))
                found.update((c, 23) for c, _ in grouping)
            case tree.Window(calls=calls):
                found.update((c, call.type) for c, call in calls)
            case tree.SetOperation(columns=made, types=oids) if oids:
                found.update(zip(made, oids, strict=True))
            case tree.ColumnRef(column=column, type=oid) if oid:
                found.setdefault(column, oid)
            case tree.Values(columns=made, rows=rows) if rows:
                found.update((c, e.type) for c, e in zip(made, rows[0], strict=True))
    return tuple(found.get(column, 0) for column in columns)
