"""Sort keys, and the functions whose result depends on a collation."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from shardforge.sql.bind import tree
from shardforge.sql.execute.expressions import common_forms
from shardforge.sql.execute.expressions.core import Function, Layout, compile_expression, compiles
from shardforge.sql.functions.arrays.order import array_sort_in
from shardforge.sql.functions.strings.like import like_by_keys
from shardforge.sql.types.collation.icu import case_function
from shardforge.sql.types.collation.orders import text_key
from shardforge.sql.types.collation.values import comparable, value_key


@compiles(tree.CollationKey)
def _collation_key(expression: tree.CollationKey, layout: Layout) -> Function:
    key = value_key(expression.order, expression.arg.type, expression.fields)
    return common_forms.strict1(key, compile_expression(expression.arg, layout))


@compiles(tree.CollatedCall)
def _collated_call(expression: tree.CollatedCall, layout: Layout) -> Function:
    function, args = _function(expression), [compile_expression(arg, layout) for arg in expression.args]

    def call(row: Any, ctx: Any) -> Any:
        values = [arg(row, ctx) for arg in args]
        return None if None in values else function(*values)

    return call


def _function(call: tree.CollatedCall) -> Callable[..., Any]:
    if call.name == "like":
        return partial(like_by_keys, key=text_key(call.order))
    if call.name == "array_sort":
        return array_sort_in(call.order, call.type)
    if call.name.endswith(("_larger", "_smaller")):
        return partial(max if call.name.endswith("_larger") else min, key=comparable(call.order, call.type))
    return case_function(call.name, call.order)
