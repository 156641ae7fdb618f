"""Compiles assignments to array elements, array slices and parts of jsonb, as in `UPDATE t SET a[1] = ...`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from shardforge.errors import QueryError
from shardforge.sql.bind import tree
from shardforge.sql.execute.expressions.core import (
    Function,
    Layout,
    compile_expression,
    compile_optional,
    compiles,
)
from shardforge.sql.functions.arrays.basic import assign_element, assign_slice
from shardforge.sql.functions.json.binary_change import assign_subscript
from shardforge.sql.types.oids import INT4, JSONB
from shardforge.sql.types.registry import type_by_oid


@compiles(tree.SubscriptAssignment)
def _assignment(expression: tree.SubscriptAssignment, layout: Layout) -> Function:
    arg = compile_expression(expression.arg, layout)
    value = compile_expression(expression.value, layout)
    pairs = [
        (compile_optional(lower, layout), compile_optional(upper, layout)) for lower, upper in expression.subscripts
    ]
    is_slice = expression.is_slice
    if expression.type == JSONB:
        keys = [upper for _, upper in pairs if upper is not None]
        first = expression.subscripts[0][1]
        in_array = first is not None and first.type == INT4

        def assign_json(row: Any, ctx: Any) -> Any:
            path = [None if (found := key(row, ctx)) is None else str(found) for key in keys]
            return assign_subscript(arg(row, ctx), path, value(row, ctx), in_array=in_array)

        return assign_json

    is_fixed = type_by_oid(expression.type).category == "G"

    def assign(row: Any, ctx: Any) -> Any:
        before = arg(row, ctx)
        bounds = []
        for pair in pairs:
            found = [None if bound is None else bound(row, ctx) for bound in pair]
            if any(b is not None and f is None for b, f in zip(pair, found, strict=True)):
                raise QueryError("array subscript in assignment must not be null", "22004")
            bounds.append((found[0], found[1]))
        new = value(row, ctx)
        if is_fixed:
            return before if before is None or new is None else set_part(before, [upper for _, upper in bounds], new)
        if is_slice:
            return before if new is None else assign_slice(before, bounds, new)
        return assign_element(before, [upper for _, upper in bounds], new)

    return assign


def set_part(value: tuple[Any, ...], at: Sequence[int | None], part: Any) -> tuple[Any, ...]:
    """Return a geometric value with one coordinate or corner replaced."""
    if len(at) != 1 or at[0] is None:
        raise QueryError("wrong number of array subscripts", "2202E")
    index = at[0]
    if not 0 <= index < len(value):
        raise QueryError("array subscript out of range", "2202E")
    return (*value[:index], part, *value[index + 1 :])
