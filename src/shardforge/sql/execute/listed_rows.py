"""The rows of a long VALUES, computed from its cells (`tree.ListedRows`)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.bind import tree
from shardforge.sql.execute.expressions import Function, compile_expression


def listed_rows(listed: tree.ListedRows) -> Callable[[Any, Any], list[Any]]:
    """A function that gives all rows; of a single column, its values.

    All are computed before the first is used, as PostgreSQL computes constants while it plans: a value that is too long
    is reported before the duplicate key of an earlier row.
    """
    cells, width = compile_expression(listed.cells, {}), listed.width
    steps = [_step(form, indirect=indirect) for form, indirect in zip(each(listed.forms), listed.indirect, strict=True)]

    def rows(row: Any, ctx: Any) -> list[Any]:
        made: list[Any] = Pile()
        for forms, given in cells(row, ctx).blocks:
            pairs = zip(map(steps.__getitem__, forms), given, strict=True)
            values = [value if step is None else step((value,), ctx) for step, value in pairs]
            made += values if width == 1 else zip(*[iter(values)] * width, strict=True)
            yield_point()
        return made

    return rows


def _step(form: tree.Expression, *, indirect: bool) -> Function | None:
    """The function from a cell, as a row of one value, to its result; None where that is the value itself."""
    while isinstance(form, tree.Relabel):
        form = form.arg
    if isinstance(form, tree.Placeholder):
        return (lambda cell, ctx: ctx.params[cell[0]]) if indirect else None
    function = compile_expression(form, {})
    return (lambda cell, ctx: function((ctx.params[cell[0]],), ctx)) if indirect else function
