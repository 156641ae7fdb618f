"""Supports foreign keys between columns of different types: which pairs are allowed, and how values convert.

As in PostgreSQL, values are compared using the type and collation of the referenced column.
A user-defined implicit cast to that type allows further pairs, if it converts through text in a way that no setting
changes. The key keeps that conversion if the cast is dropped.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATAddForeignKeyConstraint).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any, Final

from shardforge.encoding.letters import lower_keeping_dotted_i
from shardforge.encoding.storedtypes import DOTTED_CITEXT
from shardforge.errors import QueryError, unsupported
from shardforge.sql.bind.expressions.coercion import category
from shardforge.sql.catalog.collations import is_nondeterministic, order_of
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import column_of, encoded_type, has_older_entries
from shardforge.sql.catalog.routine_parts import Cast
from shardforge.sql.catalog.sharing.libraries import older_orders, stored_indexes
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.types import oids
from shardforge.sql.types.base import StoredTextSettings
from shardforge.sql.types.collation.orders import recorded, unrecorded
from shardforge.sql.types.collation.values import value_key
from shardforge.sql.types.registry import coercion, format_type, input_function, output_function, sort_key
from shardforge.versions import ClusterVersion, too_early

Values = tuple[Any, ...]
Convert = Callable[[Any], Any]

_INTEGERS: Final = frozenset({oids.INT2, oids.INT4, oids.INT8})
_FLOATS: Final = frozenset({oids.FLOAT4, oids.FLOAT8})
_TEXTS: Final = frozenset({oids.TEXT, oids.VARCHAR})
_STRINGS: Final = _TEXTS | {oids.BPCHAR}
_PLAIN_TEXT: Final = _INTEGERS | {oids.NUMERIC, oids.UUID}
"""Types whose text form depends on neither a setting nor the catalog."""
_FAMILIES: Final = (
    _INTEGERS | _FLOATS | {oids.NUMERIC},
    frozenset({oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ}),
)


def check_comparable(source: Table, key: ForeignKey, target: Table, catalog: CatalogSnapshot, version: int) -> None:
    """Raise 42804 if PostgreSQL cannot compare a foreign key's columns, or 0A000 if only ShardForge cannot.

    Raises 55000 if nodes of the cluster's `version` cannot.
    """
    for attnum, other in zip(key.columns, key.target_columns, strict=True):
        column, referenced = column_of(source, attnum), column_of(target, other)
        cast = _implicit_cast(catalog, column.type_oid, referenced.type_oid)
        is_by_text = cast is not None and cast.method == "i" and _converts_by_text(column.type_oid, referenced.type_oid)
        if not is_by_text or column.type_oid == oids.NUMERIC:  # checks treat 1.0 and 1.00 as one referencing value
            _check_pair(key.name, column, referenced, has_cast=cast is not None)
        elif version < ClusterVersion.V0_7:
            raise too_early("a foreign key that needs a user-defined cast", ClusterVersion.V0_7)


def _implicit_cast(catalog: CatalogSnapshot, source: int, target: int) -> Cast | None:
    """The user-defined cast to the input type of a referenced column's equality. A polymorphic one takes no cast."""
    found = catalog.routines.casts.get((source, oids.TEXT if target == oids.VARCHAR else target))
    is_polymorphic = category(target) in "ACER"
    return None if found is None or found[1].context != "i" or is_polymorphic else found[1]


def _converts_by_text(source: int, target: int) -> bool:
    return (source in _TEXTS and target in _PLAIN_TEXT) or (source in _PLAIN_TEXT and target in _TEXTS)


def _by_text(source: int, target: int) -> Convert:
    settings: Any = StoredTextSettings()
    return input_function(target, settings) if source in _TEXTS else output_function(source, settings)


def _check_pair(name: str, column: Column, target: Column, *, has_cast: bool) -> None:
    own, target_type = column.type_oid, target.type_oid
    pair = {own, target_type}
    if len(pair) == 1 or pair <= _INTEGERS or pair <= _STRINGS or (own in _INTEGERS and target_type == oids.NUMERIC):
        return
    shown = [format_type(oid, None) for oid in (own, target_type)]
    narrowing = (own == oids.NUMERIC and target_type in _INTEGERS) or (own in _FLOATS and target_type not in _FLOATS)
    if has_cast or (any(pair <= family for family in _FAMILIES) and not narrowing):
        raise unsupported(f'foreign key constraint "{name}" between columns of types {shown[0]} and {shown[1]}')
    raise QueryError(
        f'foreign key constraint "{name}" cannot be implemented',
        "42804",
        detail=f'Key columns "{column.name}" and "{target.name}" are of incompatible types: {shown[0]} and {shown[1]}.',
    )


def _unpadded(value: str) -> str:
    return value.rstrip(" ")


def _to_target(source_type: int, target_type: int) -> Convert | None:
    if source_type == oids.BPCHAR and target_type in _TEXTS:
        return _unpadded
    if source_type in _INTEGERS and target_type == oids.NUMERIC:
        return Decimal
    return _by_text(source_type, target_type) if _converts_by_text(source_type, target_type) else None


