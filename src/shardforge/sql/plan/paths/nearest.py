"""`ORDER BY place <-> point '(1,2)' LIMIT 5`: where an index keeps the points, not all of the table is read."""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from typing import Final

from shardforge.sql import pgdata
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.descriptors import Index, Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.functions.geometry.extents import EXTENTS
from shardforge.sql.plan import costs, nodes, steps
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.paths.indexed import numbered, stored
from shardforge.sql.plan.paths.indexes import readable
from shardforge.sql.plan.paths.nearest_vectors import is_vector_distance, with_nearest_vectors
from shardforge.sql.types import oids

_SMALL: Final = 1000
"""Rows of a table that is read as a whole."""


@cache
def _distances() -> frozenset[int]:
    """The functions of <-> between a point and a shape."""
    return frozenset(
        row.oprcode
        for row in pgdata.operators()
        if row.oprname == "<->"
        and oids.POINT in (row.oprleft, row.oprright)
        and {row.oprleft, row.oprright} <= {*EXTENTS}
    )


def with_nearest(node: Node, key: tree.SortKey, top: tuple[Expression | None, Expression | None]) -> Node:
    """`node`, below a sort of which only the first rows are wanted, with its table read around a point if it can be."""
    if key.descending or key.nulls_first:
        return node
    return _below(node, key.expression, top)


def _below(node: Node, key: Expression, top: tuple[Expression | None, Expression | None]) -> Node:
    if isinstance(node, nodes.Project):
        if not isinstance(key, tree.ColumnRef) or key.column not in node.columns:
            return node
        output = node.outputs[node.columns.index(key.column)]
        if is_vector_distance(output):
            outputs = tuple(zip(node.columns, node.outputs, strict=True))
            return steps.projected(with_nearest_vectors(node.input, output, top), outputs)
        return replace(node, input=_below(node.input, output, top))
    if isinstance(node, nodes.Append) and isinstance(key, tree.ColumnRef) and key.column in node.columns:
        at = node.columns.index(key.column)
        return replace(
            node, inputs=tuple(_below(one, replace(key, column=one.columns[at]), top) for one in node.inputs)
        )
    if not isinstance(node, nodes.TableScan) or not node.access.whole or node.cost < _SMALL * costs.ROW:
        return node
    if node.access.conditions or not node.access.index.primary:  # another index would not check these
        return node
    if not isinstance(key, tree.Call) or key.proc not in _distances():
        return node
    own = set(node.columns)
    for point, around in (key.args, key.args[::-1]):
        if point.type == oids.POINT and not walk.references(around) & own and not walk.is_volatile(around):
            index = _index_over(node, point)
            if index is not None:
                return nodes.NearestScan(
                    columns=node.columns, rows=node.rows, scan=node, index=index, distance=key, around=around, top=top
                )
    return node


def _index_over(scan: nodes.TableScan, point: Expression) -> Index | None:
    """An index whose first column is this point."""
    wanted = numbered(tuple(zip(scan.columns, scan.attnums, strict=True)), point)
    return next(
        (
            index
            for index in scan.table.indexes
            if index.columns and index.columns[0].type_oid == oids.POINT and _usable(scan.table, index, wanted)
        ),
        None,
    )


def _usable(table: Table, index: Index, wanted: Expression) -> bool:
    if not readable(index) or IndexSpace(table, index).kind == "colocated":
        return False
    first = index.columns[0]
    if first.expression is not None:
        return stored(table, first.expression) == wanted
    return isinstance(wanted, tree.ColumnRef) and wanted.column == first.column_id
