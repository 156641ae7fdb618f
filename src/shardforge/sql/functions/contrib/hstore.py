"""Functions and operators of extension hstore. A value is a sequence of (key, value) pairs.

Source: PostgreSQL 15, contrib/hstore/hstore_op.c.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Iterable
from decimal import Decimal
from itertools import chain
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import frozen, repeated
from shardforge.scheduler.yielding import each
from shardforge.sql.functions.comparison import by_sort_key, ordered
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types.contrib.hstore import Hstore, hstore_of
from shardforge.sql.types.json.codecs import quote
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.long_trees import LongList, list_of, object_of
from shardforge.sql.types.record import composite_fields
from shardforge.sql.types.registry import apply_typmod, input_function, is_row_type, output_function
from shardforge.sql.types.tokens import TokenPattern
from shardforge.sql.types.values import Array, Record

_NUMBER: Final = TokenPattern(r"-?(?:0|[1-9]\d*+)(?:\.\d++)?(?:[eE][-+]?\d++)?\Z", re.ASCII)


# ---------------------------------------------------------------- constructors


@implements("hstore_from_text")
def from_text(key: str | None, value: str | None) -> Hstore | None:
    """An hstore of one pair; NULL for a NULL key."""
    return None if key is None else ((key, value),)


def _named(pairs: Iterable[tuple[str | None, str | None]]) -> Hstore:
    return hstore_of((_not_null(key), value) for key, value in pairs)


def _not_null(key: str | None) -> str:
    if key is None:
        raise QueryError("null value not allowed for hstore key", "22004")
    return key


@implements("hstore_from_arrays")
def from_arrays(keys: Array | None, values: Array | None) -> Hstore | None:
    """Build an hstore from an array of keys and an array of values. Raises: 2202E, 22004."""
    if keys is None:
        return None
    items = repeated(None, len(keys.elements)) if values is None else values.elements
    if len(keys.dims) > 1 or (values is not None and len(values.dims) > 1):
        raise QueryError("wrong number of array subscripts", "2202E")
    if len(items) != len(keys.elements):
        raise QueryError("arrays must have same bounds", "2202E")
    return _named(zip(keys.elements, items, strict=True))


@implements("hstore_from_array")
def from_array(items: Array) -> Hstore:
    """An hstore from alternating keys and values, or from rows of two. Raises: 2202E, 22004."""
    if len(items.dims) > 2 or (len(items.dims) == 2 and items.dims[1] != 2):
        shape = "wrong number of array subscripts" if len(items.dims) > 2 else "array must have two columns"
        raise QueryError(shape, "2202E")
    if len(items.elements) % 2:
        raise QueryError("array must have even number of elements", "2202E")
    flat = iter(items.elements)
    return _named(zip(flat, flat, strict=True))


@implements("hstore_from_record", context=True)
def from_record(context: EvalContext, row: Record | None) -> Hstore | None:
    """Build an hstore from a row's field names and text values."""
    if row is None:
        return None
    names = row.names or tuple(f"f{number}" for number in range(1, len(row) + 1))
    return hstore_of(
        (name, None if value is None else output_function(oid, context.settings)(value))
        for name, oid, value in zip(names, row.types, row, strict=True)
    )


@implements("hstore_populate_record", context=True, typed=True)
def populate_record(arg_types: tuple[int, ...], result_type: int) -> Callable[..., Record | None]:
    """Set each field of a row that matches an hstore key to that key's value. Raises: 42804."""
    del result_type
    oid = arg_types[0]
    if oid != oids.RECORD and not is_row_type(oid):
        raise QueryError("first argument must be a rowtype", "42804")

    def populated(context: EvalContext, row: Record | None, pairs: Hstore | None) -> Record | None:
        if pairs is None:
            return row
        if oid != oids.RECORD:
            fields = composite_fields(context.settings, oid)
        elif row is not None:
            fields = tuple((name, kind, -1) for name, kind in zip(row.names, row.types, strict=True))
        else:
            raise QueryError("record type has not been registered", "42809")
        texts = _by_name(pairs)
        values = [None] * len(fields) if row is None else list(row)
        for position, (name, kind, typmod) in enumerate(fields):
            if name in texts:
                text = texts[name]
                value = None if text is None else input_function(kind, context.settings)(text)
                values[position] = apply_typmod(kind, typmod, value, explicit=False)
        return Record(values, tuple(kind for _, kind, _ in fields), tuple(name for name, _, _ in fields))

    return populated


# ---------------------------------------------------------------- lookups


