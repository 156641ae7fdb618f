"""Looks up objects that live in another object's descriptor, such as constraints and triggers, by their own oid."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import compress, count
from operator import is_not
from typing import Any

from shardforge.sql.catalog.descriptors import Check, Domain, ForeignKey, Index, Sequence, Table, Trigger, View
from shardforge.sql.catalog.system_domains import INFORMATION_DOMAINS

Constraint = Index | Check | ForeignKey
Holder = Table | Domain
_Object = Table | View | Sequence | Domain


def changed_keys(old: Mapping[Any, object], new: Mapping[Any, object]) -> list[Any]:
    """The keys at which two maps do not hold the same object. No Python code runs for the others."""
    return [*compress(new, map(is_not, new.values(), map(old.get, new))), *(old.keys() - new.keys())]


def column_oid(relation_oid: int, column_id: int) -> int:
    """A stable oid for a column's row in pg_attrdef, and for its NOT NULL in pg_constraint. Neither stores one."""
    return 0x4000_0000 | (relation_oid * 1601 + column_id) % 0x3FFF_FFFF


class Parts:
    """The parts of all objects in one snapshot. Those of unchanged objects are taken from another snapshot's."""

    __slots__ = ("_holders", "constraints", "not_nulls", "owned_sequences", "row_types", "sequences", "triggers")

    def __init__(
        self, relations: Mapping[int, Table | View | Sequence], domains: Iterable[Domain], other: Parts | None
    ) -> None:
        self.constraints: dict[int, tuple[Holder, Constraint]] = other.constraints.copy() if other else {}
        self.not_nulls: dict[int, Table] = other.not_nulls.copy() if other else {}
        self.triggers: dict[int, tuple[Table | View, Trigger]] = other.triggers.copy() if other else {}
        self.row_types: dict[int, Table | View] = other.row_types.copy() if other else {}
        """Relations by the oid of their row type, and by the oid of its array type."""
        self.sequences: dict[tuple[int, int], tuple[Sequence, ...]] = other.sequences.copy() if other else {}
        """The sequences that each column owns, in the snapshot's order, by table and column."""
        self.owned_sequences: dict[tuple[int, int], Sequence] = other.owned_sequences.copy() if other else {}
        """The first of those."""
        self._holders: dict[int, _Object] = {domain.id: domain for domain in (*INFORMATION_DOMAINS, *domains)}
        self._holders.update(zip(relations, relations.values(), strict=True))
        before = other._holders if other else {}
        changed = changed_keys(before, self._holders)
        gone = [before[oid] for oid in changed if oid in before]
        come = [self._holders[oid] for oid in changed if oid in self._holders]
        for holder in gone:
            for entries, oid, _ in self._entries(holder):
                entries.pop(oid, None)
        for holder in come:
            for entries, oid, entry in self._entries(holder):
                entries[oid] = entry
        self._place_sequences([one for one in (*gone, *come) if isinstance(one, Sequence)])

    def _entries(self, holder: _Object) -> Iterator[tuple[dict[int, Any], int, object]]:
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

    def _place_sequences(self, changed: list[Sequence]) -> None:
        """Renew the entries of the columns that own or owned these sequences."""
        order = dict(zip(self._holders, count())) if changed else {}
        for sequence in changed:
            column = sequence.owned_by
            if column is None:
                continue
            owned = [one for one in (*self.sequences.pop(column, ()), sequence) if self._holders.get(one.id) is one]
            self.owned_sequences.pop(column, None)
            if owned:
                owned.sort(key=lambda one: order[one.id])
                self.sequences[column], self.owned_sequences[column] = tuple(owned), owned[0]


def _constraints(table: Table) -> Iterator[tuple[int, Constraint]]:
    yield from ((index.constraint_oid, index) for index in table.indexes if index.constraint)
    yield from ((check.oid, check) for check in table.checks)
    yield from ((key.oid, key) for key in table.foreign_keys)
