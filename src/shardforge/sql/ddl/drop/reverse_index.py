"""Reverse indexes from an oid to the catalog objects that reference it, so that DDL reads only affected objects.

Each index is built on first use in a process and then maintained as the catalog changes (`catalog.referrers`). Results
are in creation order, which is the order that PostgreSQL's messages use.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property

from shardforge.encoding.storedtypes import ROW_OIDS
from shardforge.sql import pgdata
from shardforge.sql.catalog.bindings import BoundRow
from shardforge.sql.catalog.descriptors import (
    Column,
    CompositeType,
    Domain,
    Policy,
    Routine,
    RowType,
    Sequence,
    Table,
    Trigger,
    UserType,
    View,
)
from shardforge.sql.catalog.expressions.contexts import expressions_of, texts_of
from shardforge.sql.catalog.expressions.uses import oids_named, relations_named, row_types_of, types_below, types_of
from shardforge.sql.catalog.kinds import StoredRelation
from shardforge.sql.catalog.named_objects import ExtendedStatistics, FamilyMember, OperatorClass, OperatorFamily
from shardforge.sql.catalog.operator_classes import class_of
from shardforge.sql.catalog.partitioning import PartitionColumn
from shardforge.sql.catalog.policies import queries_of
from shardforge.sql.catalog.replication.descriptors import Publication, PublishedTable
from shardforge.sql.catalog.replication.publishing import publications
from shardforge.sql.catalog.routines import Known
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.snapshot import CatalogSnapshot, Named
from shardforge.sql.catalog.typenames import type_below
from shardforge.sql.catalog.usertypes import base_of


class ReverseIndex:
    """Looks up the objects of each kind that reference an oid."""

    def __init__(self, catalog: CatalogSnapshot) -> None:
        self._catalog = catalog

    def _relations(self, keys: Iterable[object], named: Named[StoredRelation]) -> list[Table | View]:
        return [one for one in self._catalog.referring(keys, named) if not isinstance(one, Sequence)]

    def relations(self, *oids: int) -> list[Table | View]:
        """The tables and views that use any of these types, routines, collations or text search objects."""
        return self._relations(oids, _relation_references)

    def users(self, oids: Iterable[int]) -> list[Table | View]:
        """The tables and views that use any of the oids as a type, in a default, or as a foreign key target."""
        return self._relations(oids, _table_references)

    def tables(self, oids: Iterable[int]) -> list[Table]:
        """Like `users`, but only the tables."""
        return [one for one in self.users(oids) if isinstance(one, Table)]

    def row_users(self, type_oid: int) -> list[Table | View]:
        """The tables and views that use the row type of a table or view."""
        return [one for one in self.users((type_oid,)) if type_oid in row_types_of(one)]

    def defaults(self, sequence_id: int) -> list[tuple[Table | View, Column]]:
        """The columns whose defaults reference a sequence."""
        return [
            (user, column)
            for user in self.users((sequence_id,))
            for column in user.columns
            if column.default and sequence_id in relations_named(column.default)
        ]

    def holders(self, oids: Iterable[int]) -> list[Table | View]:
        """The relations whose query, policies or rules reference any of the oids."""
        return self._relations(oids, _all_query_references)

    def queries(self, *oids: int) -> list[tuple[View | Table, View]]:
        """The views and materialized views that reference any of the oids, each with its query."""
        found = ((one, one.query if isinstance(one, Table) else one) for one in self.holders(oids))
        return [(one, query) for one, query in found if query is not None and _names(query, oids)]

    def policies(self, *oids: int) -> list[tuple[Table, Policy, View]]:
        """The policy queries that reference any of the oids."""
        tables = (one for one in self.holders(oids) if isinstance(one, Table))
        found = ((table, policy, getattr(policy, field)) for table in tables for policy, field in queries_of(table))
        return [item for item in found if _names(item[2], oids)]

    def rules(self, *oids: int) -> list[tuple[Table | View, Rule]]:
        """The rules that reference any of the oids."""
        found = ((one, rule) for one in self.holders(oids) for rule in one.rules if _names(rule, oids))
        return sorted(found, key=lambda item: item[1].oid)

    def bound_rows(self, oid: int) -> list[BoundRow]:
        """The column lists that stored definitions have recorded for a composite type."""
        every = [body.bindings for body in self.bodies(oid)]
        for holder in self.holders((oid,)):
            every += [query.bindings for query in _queries_in(holder)]
            every += [rule.bindings for rule in holder.rules]
        return [row for bindings in every if bindings is not None for row in bindings.rows if row.oid == oid]

    def signatures(self, *types: int) -> list[Routine]:
        """The routines that reference any of the oids as a parameter type, a result type or in a parameter default."""
        return self._catalog.routines_referring(types, _signature_references)

    def bodies(self, *oids: int) -> list[Routine]:
        """The routines whose bodies depend on any of the oids."""
        return self._catalog.routines_referring(oids, _body_references)

    def aggregates(self, function: int) -> list[Routine]:
        """The aggregates that call a function."""
        return self._catalog.routines_referring((function,), _aggregate_references)

    def domains(self, *oids: int) -> list[Domain]:
        """The domains that are based on, or otherwise reference, any of the oids."""
        return [one for one in self._catalog.types_referring(oids, _type_references) if isinstance(one, Domain)]

    def composites(self, *oids: int) -> list[CompositeType]:
        """The composite types with an attribute of one of the types."""
        return [one for one in self._catalog.types_referring(oids, _type_references) if isinstance(one, CompositeType)]

    def classes(self, oid: int) -> list[OperatorClass]:
        """The operator classes in a family or for a type. A database has few, so a scan is sufficient."""
        every = self._catalog.objects.of_kind(OperatorClass)
        return [one for one in every if oid == one.family or oid in type_below(one.type_oid)]

    def members(self, *oids: int) -> list[tuple[OperatorFamily, FamilyMember]]:
        """The operator family members that reference any of the oids."""
        families = self._catalog.objects.of_kind(OperatorFamily)
        return [(family, one) for family in families for one in family.members if not _in_member(one).isdisjoint(oids)]

    def row_filters(self, oid: int) -> list[tuple[Publication, PublishedTable]]:
        """The published tables whose row filter references an object."""
        return self._row_filters.get(oid, [])

    @cached_property
    def _row_filters(self) -> dict[int, list[tuple[Publication, PublishedTable]]]:
        found: dict[int, list[tuple[Publication, PublishedTable]]] = {}
        for publication in publications(self._catalog):
            for entry in publication.tables:
                for oid in oids_named(entry.condition) if entry.condition else ():
                    found.setdefault(oid, []).append((publication, entry))
        return found

    def statistics(self, oid: int) -> list[ExtendedStatistics]:
        """The statistics objects whose expressions reference an object."""
        return self._statistics.get(oid, [])

    @cached_property
    def _statistics(self) -> dict[int, list[ExtendedStatistics]]:
        found: dict[int, list[ExtendedStatistics]] = {}
        for statistics_object in self._catalog.objects.expression_statistics():
            for oid in set().union(*map(oids_named, statistics_object.expressions)):
                found.setdefault(oid, []).append(statistics_object)
        return found

    def extension_users(self, name: str) -> list[Table | View]:
        """The tables and views that use a type, a function or an operator class of an extension."""
        return self._relations([("user", name)], _extension_references)


def _table_references(relation: StoredRelation) -> set[int]:
    """The references that matter to DROP TABLE and to column changes.

    These are row types, the types of fields and index keys, the relations in defaults, and foreign key targets.
    """
    if isinstance(relation, Sequence):
        return set()
    defaults = (relations_named(column.default) for column in relation.columns if column.default)
    found = row_types_of(relation).union(field_types(relation), *defaults)
    if isinstance(relation, Table):
        found.update(key.target for key in relation.foreign_keys)
        keys = (part.type_oid for index in relation.indexes for part in index.columns)
        found.update(base_of(oid) for oid in keys if oid >= ROW_OIDS.start)
    return found


def field_types(row: RowType) -> set[int]:
    """The user-defined types among the fields of a row type."""
    oids = (oid for column in row.columns if not column.dropped for oid in (column.type_oid, column.domain))
    return {base_of(oid) for oid in oids if oid >= ROW_OIDS.start}


def _relation_references(relation: StoredRelation) -> set[int]:
    if isinstance(relation, Sequence):
        return set()
    found = types_of(relation).union(*map(oids_named, texts_of(relation)))
    found.update(*map(used_by, relation.triggers))
    if isinstance(relation, Table) and relation.partitioning is not None:
        found.update(*map(_partition_key_references, relation.partitioning.columns))
    query = relation.query if isinstance(relation, Table) else relation
    return found if query is None else found.union(query.depends_on_types, query.depends_on_routines)


def used_by(trigger: Trigger) -> set[int]:
    """The oids of a trigger's function and of all objects that its WHEN clause references."""
    return {trigger.routine, *oids_named(trigger.condition or "")}


