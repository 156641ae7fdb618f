"""Unnests nested set-returning functions by moving the inner calls into a separate node below the outer ones.

    f(g(x)), h(y)   ->   f(a), b   over   a = g(x), b = h(y)

As in PostgreSQL, functions of the same depth run in lockstep, so `h` belongs to the inner node.
"""

from __future__ import annotations

from typing import Any

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.plan.logical import ColumnIds, Relation, columns_of


def one_set_deep(project: tree.ProjectSet, ids: ColumnIds) -> tuple[Relation, tuple[tuple[ColumnId, Expression], ...]]:
    """Return (input, outputs) such that no set-returning function has another among its arguments."""
    source: Relation = project.input
    outputs = project.outputs
    while any(_is_set(node) and _has_set(node.args) for node in walk.nodes(tuple(value for _, value in outputs))):
        inner: list[tuple[ColumnId, Expression]] = []

        def lowered(node: Any, inner: list[tuple[ColumnId, Expression]] = inner) -> Any:
            if not _is_set(node) or _has_set(node.args):
                return None
            column = ids.take()
            inner.append((column, node))
            return tree.ColumnRef(column, node.type, node.typmod)

        outputs = tuple((column, walk.rewrite(value, lowered)) for column, value in outputs)
        passed = tuple((column, tree.ColumnRef(column, 0)) for column in columns_of(source))
        source = tree.ProjectSet(source, (*passed, *inner))
    return source, outputs


def _is_set(node: Any) -> bool:
    return isinstance(node, tree.Call) and node.retset


def _has_set(value: Any) -> bool:
    return any(_is_set(node) for node in walk.nodes(value))
