"""Looks up objects that live in another object's descriptor, such as constraints and triggers, by their own oid."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from shardforge.sql.catalog.descriptors import Check, Domain, ForeignKey, Index, Sequence, Table, Trigger, View
from shardforge.sql.catalog.system_domains import INFORMATION_DOMAINS

Constraint = Index | Check | ForeignKey
Holder = Table | Domain


class Parts:
    """The parts of all objects of one database. Made once for a snapshot, as statements ask for thousands of them."""

    __slots__ = ("constraints", "owned_sequences", "row_types", "triggers")

    def __init__(self, relations: Iterable[Table | View | Sequence], domains: Iterable[Domain]) -> None:
        self.constraints: dict[int, tuple[Holder, Constraint]] = {}
        self.triggers: dict[int, tuple[Table | View, Trigger]] = {}
        self.row_types: dict[int, Table | View] = {}
        """Relations by the oid of their row type, and by the oid of its array type."""
        self.owned_sequences: dict[tuple[int, int], Sequence] = {}
        """The first sequence that each column owns, by table and column."""
        for domain in (*INFORMATION_DOMAINS, *domains):
            self.constraints.update((check.oid, (domain, check)) for check in domain.checks)
        for relation in relations:
            if isinstance(relation, Sequence):
                if relation.owned_by is not None:
                    self.owned_sequences.setdefault(relation.owned_by, relation)
                continue
            self.row_types[relation.type_oid] = self.row_types[relation.array_type_oid] = relation
            self.triggers.update((trigger.oid, (relation, trigger)) for trigger in relation.triggers)
            if isinstance(relation, Table):
                self.constraints.update((oid, (relation, one)) for oid, one in _constraints(relation))


def _constraints(table: Table) -> Iterator[tuple[int, Constraint]]:
    yield from ((index.constraint_oid, index) for index in table.indexes if index.constraint)
    yield from ((check.oid, check) for check in table.checks)
    yield from ((key.oid, key) for key in table.foreign_keys)
