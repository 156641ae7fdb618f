"""Collation sort keys for values that contain text.

A key is a value of another type whose default order is the desired one. The key of a text or a JSON document is a
bytea. The key of an array or a row is an array or row of the keys of its parts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from types import SimpleNamespace
from typing import Any, Final

from shardforge.encoding.keys import key_encoder
from shardforge.encoding.letters import lower, lower_keeping_dotted_i
from shardforge.encoding.storedtypes import DOTTED_CITEXT, element_of, is_composite
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.types import oids
from shardforge.sql.types.array import elementwise
from shardforge.sql.types.collation.orders import text_key
from shardforge.sql.types.record import field_types
from shardforge.sql.types.registry import sort_key
from shardforge.sql.types.values import Record

type Key = Callable[[Any], Any]
type Order = str | tuple[Order, ...]
"""An order name (`orders`), or one per field of a row. A single name for a row applies to all of its texts."""

BYTEA_ARRAY: Final = 1001
TEXTS: Final = frozenset({oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.NAME, oids.CITEXT, DOTTED_CITEXT})
_document_key: Final = key_encoder([(oids.JSONB, False, False)])


def innermost(type_oid: int) -> int:
    """Return the element type of an array type, or any other type unchanged."""
    return oids.RECORD if type_oid == oids.RECORD_ARRAY else element_of(type_oid) or type_oid


def key_type(type_oid: int) -> int:
    """Return the type of a type's keys, or 0 if collation does not affect its order."""
    inner = innermost(type_oid)
    if inner in TEXTS or inner == oids.JSONB:
        return oids.BYTEA if inner == type_oid else BYTEA_ARRAY
    if inner == oids.RECORD or is_composite(inner):
        return oids.RECORD if inner == type_oid else oids.RECORD_ARRAY
    return 0


def names_in(order: Order) -> Iterator[str]:
    """Yield the names of all orders that need keys, including those nested in rows."""
    if not isinstance(order, str):
        for field in order:
            yield from names_in(field)
    elif order:
        yield order


def value_key(order: Order, type_oid: int) -> Key:
    """Return a function from non-NULL values to their keys."""
    if innermost(type_oid) != type_oid:
        return elementwise(value_key(order, innermost(type_oid)))
    if key_type(type_oid) == oids.RECORD:
        return _row_key(order)
    assert isinstance(order, str), "only rows have fields"
    key = text_key(order)
    if type_oid == oids.BPCHAR:
        return lambda text: key(text.rstrip(" "))
    if type_oid == oids.CITEXT:
        return lambda text: key(lower(text))
    if type_oid == DOTTED_CITEXT:
        return lambda text: key(lower_keeping_dotted_i(text))
    if type_oid == oids.JSONB:
        return lambda document: _document_key([SimpleNamespace(value=_with_keys(document.value, key))])
    return key


def comparable(order: Order, type_oid: int) -> Key | None:
    """Return a Python sort key function for values in this order, or None if they compare correctly as is."""
    if not order:
        return sort_key(type_oid)
    key, plain = value_key(order, type_oid), sort_key(key_type(type_oid))
    return key if plain is None else lambda value: plain(key(value))


def keys_in(orders: Sequence[Order], types: Sequence[int]) -> Callable[[Sequence[Any]], list[Any]]:
    """Return a function that replaces values by their keys in a row prefix, for the columns that have an order."""
    keys = [(position, value_key(order, types[position])) for position, order in enumerate(orders) if order]

    def keyed(values: Sequence[Any]) -> list[Any]:
        found = list(values)
        for position, key in keys:
            if position < len(found) and found[position] is not None:
                found[position] = key(found[position])
        return found

    return keyed


def _row_key(order: Order) -> Key:
    @lru_cache(maxsize=16)
    def of_shape(types: tuple[int, ...]) -> Key:
        given: list[Order] = ["" if oid == oids.NAME or not isinstance(order, str) else order for oid in types]
        if not isinstance(order, str) and len(order) == len(types):
            given = list(order)
        orders = [one if _fits(one, oid) else "" for one, oid in zip(given, types, strict=True)]
        keyed = keys_in(orders, types)
        key_types = tuple(key_type(oid) if one else oid for one, oid in zip(orders, types, strict=True))
        return lambda row: Record(keyed(row), key_types)

    return lambda row: of_shape(tuple(field_types(row)))(row)


def _fits(order: Order, type_oid: int) -> bool:
    """Whether an order applies to a field's type. Rows from one expression may differ in their field types."""
    kind = key_type(type_oid)
    return bool(kind) if isinstance(order, str) else kind in (oids.RECORD, oids.RECORD_ARRAY)


def _with_keys(tree: Any, key: Key) -> Any:
    """Replace each string in a document by its key, with one character per key byte."""
    yield_point()
    if isinstance(tree, str):
        return key(tree).decode("latin-1")
    if isinstance(tree, dict):
        return {_with_keys(name, key): _with_keys(value, key) for name, value in tree.items()}
    return [_with_keys(item, key) for item in tree] if isinstance(tree, Sequence) else tree
