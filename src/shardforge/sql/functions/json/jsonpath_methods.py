"""The methods of jsonpath that convert an item to a number, a boolean or a string.

Source: PostgreSQL 17, table 9.52.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from decimal import ROUND_HALF_UP, Decimal
from typing import Any, Final

from shardforge.encoding.letters import BLANKS
from shardforge.errors import QueryError, abridged
from shardforge.sql.functions.json.jsonpath_datetime import DateTimeItem
from shardforge.sql.types import oids
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.json.tree_text import format_tree
from shardforge.sql.types.json.trees import JsonTree
from shardforge.sql.types.registry import apply_typmod, format_type, input_function, typmod_in

NON_NUMERIC: Final = "22036"


def _wrong_item(method: str, kinds: str) -> QueryError:
    return QueryError(f"jsonpath item method .{method}() can only be applied to a {kinds} value", NON_NUMERIC)


def _invalid(method: str, text: str, oid: int) -> QueryError:
    argument = f'argument "{abridged(text)}" of jsonpath item method .{method}()'
    return QueryError(f"{argument} is invalid for type {format_type(oid)}", NON_NUMERIC)


def _text(method: str, item: JsonTree, kinds: str = "string or numeric") -> str:
    if isinstance(item, Decimal):
        return format_tree(item)
    if not isinstance(item, str) or isinstance(item, DateTimeItem):
        raise _wrong_item(method, kinds)
    return item


def _read(text: str, oid: int, typmod: int = -1) -> Any:
    """Parse text as a value of a type. Returns None if it is invalid for that type."""
    try:
        return apply_typmod(oid, typmod, input_function(oid, STORED_TEXT)(text), False)
    except QueryError as error:
        if not error.sqlstate.startswith("22"):
            raise
        return None


def _integer(method: str, item: JsonTree, _args: Sequence[Decimal]) -> Decimal:
    text, oid = _text(method, item), oids.INT8 if method == "bigint" else oids.INT4
    value = _read(format_tree(item.to_integral_value(ROUND_HALF_UP)) if isinstance(item, Decimal) else text, oid)
    if value is None:
        raise _invalid(method, text, oid)
    return Decimal(value)


def _number(method: str, item: JsonTree, args: Sequence[Decimal]) -> Decimal:
    text = _text(method, item)
    value: Decimal | None = _read(text, oids.NUMERIC)
    if value is not None and not value.is_finite():
        raise QueryError(f"NaN or Infinity is not allowed for jsonpath item method .{method}()", NON_NUMERIC)
    if value is not None and args:
        for word, number in zip(("precision", "scale"), args, strict=False):
            if not -(2**31) <= number < 2**31:
                message = f"{word} of jsonpath item method .{method}() is out of range for type integer"
                raise QueryError(message, NON_NUMERIC)
        text = format_tree(value)
        value = _read(text, oids.NUMERIC, typmod_in(oids.NUMERIC, list(map(int, args))))
    if value is None:
        raise _invalid(method, text, oids.NUMERIC)
    return value


def _boolean(method: str, item: JsonTree, _args: Sequence[Decimal]) -> bool:
    if isinstance(item, bool):
        return item
    text = _text(method, item, "boolean, string, or numeric")
    value = _read(text, oids.INT4 if isinstance(item, Decimal) else oids.BOOL)
    if value is None or text != text.strip(BLANKS):
        raise _invalid(method, text, oids.BOOL)
    return bool(value)


def _string(method: str, item: JsonTree, _args: Sequence[Decimal]) -> str:
    if isinstance(item, str):
        return str(item)
    if not isinstance(item, bool | Decimal):
        raise _wrong_item(method, "boolean, string, numeric, or datetime")
    return format_tree(item)


CONVERSIONS: Final[dict[str, Callable[[str, JsonTree, Sequence[Decimal]], JsonTree]]] = {
    "bigint": _integer,
    "integer": _integer,
    "decimal": _number,
    "number": _number,
    "boolean": _boolean,
    "string": _string,
}
"""The implementation of each method. It is called with the method's name, the item and the method's arguments."""
