"""Defines `DropPlan`, the set of objects that a DROP removes, and reports the dependent ones to the client.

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
    """The objects that a DROP removes.

    `reports` has an (object, what it depends on) pair for each dependent that the client must be notified of.
    """

    relations: dict[int, StoredRelation] = field(default_factory=dict)
    schemas: dict[int, Schema] = field(default_factory=dict)
    extensions: dict[int, Extension] = field(default_factory=dict)
    types: dict[int, UserType] = field(default_factory=dict)
    routines: dict[int, Routine] = field(default_factory=dict)
    objects: dict[int, NamedObject] = field(default_factory=dict)
    triggers: dict[int, tuple[Table | View, Trigger]] = field(default_factory=dict)
    foreign_keys: dict[int, tuple[Table, ForeignKey]] = field(default_factory=dict)
    checks: dict[int, Table] = field(default_factory=dict)
    """The tables that lose a CHECK constraint, by the constraint's oid."""
    domain_checks: dict[int, Domain] = field(default_factory=dict)
    defaults: dict[tuple[int, int], tuple[Table | View, Column]] = field(default_factory=dict)
    columns: dict[tuple[int, int], tuple[Table, Column]] = field(default_factory=dict)
    reports: list[tuple[str, str]] = field(default_factory=list)
    policies: dict[int, tuple[Table, Policy]] = field(default_factory=dict)
    rules: dict[int, tuple[Table | View, Rule]] = field(default_factory=dict)
    indexes: dict[int, tuple[Table, Index]] = field(default_factory=dict)
    """Indexes dropped from surviving tables."""
    members: dict[int, OperatorFamily] = field(default_factory=dict)
    """The families that lose an operator or a support function, by the member's oid."""
    row_filters: dict[int, tuple[Publication, int]] = field(default_factory=dict)
    """(publication, table oid) for each table that leaves a publication because its row filter uses a dropped object.

    The key is the oid of the table's entry in the publication.
    """
    hashed: dict[int, tuple[str, str]] = field(default_factory=dict)
    """Descriptions of (table, function) for each table hash-partitioned by a dropped function, by table oid."""
    parts: dict[tuple[int, int], str] = field(default_factory=dict)
    """Operators, constraints and attributes that the caller removes itself; the plan only drops their dependents.

    Maps (oid, column number or 0) to the description used in messages.
    """

    def descriptors(self) -> Iterator[Descriptor]:
        """Yield the objects that are dropped entirely."""
        for group in (self.relations, self.schemas, self.routines, self.types, self.extensions, self.objects):
            yield from group.values()

    def add(self, found: Descriptor) -> None:
        """Add a whole object. Databases and roles are ignored, because a plan never drops them."""
        if isinstance(found, StoredRelation):
            self.relations[found.id] = found
        elif isinstance(found, Routine):
            self.routines[found.id] = found
        elif isinstance(found, UserType):
            self.types[found.id] = found
        elif isinstance(found, Extension):
            self.extensions[found.id] = found
        elif isinstance(found, NamedObject):
            self.objects[found.id] = found
        elif isinstance(found, Schema):
            self.schemas[found.id] = found

    def add_partitions(self, catalog: CatalogSnapshot) -> None:
        """Add the partitions of the plan's tables recursively, since they may reference other tables in the plan."""
        pending = list(self.relations.values())
        while pending:
            relation = pending.pop()
            for oid in relation.partitions if isinstance(relation, Table) else ():
                partition = catalog.table_by_id(oid)
                if partition is not None and oid not in self.relations:
                    self.relations[oid] = partition
                    pending.append(partition)


def settle(ddl: Ddl, plan: DropPlan, what: str, *, cascade: bool) -> None:
    """Report the plan's dependents: as error 2BP01 under RESTRICT, or as a notice under CASCADE."""
    for oid, (table, function) in plan.hashed.items():
        if oid not in plan.relations:  # PostgreSQL keeps such a table, so CASCADE must not delete its rows
            message = f"cannot drop {function} because {table} requires it"
            raise QueryError(message, "2BP01", hint="The function assigns rows to partitions. Drop the table first.")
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