def _assigned(target_type: int, column: Column) -> Convert | None:
    """Return the conversion that stores a value of the referenced column in the referencing column."""
    length = coercion(column.type_oid, column.typmod, explicit=False) if column.typmod >= 0 else None
    if target_type == oids.BPCHAR and column.type_oid in _TEXTS:
        return _unpadded if length is None else lambda value: length(_unpadded(value))
    if _converts_by_text(target_type, column.type_oid):
        convert = _by_text(target_type, column.type_oid)
        return convert if length is None else lambda value: length(convert(value))
    if target_type == oids.NUMERIC and column.type_oid in _INTEGERS:
        return lambda value: int(value.to_integral_value())
    return length if target_type != column.type_oid or column.typmod >= 0 else None


def _nondeterministic_order(target: Table, column: Column) -> str:
    """Return the order under which a referenced column's nondeterministic collation defines equality.

    Returns "" for a deterministic collation, where the type's own equality applies.
    """
    if not is_nondeterministic(column.collation):
        return ""
    order = order_of(column.collation)
    older = (one for attnum, one in older_orders(target) if attnum == column.id and unrecorded(one) == order)
    return next(older, "") or recorded(order)


def _older_citexts(target: Table, key: ForeignKey) -> set[int]:
    """Return the referenced citext columns whose unique index has the older format, in which U+0130 and i differ."""
    return {
        part.column_id
        for index in stored_indexes(target)
        if index.unique
        and index.name
        and index.state == "public"
        and {one.column_id for one in index.columns} == {*key.target_columns}
        for part in index.columns
        if encoded_type(target, part) == DOTTED_CITEXT
    }


def _identity(column: Column, order: str, *, is_older: bool) -> Convert | None:
    if order:
        return value_key(order, DOTTED_CITEXT if is_older else column.type_oid)
    return lower_keeping_dotted_i if is_older else sort_key(column.type_oid)


def _each(converts: Sequence[Convert | None]) -> Callable[[Sequence[Any]], Values]:
    if not any(converts):
        return tuple
    return lambda values: tuple(
        [v if convert is None or v is None else convert(v) for v, convert in zip(values, converts, strict=True)]
    )


class KeyTypes:
    """The conversions between the referencing and referenced column types of one foreign key."""

    def __init__(self, source: Table, key: ForeignKey, target: Table) -> None:
        source_columns = [column_of(source, attnum) for attnum in key.columns]
        target_columns = [column_of(target, attnum) for attnum in key.target_columns]
        pairs = [(column, other.type_oid) for column, other in zip(source_columns, target_columns, strict=True)]
        self.to_target = _each([_to_target(column.type_oid, oid) for column, oid in pairs])
        """Converts a referencing row's values to the types of the referenced columns."""
        self.assigned = _each([_assigned(oid, column) for column, oid in pairs])
        """Converts a referenced row's values to the form stored in a referencing row."""
        self.respells = any(column.type_oid in _PLAIN_TEXT and oid in _TEXTS for column, oid in pairs)
        """Whether an assigned value can reference another key than it came from, as 1 does when it comes from '01'."""
        orders = [_nondeterministic_order(target, column) for column in target_columns]
        older = _older_citexts(target, key)
        self.identity = _each(
            [_identity(one, order, is_older=one.id in older) for one, order in zip(target_columns, orders, strict=True)]
        )
        """Normalizes referenced values, so that values which are equal in SQL are equal in Python."""
        self.searchable = not any(
            (column.type_oid in _TEXTS and oid == oids.BPCHAR) or _converts_by_text(column.type_oid, oid)
            for column, oid in pairs
        )
        """Whether referencing values can be found by exact match. False if equal values can be spelled differently."""
        self._collations = dict(zip(key.columns, orders, strict=True))
        self._source = source
        self._folds_dotted_i = any(other.type_oid == oids.CITEXT and other.id not in older for other in target_columns)
        """Whether a referenced citext column treats U+0130 (dotted capital I) as equal to i.

        An index of the older format distinguishes them, so a lookup in it could miss a referencing row.
        """
        self._integral = [i for i, (c, oid) in enumerate(pairs) if c.type_oid in _INTEGERS and oid == oids.NUMERIC]

    def searches(self, index: Index) -> bool:
        """Whether an index on the referencing columns finds all rows that reference a key."""
        if self._folds_dotted_i and has_older_entries(self._source, index):
            return False
        index_orders = {part.column_id: part.recorded_sort_keys for part in index.columns}
        return self.searchable and all(index_orders[attnum] == order for attnum, order in self._collations.items())

    def sought(self, values: Values) -> Values | None:
        """Convert referenced values for a lookup on the referencing columns. Returns None if no row can match."""
        if not self._integral:
            return values
        found = list(values)
        for place in self._integral:
            if not values[place].is_finite() or values[place] != values[place].to_integral_value():
                return None
            found[place] = int(values[place])
        return tuple(found)
