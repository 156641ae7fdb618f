"""Keys by which texts are ordered as in a language."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from shardforge.sql.bind import tree
from shardforge.sql.execute.expressions.core import Function, Layout, compile_expression, compiles
from shardforge.sql.functions.strings.collators import collation_key
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_array
from shardforge.sql.types.values import Array


def key_function(locale: str, type_oid: int) -> Callable[[str], bytes]:
    """The function that makes collation keys for texts of a type."""
    key_of = collation_key(locale)
    return (lambda text: key_of(text.rstrip(" "))) if type_oid == oids.BPCHAR else key_of


@compiles(tree.CollationKey)
def _collation_key(expression: tree.CollationKey, layout: Layout) -> Function:
    text = compile_expression(expression.arg, layout)
    key_of = key_function(expression.locale, expression.arg.type)
    if is_array(expression.arg.type):
        return lambda row, ctx: _keys_of(text(row, ctx), key_of)

    def key(row: Any, ctx: Any) -> bytes | None:
        value = text(row, ctx)
        return None if value is None else key_of(value)

    return key


def _keys_of(array: Array | None, key_of: Callable[[str], bytes]) -> Array | None:
    return None if array is None else Array(None if text is None else key_of(text) for text in array.elements)