def _by_name(value: Hstore) -> dict[str, str | None]:
    return dict(value) if isinstance(value, tuple) else object_of(LongList(value))


@implements("hstore_fetchval")
def fetch(value: Hstore, key: str) -> str | None:
    """Return the value of a key."""
    return _by_name(value).get(key)


@implements("hstore_slice_to_array")
def slice_array(value: Hstore, keys: Array) -> Array:
    """Return the values of the given keys."""
    known = _by_name(value)
    return Array(map(known.get, each(keys.elements)), keys.dims, keys.lower)


@implements("hstore_slice_to_hstore")
def slice_pairs(value: Hstore, keys: Array) -> Hstore:
    """Return the pairs with the given keys."""
    wanted = keys.members(None)
    return frozen(pair for pair in each(value) if pair[0] in wanted)


implements("hstore_exists")(lambda value, key: key in _by_name(value))
implements("hstore_defined")(lambda value, key: fetch(value, key) is not None)
implements("hstore_exists_any")(lambda value, keys: bool(slice_pairs(value, keys)))
implements("hstore_exists_all")(
    lambda value, keys: len(slice_pairs(value, keys)) == len(keys.members(None)) - (None in keys.members(None))
)


@implements("hstore_contains")
def contains(value: Hstore, other: Hstore) -> bool:
    """Whether `value` has every pair of `other`."""
    return not without_pairs(other, value)


implements("hstore_contained")(lambda value, other: contains(other, value))

# ---------------------------------------------------------------- modification

implements("hstore_concat")(lambda value, other: hstore_of(chain(other, value)))
implements("hstore_delete")(lambda value, key: frozen(pair for pair in each(value) if pair[0] != key))


@implements("hstore_delete_array")
def without_names(value: Hstore, keys: Array) -> Hstore:
    """The hstore without the given keys."""
    unwanted = keys.members(None)
    return frozen(pair for pair in each(value) if pair[0] not in unwanted)


@implements("hstore_delete_hstore")
def without_pairs(value: Hstore, other: Hstore) -> Hstore:
    """The hstore without the pairs of `other`."""
    unwanted = _by_name(other)
    return frozen(pair for pair in each(value) if unwanted.get(pair[0], False) != pair[1])


# ---------------------------------------------------------------- conversion

implements("hstore_akeys")(lambda value: Array(map(operator.itemgetter(0), value)))
implements("hstore_avals")(lambda value: Array(map(operator.itemgetter(1), value)))
implements("hstore_skeys")(lambda value: map(operator.itemgetter(0), value))
implements("hstore_svals")(lambda value: map(operator.itemgetter(1), value))
implements("hstore_to_array")(lambda value: Array(chain.from_iterable(value)))


@implements("hstore_to_matrix")
def to_matrix(value: Hstore) -> Array:
    """Return a two-dimensional array of key/value rows."""
    return Array((text for pair in each(value) for text in pair), (len(value), 2), (1, 1)) if value else Array(())


implements("hstore_each")(iter)


def _loose(item: str | None) -> Any:
    if item in ("t", "f"):
        return item == "t"
    return Decimal(item) if item is not None and _NUMBER.match(item) else item


def _json_text(item: str | None) -> str:
    return "null" if item is None else quote(item)


def _loose_text(item: str | None) -> str:
    if item in ("t", "f"):
        return "true" if item == "t" else "false"
    return item if item is not None and _NUMBER.match(item) else _json_text(item)


def _json(value: Hstore, text_of: Callable[[str | None], str]) -> str:
    return sliced.enclosed("{", frozen(f"{quote(key)}: {text_of(item)}" for key, item in each(value)), ", ", "}")


@implements("hstore_to_json")
def as_json(value: Hstore) -> str:
    """Return the hstore as a json object with string values."""
    return _json(value, _json_text)


@implements("hstore_to_jsonb")
def as_jsonb(value: Hstore) -> Jsonb:
    """The hstore as a jsonb object."""
    return Jsonb(object_of(list_of(value)))


implements("hstore_to_json_loose")(lambda value: _json(value, _loose_text))
implements("hstore_to_jsonb_loose")(
    lambda value: Jsonb(object_of(list_of((key, _loose(item)) for key, item in each(value))))
)

# ---------------------------------------------------------------- comparison

implements("hstore_eq")(operator.eq)
implements("hstore_ne")(operator.ne)


for _name, _compare in ordered():
    if _name not in ("eq", "ne"):
        implements(f"hstore_{_name}", typed=True)(by_sort_key(_compare))
