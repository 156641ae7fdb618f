"""Finds the source expressions of a relation's columns, from which collations and domains are derived. PURE."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.types import oids
from shardforge.sql.types.collation.values import key_type


def computed_columns(node: Any) -> Iterator[tuple[ColumnId, Iterable[Any]]]:
    """Yield each column that a relation computes, with its source expressions or columns."""
    match node:
        case tree.Project(outputs=pairs) | tree.ProjectSet(outputs=pairs) | tree.CteScan(columns=pairs):
            yield from ((column, (one,)) for column, one in pairs)
        case tree.Window(calls=calls):
            yield from ((column, (call,)) for column, call in calls)
        case tree.Aggregate(keys=keys, calls=calls):
            yield from ((column, (source,)) for column, source in (*keys, *calls))
        case tree.Values(columns=columns, rows=rows):
            yield from zip(columns, zip(*rows, strict=True), strict=False)
        case tree.FunctionScan(functions=functions, columns=groups):
            for function, group in zip(functions, groups, strict=True):
                call = (
                    function.arg
                    if isinstance(function, tree.FieldChecks) and function.type == oids.RECORD
                    else function
                )
                if key_type(call.type) != oids.RECORD:
                    yield from ((column, (call,)) for column in group)
                elif not (isinstance(call, tree.Call) and call.columns):  # else a column definition list declares them
                    yield from ((one, (tree.FieldSelect(call, at, oids.INTERNAL),)) for at, one in enumerate(group))
        case tree.Insert() | tree.Update() | tree.Delete():
            returned = zip(node.returning or (), node.returning_expressions, strict=False)
            yield from ((output.column, (value,)) for output, value in returned)
        case tree.SetOperation(columns=columns, left_columns=left, right_columns=right):
            yield from zip(columns, zip(left, right, strict=True), strict=True)