def _partition_key_references(part: PartitionColumn) -> set[int]:
    """The objects that one column of a partition key references."""
    return {part.own_class, part.hash_function, *oids_named(part.expression or "")} - {0}


def _in_member(member: FamilyMember) -> set[int]:
    return (
        {member.target, member.sort_family, member.of_class} - {0} | type_below(member.left) | type_below(member.right)
    )


def _query_references(query: View | Rule) -> Iterable[int]:
    routines = query.depends_on_routines if isinstance(query, View) else ()
    return (
        *query.depends_on,
        *query.depends_on_types,
        *routines,
        *(relation for relation, _ in query.depends_on_columns),
    )


def _names(query: View | Rule, oids: Iterable[int]) -> bool:
    return not set(_query_references(query)).isdisjoint(oids)


def _queries_in(relation: StoredRelation) -> list[View]:
    """The query of a view or materialized view, and those of a table's policies."""
    if not isinstance(relation, Table):
        return [relation] if isinstance(relation, View) else []
    found = [getattr(policy, field) for policy, field in queries_of(relation)]
    return found if relation.query is None else [relation.query, *found]


def _all_query_references(relation: StoredRelation) -> list[int]:
    rules = () if isinstance(relation, Sequence) else relation.rules
    return [oid for found in (_queries_in(relation), rules) for query in found for oid in _query_references(query)]


