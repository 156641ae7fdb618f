"""Copies a plan for other tables with the same definitions, without binding or planning it again. PURE.

With one schema per tenant, the same statement runs on many identically defined tables. The plan cache plans it for one
tenant, and copies that plan for the others with their tables substituted.

A `Rebinder` walks the plan once and records which nodes refer to the tables, directly or through their children. Each
copy rebuilds only those nodes and shares all others. A *slot* is the index of one rebuilt value during a copy.

The walk fails closed. It recognizes table and index descriptors, and the few fields that hold an oid or a schema name.
It raises `NotRebindableError` if it finds such a value anywhere else, or an object that it cannot inspect. A new kind
of node or a new field can therefore prevent plan sharing, but cannot make a plan access the wrong table.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import fields, is_dataclass, replace
from enum import Enum
from typing import Any, Final, NamedTuple

from shardforge.encoding.storedtypes import ENUM_OIDS
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree
from shardforge.sql.bind.tables import NEXTVAL
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.statistics import DatabaseStatistics
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.plan.constants import GivenConstants
from shardforge.sql.plan.estimate import Estimates
from shardforge.sql.plan.guards import Lineage
from shardforge.sql.plan.joins.locked_sides import GivenLocks
from shardforge.sql.plan.table_changes import TableChange
from shardforge.sql.types import oids
from shardforge.sql.types.values import Array
from shardforge.storage.rows.rowcodec import RowCodec

_SHARED: Final = -1
"""Used instead of a slot number for a value that all copies share."""
_TABLE_FREE_TYPES: Final = (type(None), float, bytes, Enum, IndexColumn, GivenConstants, GivenLocks, RowCodec, Lineage)
_BY_INDEX_OID: Final = ("index_expressions", "index_predicates", "assumed")
"""The fields that are mappings with the oids of indexes as their keys."""


class NotRebindableError(Exception):
    """Raised when a plan has a part that is not known to be valid for other tables."""


class Counterparts(NamedTuple):
    """The replacements for a plan's tables, keyed by the oids in the original plan."""

    tables: Mapping[int, Table]
    oids: Mapping[int, int]
    schema: str
    statistics: DatabaseStatistics


class _Step(NamedTuple):
    """Rebuilds one node from its `parts`. `holes` lists the parts that are taken from other slots."""

    slot: int
    make: Callable[[Any], object]
    parts: Any
    holes: list[tuple[Any, int]]


