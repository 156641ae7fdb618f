"""Computes the rows of a long VALUES list (`tree.ListedRows`) without compiling an expression for each cell.

Each cell holds a value and the index of its *form*. A form is a conversion, such as a cast to the column's type, that
is compiled once and shared by all similar cells. If the form is *indirect*, the cell holds a parameter index instead of
the value.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.bind import tree
from shardforge.sql.execute.expressions import Function, compile_expression


def listed_rows(listed: tree.ListedRows) -> Callable[[Any, Any], list[Any]]:
    """Return a function that computes all rows, or the bare values if there is only one column.

    All rows are computed before the first is used, because PostgreSQL evaluates constants at planning time. For
    example, a value that is too long is reported before a duplicate key in an earlier row.
    """
    cells, width = compile_expression(listed.cells, {}), listed.width
    steps = [_step(form, indirect=indirect) for form, indirect in zip(each(listed.forms), listed.indirect, strict=True)]

    def rows(row: Any, ctx: Any) -> list[Any]:
        result: list[Any] = Pile()
        for forms, cell_values in cells(row, ctx).blocks:
            pairs = zip(map(steps.__getitem__, forms), cell_values, strict=True)
            values = [value if convert is None else convert((value,), ctx) for convert, value in pairs]
            result += values if width == 1 else zip(*[iter(values)] * width, strict=True)
            yield_point()
        return result

    return rows


def _step(form: tree.Expression, *, indirect: bool) -> Function | None:
    """Return a function that converts a cell, passed as a one-value row, or None if no conversion is needed."""
    while isinstance(form, tree.Relabel):
        form = form.arg
    if isinstance(form, tree.Placeholder):
        return (lambda cell, ctx: ctx.params[cell[0]]) if indirect else None
    function = compile_expression(form, {})
    return (lambda cell, ctx: function((ctx.params[cell[0]],), ctx)) if indirect else function
