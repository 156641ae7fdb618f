"""Looks up parts by oid. A part is an object stored inside another's descriptor, such as a constraint or trigger.

Without this index, finding a constraint by its oid would mean searching every table's definition. Each catalog snapshot
has one `Parts` index. It is derived from another snapshot's index by reindexing only the descriptors that differ.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from shardforge.encoding.storedtypes import ROW_OIDS
from shardforge.scheduler.shared_map import SharedMap
from shardforge.sql.catalog.descriptors import Check, Domain, Sequence, Table, Trigger, UserType, View
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.system_domains import INFORMATION_DOMAINS
from shardforge.sql.catalog.table_parts import ForeignKey

Constraint = Index | Check | ForeignKey
Holder = Table | Domain
_Column = tuple[int, int]
_Object = Table | View | Sequence | Domain


def column_oid(relation_oid: int, column_id: int) -> int:
    """Derive a stable oid for a column's default (pg_attrdef) or NOT NULL (pg_constraint). No such oid is stored."""
    return 0x4000_0000 | (relation_oid * 1601 + column_id) % 0x3FFF_FFFF


def columns_with_oid(oid: int) -> Iterator[tuple[int, int]]:
    """Yield each (relation oid, column id) from which `column_oid` may have derived an oid."""
    if oid & 0x4000_0000:
        yield from (divmod(number, 1601) for number in range(oid & 0x3FFF_FFFF, ROW_OIDS.start * 1601, 0x3FFF_FFFF))


class Parts:
    """An index of the parts of all objects in a snapshot, built incrementally from another snapshot's index."""

    __slots__ = ("_sources", "constraints", "not_nulls", "owned_sequences", "row_types", "sequences", "triggers")

    def __init__(
        self, relations: SharedMap[int, Table | View | Sequence], types: SharedMap[int, UserType], other: Parts | None
    ) -> None:
        self.constraints: SharedMap[int, tuple[Holder, Constraint]] = other.constraints.copy() if other else SharedMap()
        self.not_nulls: SharedMap[int, Table] = other.not_nulls.copy() if other else SharedMap()
        self.triggers: SharedMap[int, tuple[Table | View, Trigger]] = other.triggers.copy() if other else SharedMap()
        self.row_types: SharedMap[int, Table | View] = other.row_types.copy() if other else SharedMap()
        """Relations by the oid of their row type, and by the oid of its array type."""
        self.sequences: SharedMap[_Column, tuple[Sequence, ...]] = other.sequences.copy() if other else SharedMap()
        """The sequences that each column owns. The identity sequence comes first, then the others, oldest first."""
        self.owned_sequences: SharedMap[_Column, Sequence] = other.owned_sequences.copy() if other else SharedMap()
        """The first of each column's `sequences`."""
        sources: tuple[SharedMap[int, Any], ...] = (relations, types)
        self._sources: tuple[SharedMap[int, Any], ...] = sources
        removed: list[_Object] = []
        added: list[_Object] = [] if other else list(INFORMATION_DOMAINS)
        before: tuple[SharedMap[int, Any], ...] = other._sources if other else (SharedMap(), SharedMap())
        for old, new in zip(before, sources, strict=True):
            changed = new.changed_keys(old)
            removed += [one for one in map(old.get, changed) if isinstance(one, _Object)]
            added += [one for one in map(new.get, changed) if isinstance(one, _Object)]
        for holder in removed:
            for entries, oid, _ in self._entries(holder):
                entries.discard(oid)
        for holder in added:
            for entries, oid, entry in self._entries(holder):
                entries[oid] = entry
        self._reindex_sequences([one for one in (*removed, *added) if isinstance(one, Sequence)], relations)

    def _entries(self, holder: _Object) -> Iterator[tuple[SharedMap[int, Any], int, object]]:
        """The map, the key and the value of each part of an object."""
        if isinstance(holder, Domain):
            yield from ((self.constraints, check.oid, (holder, check)) for check in holder.checks)
        elif not isinstance(holder, Sequence):
            if holder.type_oid:
                yield from ((self.row_types, oid, holder) for oid in (holder.type_oid, holder.array_type_oid))
            yield from ((self.triggers, trigger.oid, (holder, trigger)) for trigger in holder.triggers)
            if isinstance(holder, Table):
                yield from ((self.constraints, oid, (holder, one)) for oid, one in _constraints(holder))
                yield from ((self.not_nulls, column_oid(holder.id, c.id), holder) for c in holder.columns if c.not_null)

    def _reindex_sequences(self, changed: list[Sequence], relations: Mapping[int, object]) -> None:
        """Update the entries of the columns that own or used to own these sequences."""
        for sequence in changed:
            column = sequence.owned_by
            if column is None:
                continue
            owned = [one for one in (*self.sequences.pop(column, ()), sequence) if relations.get(one.id) is one]
            self.owned_sequences.discard(column)
            if owned:
                owned.sort(key=lambda one: (not one.identity, one.id))
                self.sequences[column], self.owned_sequences[column] = tuple(owned), owned[0]


def _constraints(table: Table) -> Iterator[tuple[int, Constraint]]:
    yield from ((index.constraint_oid, index) for index in table.indexes if index.constraint)
    yield from ((check.oid, check) for check in table.checks)
    yield from ((key.oid, key) for key in table.foreign_keys)
