"""The objects that a DROP removes, and its messages about them.

Source: PostgreSQL 15, src/backend/catalog/dependency.c (reportDependentObjects).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import (
    Column,
    Domain,
    ForeignKey,
    Policy,
    Routine,
    Schema,
    Table,
    Trigger,
    UserType,
    View,
)
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import Descriptor, StoredRelation
from shardforge.sql.catalog.named_objects import NamedObject, OperatorFamily
from shardforge.sql.catalog.replication.descriptors import Publication
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.ddl.context import Ddl


@dataclass(slots=True)
class DropPlan:
    """The objects that a DROP removes; `reports` are (object, its dependency) for those not named and not silent."""

    relations: dict[int, StoredRelation] = field(default_factory=dict)
    schemas: dict[int, Schema] = field(default_factory=dict)
    extensions: dict[int, Extension] = field(default_factory=dict)
    types: dict[int, UserType] = field(default_factory=dict)
    routines: dict[int, Routine] = field(default_factory=dict)
    objects: dict[int, NamedObject] = field(default_factory=dict)
    triggers: dict[int, tuple[Table | View, Trigger]] = field(default_factory=dict)
    foreign_keys: dict[int, tuple[Table, ForeignKey]] = field(default_factory=dict)
    checks: dict[int, Table] = field(default_factory=dict)
    """By the constraint's oid."""
    domain_checks: dict[int, Domain] = field(default_factory=dict)
    defaults: dict[tuple[int, int], tuple[Table | View, Column]] = field(default_factory=dict)
    columns: dict[tuple[int, int], tuple[Table, Column]] = field(default_factory=dict)
    reports: list[tuple[str, str]] = field(default_factory=list)
    policies: dict[int, tuple[Table, Policy]] = field(default_factory=dict)
    rules: dict[int, tuple[Table | View, Rule]] = field(default_factory=dict)
    indexes: dict[int, tuple[Table, Index]] = field(default_factory=dict)
    """The dropped indexes of tables that stay."""
    members: dict[int, OperatorFamily] = field(default_factory=dict)
    """The families that lose an operator or a support function, by the member's oid."""
    row_filters: dict[int, tuple[Publication, int]] = field(default_factory=dict)
    """The publications that lose a table with its row filter, and that table's oid; by the oid of its entry."""
    hashed: dict[int, tuple[str, str]] = field(default_factory=dict)
    """The tables whose rows a dropped function places: the descriptions of both, by the table's oid."""
    parts: dict[tuple[int, int], str] = field(default_factory=dict)
    """Operators, constraints and attributes that the caller removes itself: their descriptions, by oid and column."""

    def descriptors(self) -> Iterator[Descriptor]:
        """The objects that go as a whole."""
        for some in (self.relations, self.schemas, self.routines, self.types, self.extensions, self.objects):
            yield from some.values()

    def add_partitions(self, catalog: CatalogSnapshot) -> None:
        """Add those of its tables, at every level: they may refer to others of its tables."""
        waiting = list(self.relations.values())
        while waiting:
            relation = waiting.pop()
            for oid in relation.partitions if isinstance(relation, Table) else ():
                partition = catalog.table_by_id(oid)
                if partition is not None and oid not in self.relations:
                    self.relations[oid] = partition
                    waiting.append(partition)


def settle(ddl: Ddl, plan: DropPlan, what: str, *, cascade: bool) -> None:
    """Raise 2BP01 for a plan with reports under RESTRICT; tell the client about them under CASCADE."""
    for oid, (table, function) in plan.hashed.items():
        if oid not in plan.relations:  # PostgreSQL keeps such a table, so nobody expects CASCADE to take its rows
            message = f"cannot drop {function} because {table} requires it"
            raise QueryError(message, "2BP01", hint="The function places the table's rows. Drop the table first.")
    if not plan.reports:
        return
    if not cascade:
        raise QueryError(
            f"cannot drop {what} because other objects depend on {'them' if what.endswith('object(s)') else 'it'}",
            "2BP01",
            detail="\n".join(f"{thing} depends on {on}" for thing, on in plan.reports),
            hint="Use DROP ... CASCADE to drop the dependent objects too.",
        )
    if len(plan.reports) == 1:
        ddl.notice(f"drop cascades to {plan.reports[0][0]}")
        return
    ddl.notice(
        f"drop cascades to {len(plan.reports)} other objects",
        detail="\n".join(f"drop cascades to {thing}" for thing, _ in plan.reports),
    )