def _extension_references(relation: StoredRelation) -> list[tuple[str, str | None]]:
    if isinstance(relation, Sequence):
        return []
    used = [pgdata.extension_of(oid) for oid in types_of(relation)]
    if isinstance(relation, Table):
        classes = (class_of(index.method, part) for index in relation.indexes[1:] for part in index.columns)
        used += [found.extension for found in classes if found is not None]
    return [("user", name) for name in used if name]


def _type_references(found: UserType) -> set[object]:
    below = types_below(found)
    keys: set[object] = {*below}
    if isinstance(found, Domain):
        keys.update({found.parent & ~1}, *map(oids_named, expressions_of(found)))
    elif isinstance(found, CompositeType):
        keys.update(field_types(found))
    return keys - {0}


def _aggregate_references(known: Known) -> Iterable[int]:
    aggregate = known.routine.aggregate
    return (aggregate.transition, aggregate.final) if aggregate else ()


def _signature_references(known: Known) -> Iterable[int]:
    routine = known.routine
    taken = (oid for parameter in routine.parameters for oid in (parameter.type_oid, parameter.declared))
    defaults = (oid for text in expressions_of(routine) for oid in oids_named(text))
    return (routine.result_type, routine.result_domain or routine.result_type, *taken, *defaults)


def _body_references(known: Known) -> Iterable[int]:
    uses = known.routine.uses
    return () if uses is None else (*uses.relations, *uses.others, *(relation for relation, _ in uses.columns))
