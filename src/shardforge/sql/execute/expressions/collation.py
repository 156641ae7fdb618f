"""Compiles collation sort keys, and calls of functions whose result depends on a collation."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from shardforge.sql.bind import tree
from shardforge.sql.execute.expressions import common_forms
from shardforge.sql.execute.expressions.core import Function, Layout, compile_expression, compiles
from shardforge.sql.functions.arrays.compare import removing_by, replacing_by
from shardforge.sql.functions.arrays.order import array_sort_in
from shardforge.sql.functions.strings.like import like_by_keys
from shardforge.sql.types.collation.icu import case_function
from shardforge.sql.types.collation.orders import text_key
from shardforge.sql.types.collation.values import Key, Order, comparable, innermost, value_key
from shardforge.sql.types.values import Record


@compiles(tree.CollationKey)
def _collation_key(expression: tree.CollationKey, layout: Layout) -> Function:
    key = value_key(expression.fields or expression.order, expression.arg.type)
    return common_forms.strict1(key, compile_expression(expression.arg, layout))


@compiles(tree.CollatedCall)
def _collated_call(expression: tree.CollatedCall, layout: Layout) -> Function:
    function, args = _function(expression), [compile_expression(arg, layout) for arg in expression.args]

    def call(row: Any, ctx: Any) -> Any:
        values = [arg(row, ctx) for arg in args]
        return None if expression.strict and None in values else function(*values)

    return call


def _function(call: tree.CollatedCall) -> Callable[..., Any]:
    name, order = call.name, call.order
    if name == "collated_row":
        return Record.collated
    if name == "ascii_path":
        return partial(replace, is_ascii=True)
    if name == "array_sort":
        return array_sort_in(order, call.type)
    if name.endswith(("_larger", "_smaller")):
        return partial(max if name.endswith("_larger") else min, key=_key(order, call.type))
    if name in ("array_remove", "array_replace"):
        return (removing_by if name == "array_remove" else replacing_by)(_key(order, innermost(call.type)))
    if name == "nullif":
        return partial(_null_if, _key(order, call.type), _key(order, call.args[1].type))
    assert isinstance(order, str), "the other functions take texts"
    return partial(like_by_keys, key=text_key(order)) if name == "like" else case_function(name, order)


def _key(order: Order, type_oid: int) -> Key:
    key = comparable(order, type_oid)
    assert key is not None, "an order has keys"
    return key


def _null_if(left_key: Key, right_key: Key, left: Any, right: Any) -> Any:
    return None if left is None or (right is not None and left_key(left) == right_key(right)) else left
