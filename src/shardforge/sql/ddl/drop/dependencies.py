"""Finds all objects that depend on the ones that a DROP removes.

A `DropPlan` is the set of objects to remove. It starts with the objects that the statement names, and `expand` follows
dependencies to everything else that would break: a view on the table, a function that returns that view's rows, and so
on. Objects that are dropped automatically with their owner (indexes, owned sequences, constraints on a dropped column)
are not reported. All others are listed in the DETAIL of error 2BP01 under RESTRICT, or in a notice under CASCADE.

Throughout, `because` describes the object that is depended on, such as "table t" in "view v depends on table t".

Source: PostgreSQL 15, src/backend/catalog/dependency.c (performMultipleDeletions, reportDependentObjects).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind.inheritance import descendants
from shardforge.sql.catalog.collations import own_oid
from shardforge.sql.catalog.descriptors import (
    Column,
    Domain,
    ForeignKey,
    Policy,
    Routine,
    Schema,
    Sequence,
    Table,
    Trigger,
    UserType,
    View,
)
from shardforge.sql.catalog.expressions.uses import oids_named, types_of, types_of_domain
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import StoredRelation
from shardforge.sql.catalog.named_objects import NamedObject, SearchConfiguration, SearchDictionary
from shardforge.sql.catalog.object_names import dictionaries_of, object_by_id
from shardforge.sql.catalog.operator_classes import class_of
from shardforge.sql.catalog.routine_parts import Operator
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.trigger_functions import trigger_function
from shardforge.sql.catalog.typenames import cast_name, extension_name, type_below
from shardforge.sql.catalog.usertypes import base_of, named_types
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.drop.descriptions import describe, describe_operator, visible_name
from shardforge.sql.ddl.drop.plan import DropPlan
from shardforge.sql.ddl.drop.reverse_index import ReverseIndex, used_by
from shardforge.sql.ddl.tables.partition_keys import is_in_key
from shardforge.sql.stored.expressions import columns_in, index_uses, refers_to
from shardforge.sql.types.registry import find_type, format_type, type_by_oid
from shardforge.sql.types.textsearch_names import UNACCENT


class Dependents:
    """Adds to a plan everything that depends on the objects already in it."""

    def __init__(self, ddl: Ddl, plan: DropPlan) -> None:
        self._ddl = ddl
        self._catalog: CatalogSnapshot = ddl.catalog
        self._reverse_index = ReverseIndex(ddl.catalog)
        self._plan = plan
        self._followed: set[int] = set()
        """Oids of the named objects and routines whose dependents have already been added."""

    def add_referrers(self, oid: int, because: str, column: int = 0) -> None:
        """Add the definitions that reference an object, or only those that reference its `column`."""
        plan, mentions = self._plan, self._reverse_index

        def names(columns: tuple[tuple[int, int], ...]) -> bool:
            return not column or (oid, column) in columns

        for relation, view in mentions.queries(oid):
            if names(view.depends_on_columns):
                self._add(relation, because)
        for routine in mentions.bodies(oid):
            if routine.uses is not None and names(routine.uses.columns):
                self._add_routine(routine, because)
        for relation, rule in mentions.rules(oid):
            if names(rule.depends_on_columns):
                self._add_part(plan.rules, relation, rule, because)
        for table, policy, query in mentions.policies(oid):
            if names(query.depends_on_columns):
                self._add_part(plan.policies, table, policy, because)
        if not column:
            self._add_expression_users(oid, because)
            self._add_operator_classes(oid, because)

    def _add_operator_classes(self, oid: int, because: str) -> None:
        """Add the operator classes and operator family members that reference an object."""
        for found in self._reverse_index.classes(oid):
            if found.family == oid:  # dropped with its family, without a report
                self._plan.objects[found.id] = found
            self._object(found, because)
            self._expand_object(found)
        for family, member in self._reverse_index.members(oid):
            self._plan.members[member.oid] = family
            if (operator_class := self._catalog.objects.get(member.of_class)) is not None:
                self._object(operator_class, because)
                self._expand_object(operator_class)

    def _add_expression_users(self, oid: int, because: str) -> None:
        """Add the routines, domains, statistics, row filters and table parts whose definitions reference an object."""
        self._add_routines_using({oid}, because)
        for domain in self._reverse_index.domains(oid):
            self._add_domain_user(domain, oid, because)
        for relation in self._reverse_index.relations(oid):
            if isinstance(relation, Table):
                self._add_referencing_parts(oid, relation, because)
            for trigger in relation.triggers:
                if oid in used_by(trigger):
                    self._add_part(self._plan.triggers, relation, trigger, because)
        for statistics in self._reverse_index.statistics(oid):
            if statistics.table not in self._plan.relations:
                self._object(statistics, because)
        for publication, entry in self._reverse_index.row_filters(oid):
            table = self._catalog.table_by_id(entry.table)
            if table is not None and table.id not in self._plan.relations and entry.oid not in self._plan.row_filters:
                self._plan.row_filters[entry.oid] = publication, table.id
                what = f"publication of {describe(self._ddl, table)} in publication {publication.name}"
                self._plan.reports.append((what, because))

    def _add_domain_user(self, domain: Domain, oid: int, because: str) -> None:
        """Add a domain that uses an object. If only its constraints do, add just those; columns are unaffected."""
        if domain.id in self._plan.types:
            return
        if oid in types_of_domain(replace(domain, checks=())) | oids_named(domain.default or ""):
            self._add_type(domain, because)
            self._expand_type(domain)
            return
        for check in domain.checks:
            if oid in oids_named(check.expression) and check.oid not in self._plan.domain_checks:
                self._plan.domain_checks[check.oid] = domain
                self._plan.reports.append((f"constraint {check.name}", because))

    def _add_part(
        self, parts: dict[int, Any], relation: Table | View, part: Rule | Policy | Trigger, because: str
    ) -> None:
        """Add a rule, policy or trigger, unless its whole relation is being dropped."""
        if relation.id not in self._plan.relations and part.oid not in parts:
            parts[part.oid] = (relation, part)
            what = f"{type(part).__name__.lower()} {part.name} on {describe(self._ddl, relation)}"
            self._plan.reports.append((what, because))

    def expand(self) -> None:
        """Add everything that depends on the plan's relations, schemas, types and columns."""
        for (oid, number), what in self._plan.parts.items():
            self.add_referrers(oid, what, number)
        for schema in list(self._plan.schemas.values()):
            self._expand_schema(schema)
        for extension in list(self._plan.extensions.values()):
            self._expand_extension(extension)
        for known in list(self._plan.objects.values()):
            self._expand_object(known)
        for found in list(self._plan.types.values()):
            self._expand_type(found)
        self._plan.add_partitions(self._catalog)
        for relation in list(self._plan.relations.values()):
            self._expand_relation(relation)
        for routine in list(self._plan.routines.values()):
            self._expand_routine(routine)
        followed = 0
        while followed < len(self._plan.columns):  # dropping a column may drop a routine, then a generated column
            for table, column in list(self._plan.columns.values())[followed:]:
                self.of_column(table, column)
                followed += 1
        for ends, (kept, _) in self._catalog.routines.casts.items():
            needed = (*(self._plan.types.get(base_of(oid)) for oid in ends), self._plan.routines.get(kept.routine.id))
            because = next((describe(self._ddl, dropped) for dropped in needed if dropped is not None), "")
            if because:
                self._plan.reports.append((cast_name(self._catalog, ends, self._ddl.search_path), because))

    def _add(self, relation: StoredRelation, because: str) -> None:
        if relation.id in self._plan.relations:
            return
        self._plan.relations[relation.id] = relation
        self._plan.reports.append((describe(self._ddl, relation), because))
        self._expand_relation(relation)

    def _expand_schema(self, schema: Schema) -> None:
        inside: list[StoredRelation] = []
        for found in self._catalog.user_types.of_schema(schema.id):
            self._add_type(found, f"schema {schema.name}")
        for known_object in self._catalog.objects.of_schema(schema.id):
            self._object(known_object, f"schema {schema.name}")
        for extension in self._catalog.extensions:
            if extension.schema_id == schema.id and extension.id not in self._plan.extensions:
                self._plan.extensions[extension.id] = extension
                self._plan.reports.append((f"extension {extension.name}", f"schema {schema.name}"))
        for routine in self._catalog.routines.of_schema(schema.id):
            if routine.id not in self._plan.routines:
                self._plan.routines[routine.id] = routine
                self._plan.reports.append((describe(self._ddl, routine), f"schema {schema.name}"))
        for known, operator in self._catalog.routines.operators():
            if operator.schema_id == schema.id and known.routine.schema_id not in self._plan.schemas:
                self._report_operator(operator, f"schema {schema.name}")
        for relation in self._catalog.relations_of_schema(schema.id):
            if isinstance(relation, Sequence) and relation.owned_by is not None:
                owner = self._catalog.table_by_id(relation.owned_by[0])
                if owner is not None and owner.schema_id == schema.id:
                    continue
            if relation.id not in self._plan.relations:
                inside.append(relation)
                self._plan.relations[relation.id] = relation
                what = describe(self._ddl, relation)
                self._plan.reports.append((what, f"schema {schema.name}"))
                yield_point()
        for relation in inside:
            self._expand_relation(relation)
        self.add_referrers(schema.id, f"schema {schema.name}")

    def _expand_relation(self, relation: StoredRelation) -> None:
        yield_point()
        because = describe(self._ddl, relation)
        if isinstance(relation, (Table, View)) and relation.type_oid:
            self._add_routines_using({relation.type_oid, relation.array_type_oid}, f"type {relation.name}")
        if isinstance(relation, Table):
            for partition in map(self._catalog.table_by_id, relation.partitions):
                if partition is not None and partition.id not in self._plan.relations:
                    self._plan.relations[partition.id] = partition
                    self._expand_relation(partition)
            self._add_descendants(relation)
            for index in relation.indexes:
                self.add_referrers(index.id, f"index {index.name}")
            self._add_owned_sequences(relation, None)
            keys = [
                (key.oid, other, key)
                for ancestor in self._with_surviving_ancestors(relation)
                for other in map(self._catalog.table_by_id, ancestor.referenced_by)
                if other is not None and other.id not in self._plan.relations
                for key in other.foreign_keys
                if key.target == ancestor.id
            ]
            for oid, other, key in sorted(keys, key=lambda item: item[0]):
                self._add_older_views(relation.id, because, before=oid)
                self._add_foreign_key(other, key, because)
        if isinstance(relation, Sequence):
            self._add_sequence_defaults(relation)
        self.add_referrers(relation.id, because)
        if not isinstance(relation, Sequence) and relation.type_oid:
            users = self._reverse_index.row_users(relation.type_oid)
            self._add_type_users([relation.type_oid], users, f"type {visible_name(self._ddl, relation)}")

    def _add_descendants(self, table: Table) -> None:
        """Add a table's descendants, nearest first. Each is reported as depending on its last dropped parent."""
        found = [child for child, _ in descendants(self._catalog, table) if child.id not in self._plan.relations]
        for child in found:
            assert child.inheritance is not None, "it has a parent"
            parent = next(oid for oid in reversed(child.inheritance.parents) if oid in self._plan.relations)
            self._plan.relations[child.id] = child
            self._plan.reports.append((describe(self._ddl, child), describe(self._ddl, self._plan.relations[parent])))
        for child in found:
            self._expand_relation(child)

    def _with_surviving_ancestors(self, table: Table) -> Iterator[Table]:
        """Yield the table and those of its partitioned ancestors that are not being dropped.

        A foreign key that references an ancestor also depends on this table.
        """
        found: Table | None = table
        while found is not None:
            yield found
            parent = None if found.bound is None else self._catalog.table_by_id(found.bound.parent)
            found = None if parent is None or parent.id in self._plan.relations else parent

    def _add_older_views(self, oid: int, because: str, *, before: int) -> None:
        """Add the views on an object that were created before the object whose oid is `before`."""
        for relation, _ in self._reverse_index.queries(oid):
            if relation.id < before:
                self._add(relation, because)

    def _object(self, found: NamedObject, because: str) -> None:
        if found.id not in self._plan.objects:
            self._plan.objects[found.id] = found
            self._plan.reports.append((describe(self._ddl, found), because))

    def _expand_object(self, found: NamedObject) -> None:
        """Add the dependents of a collation, an operator class or another named object."""
        if found.id in self._followed:
            return
        self._followed.add(found.id)
        because = describe(self._ddl, found)
        if isinstance(found, SearchDictionary):
            self._add_dictionary_users(found.id, because)
        for relation in self._reverse_index.relations(found.id):
            if isinstance(relation, Table) and relation.id not in self._plan.relations:
                self._add_older_views(found.id, because, before=relation.id)
                self._add_collation_users(found.id, relation, because)
                self._add_referencing_parts(found.id, relation, because)
        self.add_referrers(found.id, because)

    def _add_collation_users(self, collation: int, table: Table, because: str) -> None:
        """Add the columns and indexes of a table that use a collation."""
        for column in table.columns:
            if own_oid(column.collation) == collation and not column.dropped:
                self._column(table, column, because)
                for other in expressions.generated_from(self._ddl, table, column):
                    self._column(table, other, f"column {column.name} of {describe(self._ddl, table)}")
        for index in table.indexes:
            if any(own_oid(part.collation) == collation for part in index.columns):
                self._add_index(table, index, because)

    def _add_dictionary_users(self, dictionary: int, because: str) -> None:
        """Add the text search configurations that use a dictionary, and their dependents."""
        for found in self._catalog.objects.of_kind(SearchConfiguration):
            if dictionary in dictionaries_of(found):
                self._object(found, because)
                self._expand_object(found)

    def _expand_template(self, template: str) -> None:
        """Add the text search dictionaries based on a template, and their dependents."""
        for found in self._catalog.objects.of_kind(SearchDictionary):
            if found.template == template:
                self._object(found, f"text search template {template}")
                self._expand_object(found)

    def _expand_extension(self, extension: Extension) -> None:
        """Add the dependents of an extension and of its built-in objects, which have fixed oids."""
        for other in self._catalog.extensions:
            if extension.name in other.required and other.id not in self._plan.extensions:
                self._plan.extensions[other.id] = other
                self._plan.reports.append((f"extension {other.name}", f"extension {extension.name}"))
        if extension.from_files:
            return
        for function in filter(None, [trigger_function(extension.name)]):  # named after the extension
            self._expand_routine(function)
        if extension.name == pgdata.extension_of(UNACCENT):
            self._expand_template("unaccent")
            self._add_dictionary_users(UNACCENT, self._describe_extension_object(UNACCENT))
        for relation in self._reverse_index.extension_users(extension.name):
            if relation.id in self._plan.relations:
                continue
            for oid in sorted(types_of(relation)):
                if pgdata.extension_of(oid) != extension.name:
                    continue
                because = self._describe_extension_object(oid)
                if isinstance(relation, View):
                    self._add(relation, because)
                else:
                    if find_type(oid) is not None:
                        self._add_columns_of_type(relation, type_by_oid(oid).array, f"{because}[]")
                        self._add_columns_of_type(relation, oid, because)
                    self._add_referencing_parts(oid, relation, because)
        self._add_opclass_indexes(extension)
        types = (row.oid for row in pgdata.extension_types() if pgdata.extension_of(row.oid) == extension.name)
        for oid in (*types, *(row.oid for row in pgdata.procs(extension.name))):
            self.add_referrers(oid, self._describe_extension_object(oid))
        for operator in pgdata.operators(extension.name):
            self._add_operator_classes(operator.oid, f"extension {extension.name}")

    def _add_index(self, table: Table, index: Index, because: str) -> None:
        if index.id not in self._plan.indexes:
            self._plan.indexes[index.id] = (table, index)
            self._plan.reports.append((f"index {index.name}", because))
            self.add_referrers(index.id, f"index {index.name}")

    def _add_opclass_indexes(self, extension: Extension) -> None:
        """Add the indexes that use one of an extension's operator classes."""
        for table in [one for one in self._reverse_index.extension_users(extension.name) if isinstance(one, Table)]:
            gone = {column_id for table_id, column_id in self._plan.columns if table_id == table.id}
            for index in () if table.id in self._plan.relations else table.indexes[1:]:
                for part in index.columns:
                    found = class_of(index.method, part)
                    if found is not None and found.extension == extension.name and part.column_id not in gone:
                        what = f"operator class {found.opcname} for access method {index.method}"
                        self._add_index(table, index, what)

    def _describe_extension_object(self, oid: int) -> str:
        """Describe an extension's type, function or named object for a message."""
        found = object_by_id(self._catalog, oid)
        if found is not None:
            return describe(self._ddl, found)
        proc = None if find_type(oid) else pgdata.proc_by_oid(oid)
        name = extension_name(oid, self._catalog, self._ddl.search_path)
        if proc is None:
            return f"type {name}"
        return f"function {name}({','.join(format_type(argument, None) for argument in proc.proargtypes)})"

    def _add_type(self, found: UserType, because: str) -> None:
        if found.id not in self._plan.types:
            self._plan.types[found.id] = found
            self._plan.reports.append((describe(self._ddl, found), because))

    def _add_routine(self, routine: Routine, because: str) -> None:
        if routine.id not in self._plan.routines:
            self._plan.routines[routine.id] = routine
            self._plan.reports.append((describe(self._ddl, routine), because))
            self._expand_routine(routine)

    def _expand_routine(self, routine: Routine) -> None:
        if routine.id in self._followed:
            return
        self._followed.add(routine.id)
        because = describe(self._ddl, routine)
        for operator in routine.operators:
            self._report_operator(operator, because)
        for other in self._reverse_index.aggregates(routine.id):
            self._add_routine(other, because)
        for table in self._reverse_index.relations(routine.id):
            if isinstance(table, Table) and table.id not in self._plan.relations:
                self._add_referencing_parts(routine.id, table, because)
        self.add_referrers(routine.id, because)

    def _report_operator(self, operator: Operator, because: str) -> None:
        what = describe_operator(self._catalog, operator, self._ddl.search_path)
        self._plan.reports.append((what, because))
        self.add_referrers(operator.oid, what)

    def _add_routines_using(self, types: set[int], because: str) -> None:
        """Add the routines that take or return one of these types."""
        for routine in self._reverse_index.signatures(*types):
            self._add_routine(routine, because)

    def _expand_type(self, found: UserType) -> None:
        because = describe(self._ddl, found)
        type_oids = [oid for _, oid in named_types(found)]
        users = self._reverse_index.relations(found.id)
        self._add_routines_using({*type_oids, *(oid + 1 for oid in type_oids)}, because)
        for table in users:
            if isinstance(table, Table) and table.of_type == found.id:
                self._add(table, because)
        self._add_type_users(type_oids, users, because)

    def _add_type_users(self, type_oids: list[int], users: list[Table | View], because: str) -> None:
        """Add the dependents of a type.

        `type_oids` holds the oid of the type, and of its multirange if it has one. Each array type has the following
        oid. `users` are the relations that use the type.
        """
        used = type_oids[0]
        for relation in users:
            if isinstance(relation, Table) and relation.id not in self._plan.relations:
                for oid in type_oids:
                    self._add_columns_of_type(relation, oid + 1, f"{because}[]")
        for domain in self._reverse_index.domains(used):
            self._add_domain_user(domain, used, because)
        for composite in self._reverse_index.composites(used):
            for column in composite.columns if composite.id not in self._plan.types else ():
                if used in type_below(column.type_oid) | type_below(column.domain):
                    what = f"column {column.name} of composite {describe(self._ddl, composite)}"
                    raise QueryError(
                        f"cannot drop {because} because other objects depend on it",
                        "2BP01",
                        detail=f"{what} depends on {because}",
                        hint="Drop the composite type, or this attribute, first.",
                    )
        for relation in users:
            query = relation.query if isinstance(relation, Table) else relation
            if isinstance(query, View) and used in query.depends_on_types:
                self._add(relation, because)
            if isinstance(relation, Table) and relation.id not in self._plan.relations:
                for oid in type_oids:
                    self._add_columns_of_type(relation, oid, because)
                self._add_referencing_parts(used, relation, because)
        self.add_referrers(used, because)

    def _add_columns_of_type(self, table: Table, type_oid: int, because: str) -> None:
        table_label = describe(self._ddl, table)
        columns = [c for c in reversed(table.columns) if type_oid in (c.domain, c.type_oid) and not c.dropped]
        for column in sorted(columns, key=lambda c: c.generated is not None):
            if (table.id, column.id) not in self._plan.columns:
                self._column(table, column, because)
                for other in expressions.generated_from(self._ddl, table, column):
                    self._column(table, other, f"column {column.name} of {table_label}")

    def _add_referencing_parts(self, used: int, table: Table, because: str) -> None:
        """Add the parts of a table that reference the object `used`, except those dropped along with a column."""

        def named(text: str | None) -> bool:
            return text is not None and used in oids_named(text)

        for part in () if table.partitioning is None else table.partitioning.columns:
            if used == part.own_class or named(part.expression):
                self._add(table, because)
            elif used == part.hash_function:
                self._plan.hashed[table.id] = describe(self._ddl, table), because
        if table.id in self._plan.relations:
            return
        table_label = describe(self._ddl, table)
        dropped_columns = {column_id for table_id, column_id in self._plan.columns if table_id == table.id}
        for column in table.columns:
            if column.id in dropped_columns or column.dropped:
                continue
            if named(column.default) and (table.id, column.id) not in self._plan.defaults:
                self._plan.defaults[table.id, column.id] = (table, column)
                what = f"default value for column {column.name} of {table_label}"
                self._plan.reports.append((what, because))
            if named(column.generated):
                self._column(table, column, because)

        def stays(text: str) -> bool:
            return named(text) and dropped_columns.isdisjoint(columns_in(table, text))

        for check in table.checks:
            if check.oid not in self._plan.checks and stays(check.expression):
                self._plan.checks[check.oid] = table
                self._plan.reports.append((f"constraint {check.name} on {table_label}", because))
        for index in table.indexes:
            if any(map(stays, [index.predicate or "", *(p.expression or "" for p in index.columns)])):
                self._add_index(table, index, because)

    def _column(self, table: Table, column: Column, because: str) -> None:
        if is_in_key(self._ddl, table, column):  # the table cannot exist without a key column
            self._add(table, because)
        elif (table.id, column.id) not in self._plan.columns and table.id not in self._plan.relations:
            self._plan.columns[table.id, column.id] = (table, column)
            what = f"column {column.name} of {describe(self._ddl, table)}"
            self._plan.reports.append((what, because))

    def _add_owned_sequences(self, table: Table, column_id: int | None) -> None:
        for sequence in self._catalog.sequences_of(table):
            owned = sequence.owned_by
            if owned is None or sequence.id in self._plan.relations:
                continue
            if column_id is None or owned[1] == column_id:
                self._plan.relations[sequence.id] = sequence
                self._add_sequence_defaults(sequence, owner=owned)
                self.add_referrers(sequence.id, describe(self._ddl, sequence))

    def _add_sequence_defaults(self, sequence: Sequence, owner: tuple[int, int] | None = None) -> None:
        for table, column in self._reverse_index.defaults(sequence.id):
            column_key = (table.id, column.id)
            is_dropped = table.id in self._plan.relations or column_key in self._plan.columns
            if is_dropped or column_key == owner or column_key in self._plan.defaults:
                continue
            self._plan.defaults[column_key] = (table, column)
            what = f"default value for column {column.name} of {describe(self._ddl, table)}"
            self._plan.reports.append((what, describe(self._ddl, sequence)))

    def _add_foreign_key(self, table: Table, key: ForeignKey, because: str) -> None:
        if key.oid not in self._plan.foreign_keys:
            self._plan.foreign_keys[key.oid] = (table, key)
            what = f"constraint {key.name} on {describe(self._ddl, table)}"
            self._plan.reports.append((what, because))

    def of_column(self, table: Table, column: Column) -> None:
        """Add what depends on one column: views, foreign keys of other tables, generated columns."""
        because = f"column {column.name} of {describe(self._ddl, table)}"
        self.add_referrers(table.id, because, column.id)
        for index in table.indexes:
            if index_uses(table, index, column.id):
                self.add_referrers(index.id, f"index {index.name}")
        for other in self._reverse_index.tables((table.id,)):
            for key in other.foreign_keys:
                if key.target == table.id and column.id in key.target_columns:
                    if any((other.id, own) in self._plan.columns for own in key.columns):
                        self._plan.foreign_keys.setdefault(key.oid, (other, key))
                    else:
                        self._add_foreign_key(other, key, because)
        for trigger in table.triggers:
            if names_column(trigger, column):
                self._add_part(self._plan.triggers, table, trigger, because)
        self._add_owned_sequences(table, column.id)

    def of_unique(self, table: Table, columns: tuple[int, ...], because: str) -> None:
        """Add the foreign keys that rely on a unique index over these columns."""
        wanted = sorted(columns)
        for other in self._reverse_index.tables((table.id,)):
            for key in other.foreign_keys:
                if key.target == table.id and sorted(key.target_columns) == wanted:
                    self._add_foreign_key(other, key, because)


def names_column(trigger: Trigger, column: Column) -> bool:
    """Whether a trigger references a column in UPDATE OF or WHEN. A whole-row `old.*` does not count."""
    return column.id in trigger.columns or (trigger.condition is not None and refers_to(trigger.condition, column))
