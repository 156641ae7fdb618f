"""Compiles casts, array and row constructors, field selection and subscripts."""

from __future__ import annotations

from operator import itemgetter
from typing import Any

from shardforge.errors import unsupported
from shardforge.scheduler.yielding import each
from shardforge.sql.bind import tree
from shardforge.sql.execute.expressions.core import (
    Function,
    Layout,
    compile_expression,
    compile_optional,
    compiles,
)
from shardforge.sql.functions.arrays.basic import build_nested, slice_array, subscript
from shardforge.sql.types import oids
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.registry import (
    coercion,
    input_function,
    output_function,
)
from shardforge.sql.types.values import Array, Record


@compiles(tree.IoCast)
def _io_cast(expression: tree.IoCast, layout: Layout) -> Function:
    arg = compile_expression(expression.arg, layout)
    source, target = expression.arg.type, expression.type
    from_text, to_text = source in (oids.TEXT, oids.VARCHAR), target in (oids.TEXT, oids.VARCHAR)

    def cast(row: Any, ctx: Any) -> Any:
        value = arg(row, ctx)
        if value is None:
            return None
        settings = ctx.eval.settings
        text = value if from_text else output_function(source, settings)(value)
        return text if to_text else input_function(target, settings)(text)

    return cast


@compiles(tree.ArrayCast)
def _array_cast(expression: tree.ArrayCast, layout: Layout) -> Function:
    arg = compile_expression(expression.arg, layout)
    element = compile_expression(expression.element, {})

    def cast(row: Any, ctx: Any) -> Any:
        value = arg(row, ctx)
        if value is None:
            return None
        items = (element((item,), ctx) for item in each(value.elements))
        return Array(items, value.dims, value.lower)

    return cast


@compiles(tree.LengthCoercion)
def _length_coercion(expression: tree.LengthCoercion, layout: Layout) -> Function:
    arg = compile_expression(expression.arg, layout)
    apply = coercion(expression.type, expression.typmod, expression.explicit)
    if apply is None:
        return arg

    def coerce(row: Any, ctx: Any) -> Any:
        value = arg(row, ctx)
        return None if value is None else apply(value)

    return coerce


@compiles(tree.ArrayExpr)
def _array(expression: tree.ArrayExpr, layout: Layout) -> Function:
    elements = [compile_expression(element, layout) for element in expression.elements]
    if not expression.nested:
        return lambda row, ctx: Array([element(row, ctx) for element in elements])
    return lambda row, ctx: build_nested([element(row, ctx) for element in elements])


@compiles(tree.RowExpr)
def _row(expression: tree.RowExpr, layout: Layout) -> Function:
    args = [compile_expression(arg, layout) for arg in expression.args]
    types = tuple(arg.type for arg in expression.args)
    names = expression.names
    offsets = [
        layout[arg.column] for arg in expression.args if isinstance(arg, tree.ColumnRef) and arg.column in layout
    ]
    if len(offsets) == len(args) > 1:  # usually a whole-row reference
        pick = itemgetter(*offsets)
        return lambda row, ctx: Record(pick(row), types, names)
    return lambda row, ctx: Record([arg(row, ctx) for arg in args], types, names)


@compiles(tree.FieldSelect)
def _field(expression: tree.FieldSelect, layout: Layout) -> Function:
    arg = compile_expression(expression.arg, layout)
    offset = expression.offset

    def field(row: Any, ctx: Any) -> Any:
        value = arg(row, ctx)
        return None if value is None else value[offset]

    return field


# ---------------------------------------------------------------- subscripts


@compiles(tree.Subscript)
def _subscript(expression: tree.Subscript, layout: Layout) -> Function:
    arg = compile_expression(expression.arg, layout)
    pairs = [
        (compile_optional(lower, layout), compile_optional(upper, layout)) for lower, upper in expression.subscripts
    ]
    if expression.arg.type == oids.JSONB:
        return _jsonb_subscript(arg, [upper for _, upper in pairs if upper is not None])
    if expression.is_slice:
        return _slice(arg, pairs)
    indexes = [upper for _, upper in pairs if upper is not None]
    return lambda row, ctx: subscript(arg(row, ctx), [index(row, ctx) for index in indexes])


def _slice(arg: Function, pairs: list[tuple[Function | None, Function | None]]) -> Function:
    """Compile array[a:b]. A missing bound defaults to the array's own. Among slices, a plain index i means 1:i."""

    def cut(row: Any, ctx: Any) -> Any:
        value = arg(row, ctx)
        bounds = []
        for lower, upper in pairs:
            low = None if lower is None else lower(row, ctx)
            high = None if upper is None else upper(row, ctx)
            if (lower is not None and low is None) or (upper is not None and high is None):
                return None
            bounds.append((low, high))
        return slice_array(value, bounds)

    return cut


def _jsonb_subscript(arg: Function, keys: list[Function]) -> Function:
    def fetch(row: Any, ctx: Any) -> Any:
        value = arg(row, ctx)
        path = [key(row, ctx) for key in keys]
        if value is None or None in path:
            return None
        return _fetch(value.value, path)

    return fetch


def _fetch(node: Any, path: list[Any]) -> Jsonb | None:
    for key in path:
        if isinstance(node, dict):
            if str(key) not in node:
                return None
            node = node[str(key)]
        elif isinstance(node, list):
            try:
                index = int(key)
            except ValueError:
                return None
            if not -len(node) <= index < len(node):
                return None
            node = node[index]
        else:
            return None
    return Jsonb(node)


@compiles(tree.Subquery)
def _subquery(expression: tree.Subquery, layout: Layout) -> Function:
    raise unsupported("a subquery in this context")
