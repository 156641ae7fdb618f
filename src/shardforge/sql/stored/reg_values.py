"""Remaps stored values of regclass and the other reg types when a restore or copy assigns new oids. PURE.

Such a value is stored as an oid but denotes a name, as it does in a dump. A copy therefore remaps it, however deeply it
is nested. `RegColumns` finds the affected columns and builds a `RegMap`, which `copied_pairs` applies to each row. Keys
that contain a reg value are recomputed from the row. That is impossible if it requires evaluating an expression, and
`obstacles` reports such cases.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

import msgspec

from shardforge.encoding.storedtypes import RECORD_OIDS, element_of
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog import descriptors as d
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import Descriptor
from shardforge.sql.catalog.named_objects import Collation, SearchConfiguration, SearchDictionary
from shardforge.sql.catalog.operator_classes import is_inverted
from shardforge.sql.stored.oid_map import OidMap
from shardforge.sql.types import oids
from shardforge.sql.types.values import Array, Record

_NAMES: Final[Mapping[int, tuple[type, ...]]] = {
    oids.REGCLASS: (d.Table, d.View, d.Sequence),
    oids.REGTYPE: (d.Table, d.View, d.Enum, d.Domain, d.RangeType, d.CompositeType),
    oids.REGPROC: (d.Routine,),
    oids.REGPROCEDURE: (d.Routine,),
    oids.REGOPER: (d.Routine,),
    oids.REGOPERATOR: (d.Routine,),
    oids.REGCONFIG: (SearchConfiguration,),
    oids.REGDICTIONARY: (SearchDictionary,),
    oids.REGCOLLATION: (Collation,),
    oids.REGNAMESPACE: (d.Schema,),
    oids.REGROLE: (d.Role,),
}
"""The descriptor classes of the objects that each reg type can reference."""
_WITHOUT_OIDS: Final = frozenset({oids.BOOL, oids.TSVECTOR, oids.TSQUERY})
"""Types that cannot hold an oid, so an expression's result of such a type is assumed to survive the remapping."""


class RegMap(msgspec.Struct, frozen=True):
    """The remapping of the reg values in some tables."""

    oids: dict[int, int] = {}
    columns: dict[int, tuple[int, ...]] = {}
    """The ids of the columns that contain reg values, by their table's old oid."""


UNCHANGED: Final = RegMap()


class RegColumns:
    """Collects the table columns that contain reg values."""

    def __init__(self) -> None:
        self._tables: dict[int, d.Table] = {}
        self._columns: dict[int, tuple[int, ...]] = {}
        self.types: set[int] = set()
        """The reg types of those values."""

    def add(self, copied: Collection[Descriptor], database: Collection[Descriptor]) -> None:
        """Examine the tables among the `copied` objects of a `database`."""
        row_types = {
            found.id if isinstance(found, d.CompositeType) else found.type_oid: found
            for found in each(database)
            if isinstance(found, d.Table | d.View | d.CompositeType)
        }
        cache: dict[int, set[int]] = {}

        def inside(oid: int) -> set[int]:
            oid = element_of(oid) or oid
            if oid not in cache:
                fields = d.fields_of(row_types[oid]) if oid in row_types else ()
                cache[oid] = ({oid} & _NAMES.keys()).union(*(inside(field.type_oid) for field in fields))
            return cache[oid]

        for table in each(copied):
            if isinstance(table, d.Table) and (columns := [one for one in d.fields_of(table) if inside(one.type_oid)]):
                self._tables[table.id], self._columns[table.id] = table, tuple(column.id for column in columns)
                self.types.update(*(inside(column.type_oid) for column in columns))

    def nameable(self, found: Descriptor) -> Iterator[int]:
        """The oids of an object and its parts that the reg values can reference."""
        for reg in sorted(self.types):
            if not isinstance(found, _NAMES[reg]):
                continue
            if isinstance(found, d.Routine) and reg in (oids.REGOPER, oids.REGOPERATOR):
                yield from (operator.oid for operator in found.operators)
            elif isinstance(found, d.Table | d.View) and reg == oids.REGTYPE:
                yield found.type_oid
            else:
                yield found.id
                if isinstance(found, d.Table):
                    yield from (index.id for index in found.indexes if index.name)

    def obstacles(self) -> Iterator[str]:
        """Describe the parts of the tables that prevent the values from being remapped."""
        for oid, table in self._tables.items():
            yield from (f'{part} of table "{table.name}"' for part in _obstacles(table, self._columns[oid]))

    def map_by(self, new_oids: Mapping[int, int]) -> RegMap:
        """Build the remapping for objects with these new oids.

        A stored value may reference a dropped object whose oid has now been given to a copied object. Such a value is
        mapped to an old oid that is no longer in use, so that distinct values stay distinct.
        """
        if not self._columns:
            return UNCHANGED
        moved = {old: new for old, new in new_oids.items() if old != new and old >= d.FIRST_USER_OID}
        taken = {new for new in moved.values() if new >= d.FIRST_USER_OID}
        moved.update(zip(sorted(taken - moved.keys()), sorted(moved.keys() - taken), strict=False))
        return RegMap(moved, self._columns)


def changed_indexes(table: d.Table, columns: Collection[int]) -> list[Index]:
    """The indexes whose keys change when the values of `columns` do. Every entry also contains its row's key."""

    def has_any(index: Index) -> bool:
        return any(part.column_id in columns for part in index.columns)

    moves_rows = has_any(table.indexes[0]) or any(one in columns for one in table.sharding.shard_key)
    return [index for index in table.indexes if not index.in_memory and (moves_rows or has_any(index))]


def _obstacles(table: d.Table, columns: Collection[int]) -> Iterator[str]:
    names = "|".join(re.escape(column.name.replace('"', '""')) for column in table.columns if column.id in columns)

    def may_change(expression: str | None, type_oid: int) -> bool:
        if expression is None or type_oid in _WITHOUT_OIDS:
            return False
        return (element_of(type_oid) or type_oid) in _NAMES or bool(re.search(rf"(?<!\w)({names})(?!\w)", expression))

    changed = changed_indexes(table, columns)
    for index in table.indexes:
        is_computed = is_inverted(index) or not index.plain
        if (is_computed and index in changed) or any(may_change(p.expression, p.type_oid) for p in index.columns):
            yield f'index "{index.name}"'
    for column in d.fields_of(table):
        if column.id not in columns and not column.virtual and may_change(column.generated, column.type_oid):
            yield f'generated column "{column.name}"'
    key = () if table.partitioning is None else table.partitioning.columns
    if any(part.column_id in columns or may_change(part.expression, part.type_oid) for part in key):
        yield "the partition key"


def mapped(value: Any, oid: int, numbers: OidMap) -> Any:
    """Remap the reg values within a value of the type `oid`."""
    if value is None:
        return None
    if oid in _NAMES:
        return numbers.of(value)
    if isinstance(value, Array):
        element = element_of(oid)
        return Array([mapped(item, element, numbers) for item in each(value.elements)], value.dims, value.lower)
    if oid in RECORD_OIDS:
        fields = [mapped(item, kind, numbers) for item, kind in zip(value, value.types, strict=True)]
        return Record(fields, value.types, value.names)
    return value