class Rebinder:
    """Makes copies of one plan for other tables."""

    def __init__(
        self, plan: object, replaced: Iterable[Table], kept: Iterable[Table], numbers: Collection[int], schema: str
    ) -> None:
        """Analyze `plan`. Copies get other tables for those in `replaced`, and share those in `kept`.

        `numbers` are the oids and storage numbers of the `replaced` tables and of the enums in `schema`.
        """
        self._plan = plan
        """A plan, or any of its nodes. It is kept alive so that the id() of its parts cannot be reused."""
        self._numbers = numbers
        self._schema = schema
        self._slots = 0
        self._lookups: list[tuple[int, Callable[[Counterparts], object]]] = []
        self._steps: list[_Step] = []
        self._lists: list[tuple[int, list[Any]]] = []
        self._seen: dict[object, int] = {}
        """The slots of visited objects, by id().

        Foreign keys are looked up by value, because the planner copies them.
        """
        self._places: dict[object, Callable[[Counterparts], object]] = {}
        self.changes_anything = False
        for table in kept:
            self._seen.update(dict.fromkeys([id(table), *map(id, table.indexes), *table.foreign_keys], _SHARED))
        for table in replaced:
            self._note(table)
        self._root = self._walk(plan)
        for slot, items in self._lists:  # lists are filled last, because they may refer back to their owners
            self._steps.append(_Step(slot, list, list(items), self._holes(enumerate(items))))
        self._seen, self._places = {}, {}

    def copy_for(self, counterparts: Counterparts) -> Any:
        """Return the plan as it would have been built for these tables."""
        values: list[Any] = [None] * self._slots
        for slot, find in self._lookups:
            values[slot] = find(counterparts)
        for slot, _ in self._lists:
            values[slot] = []
        for slot, make, shared, holes in self._steps:
            parts = shared.copy()
            for position, source in holes:
                parts[position] = values[source]
            if make is list:
                values[slot] += parts
            else:
                values[slot] = make(parts)
        return self._plan if self._root == _SHARED else values[self._root]

    def _note(self, table: Table) -> None:
        oid = table.id
        self._places[id(table)] = lambda counterparts: counterparts.tables[oid]
        for position, index in enumerate(table.indexes):
            self._places[id(index)] = _part(oid, "indexes", position)
        for position, key in enumerate(table.foreign_keys):
            self._places[key] = _part(oid, "foreign_keys", position)

    def _new_slot(self) -> int:
        self._slots += 1
        return self._slots - 1

    def _lookup_slot(self, find: Callable[[Counterparts], object], *, is_change: bool = True) -> int:
        self.changes_anything |= is_change
        self._lookups.append((slot := self._new_slot(), find))
        return slot

    def _made(self, make: Callable[[Any], object], parts: Any, holes: list[tuple[Any, int]]) -> int:
        holes = [hole for hole in holes if hole[1] != _SHARED]
        if not holes:
            return _SHARED
        self._steps.append(_Step(slot := self._new_slot(), make, parts, holes))
        return slot

    def _holes(self, parts: Iterable[tuple[Any, object]]) -> list[tuple[Any, int]]:
        return [(position, slot) for position, part in parts if (slot := self._walk(part)) != _SHARED]

    def _walk(self, value: Any) -> int:
        """Return the slot that will hold the value's replacement, or _SHARED."""
        if isinstance(value, (int, str)):
            if value in self._numbers or (value and value == self._schema):
                raise NotRebindableError
            return _SHARED
        if isinstance(value, _TABLE_FREE_TYPES):
            return _SHARED
        key = value if isinstance(value, ForeignKey) else id(value)
        if key not in self._seen:
            yield_point()
            self._seen[key] = self._lookup_slot(self._places[key]) if key in self._places else self._look_into(value)
        return self._seen[key]

    def _look_into(self, value: Any) -> int:
        kind: Any = type(value)
        if kind is tuple or kind is frozenset:
            items = list(value)
            return self._made(kind, items, self._holes(enumerate(items)))
        if isinstance(value, tuple) and hasattr(kind, "_make"):
            return self._made(kind._make, list(value), self._holes(enumerate(value)))
        if kind is dict:
            self._holes(enumerate(value))
            return self._made(dict, value, self._holes(value.items()))
        if kind is list:
            self._lists.append((slot := self._new_slot(), value))
            return slot
        if kind is Estimates:
            return self._lookup_slot(lambda own: value.for_tables(own.tables, own.statistics), is_change=False)
        if kind is tree.Const:
            return self._constant(value)
        if isinstance(value, (Table, Index)) or not is_dataclass(value) or not all(one.init for one in fields(value)):
            raise NotRebindableError
        parts = {one.name: getattr(value, one.name) for one in fields(value)}
        holes = [(name, self._field(value, name, part)) for name, part in parts.items()]
        return self._made(lambda given: kind(**given), parts, holes)

    def _constant(self, constant: tree.Const) -> int:
        values = constant.value.elements if isinstance(constant.value, Array) else [constant.value]
        if any(isinstance(one, int) and one in self._numbers for one in values):
            raise NotRebindableError
        if constant.type in (oids.RECORD, oids.RECORD_ARRAY) and any(oid in ENUM_OIDS for oid in self._numbers):
            raise NotRebindableError  # a row value embeds the types of its fields
        holes = [(0, self._type(constant.type))]
        return self._made(lambda parts: replace(constant, type=parts[0]), [constant.type], holes)

    def _field(self, node: object, name: str, value: Any) -> int:
        if name == "table" and isinstance(node, tree.OutputColumn):
            return self._oid(value)
        if name in ("type", "element_type") and isinstance(value, int):
            return self._type(value)
        if name == "types" and type(value) is tuple and all(isinstance(oid, int) for oid in value):
            return self._made(tuple, list(value), [(place, self._type(oid)) for place, oid in enumerate(value)])
        if name == "schema" and isinstance(node, TableChange) and value == self._schema:
            return self._lookup_slot(lambda own: own.schema)
        if name in _BY_INDEX_OID and isinstance(value, dict):
            pairs = [self._made(tuple, [k, v], [(0, self._oid(k)), (1, self._walk(v))]) for k, v in value.items()]
            return self._made(dict, list(value.items()), list(enumerate(pairs)))
        if name == "args" and isinstance(node, tree.Call) and node.proc == NEXTVAL and isinstance(value[0], tree.Const):
            oid = value[0].value
            sequence = self._made(lambda parts: tree.Const(parts[0], oids.REGCLASS), [oid], [(0, self._oid(oid))])
            return self._made(tuple, list(value), [(0, sequence), *self._holes(enumerate(value[1:], 1))])
        return self._walk(value)

    def _type(self, oid: int) -> int:
        """Return the slot for a type oid. Only enums are replaced: their values are numbers, so codecs stay valid."""
        return self._oid(oid) if oid in ENUM_OIDS else self._walk(oid)

    def _oid(self, oid: int) -> int:
        return self._lookup_slot(lambda own: own.oids[oid]) if oid in self._numbers else _SHARED


def _part(oid: int, field: str, position: int) -> Callable[[Counterparts], object]:
    return lambda counterparts: getattr(counterparts.tables[oid], field)[position]
