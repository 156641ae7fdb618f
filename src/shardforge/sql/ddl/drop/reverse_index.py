"""Which objects of a catalog name an oid, so that a DROP of many objects does not read the catalog for each.

Each table is made when it is first asked for. Its lists are in the order in which the objects were made, which is the
order of PostgreSQL's messages.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import cached_property
from operator import attrgetter
from typing import TypeVar

from shardforge.encoding.storedtypes import ROW_OIDS
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.catalog.descriptors import (
    Column,
    CompositeType,
    Domain,
    Policy,
    Routine,
    RowType,
    Sequence,
    Table,
    View,
)
from shardforge.sql.catalog.policies import queries_of
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.snapshot import CatalogSnapshot, StoredRelation
from shardforge.sql.catalog.typenames import (
    relations_named,
    routines_named,
    row_types_of,
    texts_of,
    types_below,
    types_of,
)
from shardforge.sql.catalog.usertypes import base_of
from shardforge.sql.stored.rules import ruled

T = TypeVar("T")
_ID = attrgetter("id")


class Mentions:
    """For each kind of object, those that name an oid."""

    def __init__(self, catalog: CatalogSnapshot) -> None:
        self._catalog = catalog

    @cached_property
    def _relations(self) -> list[Table | View]:
        relations: list[Table | View] = [*self._catalog.tables(), *self._catalog.views()]
        return sorted(relations, key=_ID)

    @cached_property
    def _routines(self) -> list[Routine]:
        return sorted((known.routine for known in self._catalog.routines), key=_ID)

    @cached_property
    def relations(self) -> dict[int, list[Table | View]]:
        """Tables and views, by the types, routines, collations and objects of text search in their definitions."""
        return _by(_in_relation, self._relations)

    def users(self, oids: Iterable[int]) -> list[Table | View]:
        """The tables and views that name one of the oids, in any of the ways of `_of_tables`."""
        found = {one.id: one for oid in oids for one in self._catalog.referring(oid, _of_tables)}
        return sorted((one for one in found.values() if not isinstance(one, Sequence)), key=_ID)

    def tables(self, oids: Iterable[int]) -> list[Table]:
        """The tables among the `users`."""
        return [one for one in self.users(oids) if isinstance(one, Table)]

    def row_users(self, type_oid: int) -> list[Table | View]:
        """The tables and views that use the row type of a table or view."""
        return [one for one in self.users((type_oid,)) if type_oid in row_types_of(one)]

    def sequences(self, table_id: int) -> list[Sequence]:
        """The sequences that a table owns."""
        return [one for one in self._catalog.referring(table_id, _of_tables) if isinstance(one, Sequence)]

    def defaults(self, sequence_id: int) -> list[tuple[Table | View, Column]]:
        """The columns whose defaults name a sequence."""
        return [
            (user, column)
            for user in self._catalog.referring(sequence_id, _of_tables)
            if not isinstance(user, Sequence)
            for column in user.columns
            if column.default and sequence_id in relations_named(column.default)
        ]

    @cached_property
    def queries(self) -> dict[int, list[tuple[View | Table, View]]]:
        """Views and materialized views with their queries, by the relations that they read."""
        return _by(lambda item: item[1].depends_on, sorted(self._catalog.queries(), key=lambda item: item[0].id))

    @cached_property
    def policies(self) -> dict[int, list[tuple[Table, Policy, View]]]:
        """The queries of policies, by all that they name."""
        tables = (table for table in self._relations if type(table) is Table and table.policies)
        found = ((table, policy, getattr(policy, place)) for table in tables for policy, place in queries_of(table))
        return _by(lambda item: _in_query(item[2]), found)

    @cached_property
    def rules(self) -> dict[int, list[tuple[Table | View, Rule]]]:
        """Rules, by all that they name."""
        return _by(lambda item: _in_query(item[1]), sorted(ruled(self._catalog), key=lambda item: item[1].oid))

    @cached_property
    def signatures(self) -> dict[int, list[Routine]]:
        """Routines, by the types that they take or return."""
        return _by(_in_signature, self._routines)

    @cached_property
    def bodies(self) -> dict[int, list[Routine]]:
        """Routines, by what their bodies cannot be without."""
        return _by(_in_body, self._routines)

    @cached_property
    def aggregates(self) -> dict[int, list[Routine]]:
        """Aggregates, by their functions."""
        return _by(lambda one: (one.aggregate.transition, one.aggregate.final) if one.aggregate else (), self._routines)

    @cached_property
    def domains(self) -> dict[int, list[Domain]]:
        """Domains, by what they are made of or name."""
        return _by(types_below, sorted(self._catalog.domains(), key=_ID))

    @cached_property
    def composites(self) -> dict[int, list[CompositeType]]:
        """Composite types, by the types of their attributes."""
        return _by(types_below, sorted(self._catalog.user_types.composites(), key=_ID))


def _by(named: Callable[[T], Iterable[int]], items: Iterable[T]) -> dict[int, list[T]]:
    found: dict[int, list[T]] = defaultdict(list)
    for item in items:
        yield_point()
        for oid in set(named(item)):
            found[oid].append(item)
    return found


def _of_tables(relation: StoredRelation) -> set[int]:
    """The references that DROP TABLE and changes of columns need.

    They are the owner of a sequence, row types, the types of fields and of index keys, the relations in defaults and
    rules, and the targets of foreign keys.
    """
    if isinstance(relation, Sequence):
        return set((relation.owned_by or ())[:1])
    defaults = (relations_named(column.default) for column in relation.columns if column.default)
    found = row_types_of(relation).union(field_types(relation), *defaults)
    found.update(oid for rule in relation.rules for oid in (relation.id, *rule.depends_on))
    if isinstance(relation, Table):
        found.update(key.target for key in relation.foreign_keys)
        keys = (part.type_oid for index in relation.indexes for part in index.columns)
        found.update(base_of(oid) for oid in keys if oid >= ROW_OIDS.start)
    return found


def field_types(row: RowType) -> set[int]:
    """The types of users that the fields of a row type have."""
    oids = (oid for column in row.columns if not column.dropped for oid in (column.type_oid, column.domain))
    return {base_of(oid) for oid in oids if oid >= ROW_OIDS.start}


def _in_relation(relation: Table | View) -> set[int]:
    found = types_of(relation).union(*map(routines_named, texts_of(relation)))
    found.update(trigger.routine for trigger in relation.triggers)
    query = relation.query if isinstance(relation, Table) else relation
    return found if query is None else found.union(query.depends_on_types, query.depends_on_routines)


def _in_query(query: View | Rule) -> Iterable[int]:
    return (*query.depends_on, *query.depends_on_types, *(relation for relation, _ in query.depends_on_columns))


def _in_signature(routine: Routine) -> Iterable[int]:
    taken = (oid for parameter in routine.parameters for oid in (parameter.type_oid, parameter.declared))
    return (routine.result_type, routine.result_domain or routine.result_type, *taken)


def _in_body(routine: Routine) -> Iterable[int]:
    uses = routine.uses
    return () if uses is None else (*uses.relations, *uses.others, *(relation for relation, _ in uses.columns))
