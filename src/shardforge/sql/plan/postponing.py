"""Evaluates volatile select list outputs after ORDER BY, row by row in sorted order, as PostgreSQL does.

Locks and sequence values are therefore acquired in the requested order, and not for rows that a LIMIT discards. An
output that can observe their effects on the session is postponed with them.

Source: PostgreSQL 15, make_sort_input_target (src/backend/optimizer/plan/planner.c).
"""

from __future__ import annotations

from dataclasses import replace

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.effects import observable, sees
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.plan.logical import columns_of, is_repeatable


def postponed(sort: tree.Sort) -> tuple[tree.Sort, tuple[tuple[ColumnId, Expression], ...]] | None:
    """Return the sort without the postponed outputs, and the select list above it. None if nothing is postponed."""
    project = sort.input
    if not isinstance(project, tree.Project):
        return None
    keys = walk.references(sort.keys)
    late = {column: value for column, value in project.outputs if column not in keys and not is_repeatable(value)}
    if not late:
        return None
    changes = observable(tuple(late.values()))
    late |= {column: value for column, value in project.outputs if column not in keys and sees(value, changes)}
    early = {column: value for column, value in project.outputs if column not in late}
    inputs = set(columns_of(project.input))
    for node in walk.nodes(tuple(late.values())):
        if isinstance(node, tree.ColumnRef) and node.column in inputs:
            early.setdefault(node.column, node)
    below = replace(sort, input=replace(project, outputs=tuple(early.items())))
    outputs = tuple((c, late.get(c) or tree.ColumnRef(c, value.type)) for c, value in project.outputs)
    return below, outputs
