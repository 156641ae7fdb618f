"""Defines the catalog snapshot: an immutable view of the catalog, shared by all sessions of a database.

Committed DDL produces a new snapshot with a higher `version`. A session's uncommitted DDL forms an overlay: the
committed snapshot plus `changes`. Within a process, snapshots with different contents never have the same version. A
snapshot shares its maps with its predecessor (`SharedMap`), so the cost of a change is proportional to its size.
Objects are listed in oid order.

Names resolve as in PostgreSQL: the session's temporary schema first (relations only), then pg_catalog, then the search
path, unless the path names one of the two explicitly. Source: PostgreSQL 15, src/backend/catalog/namespace.c.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain, count
from typing import Any, Final, get_args

from shardforge.encoding.storedtypes import is_composite
from shardforge.errors import QueryError
from shardforge.scheduler.shared_map import Members, SharedMap, members, move_member, shared
from shardforge.sql.catalog.descriptors import (
    CompositeType,
    Database,
    Domain,
    Enum,
    Role,
    Routine,
    Schema,
    Table,
    UserType,
    View,
)
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.extensions import Extension, Extensions
from shardforge.sql.catalog.kinds import KIND_OF, Change, Descriptor, IndexRelation, Relation, StoredRelation
from shardforge.sql.catalog.named_objects import (
    NamedObject,
    NamedObjects,
)
from shardforge.sql.catalog.parts import Parts
from shardforge.sql.catalog.referrers import Referrers
from shardforge.sql.catalog.relations import VirtualTable, VirtualTables
from shardforge.sql.catalog.roles import PREDEFINED
from shardforge.sql.catalog.routines import RoutineIndex
from shardforge.sql.catalog.statistics import DatabaseStatistics, TableStatistics
from shardforge.sql.catalog.system_domains import INFORMATION_SCHEMA
from shardforge.sql.catalog.usertypes import UserTypes
from shardforge.sql.pgdata import INFORMATION_SCHEMA as INFORMATION
from shardforge.sql.pgdata import extension_of
from shardforge.sql.types.registry import extension_type

type Named[T] = Callable[[T], Iterable[object]]
"""Extracts the keys under which an object appears in a reverse index."""

_versions = count(1)

MAPS: Final = (
    "_by_name",
    "_databases",
    "_in_schema",
    "_indexes",
    "_relations",
    "_role_names",
    "_roles",
    "_row_types",
    "_schema_names",
    "_schemas",
)
SETS: Final = ("database", "extensions", "objects", "routines", "user_types")
"""The attributes that hold definitions. A change edits a copy of one in `MAPS`, and replaces one in `SETS`."""

PG_CATALOG: Final = 11
PG_TOAST: Final = 99

TEMPORARY_PREFIX: Final = "pg_temp_"
"""A session's temporary schema is named by this prefix and its pid. `session_path` adds it to the search path."""

SYSTEM_SCHEMAS: Final = {
    "pg_catalog": PG_CATALOG,
    "information_schema": INFORMATION_SCHEMA,
    "pg_toast": PG_TOAST,
}


_NAMED: Final = {KIND_OF[kind] for kind in get_args(NamedObject)}


class CatalogSnapshot:
    """The objects of one database, and all databases and roles, at one version."""

    __slots__ = (
        *MAPS,
        *SETS,
        "_parts",
        "base_version",
        "changes",
        "definitions_version",
        "derived",
        "statistics",
        "version",
        "virtual_by_version",
        "written",
    )

    def __init__(
        self,
        database: Database,
        *,
        relations: Mapping[int, StoredRelation],
        schemas: Mapping[int, Schema],
        databases: Mapping[int, Database],
        roles: Mapping[int, Role],
        types: Iterable[UserType],
        virtual: VirtualTables,
        extensions: Iterable[Extension] = (),
        routines: Iterable[Routine] = (),
        objects: Iterable[NamedObject] = (),
    ) -> None:
        self.version = next(_versions)
        self.base_version = self.version
        self.definitions_version = self.version
        """The version at the last DDL. New statistics do not change it."""
        self.database = database
        self.changes: tuple[Change, ...] = ()
        """The session's own uncommitted changes, when this is an overlay."""
        self.statistics = DatabaseStatistics({}, {})
        self.virtual_by_version = virtual
        self.derived: dict[object, Any] = {}
        """Caches shared with all descendant snapshots. Their users must check that an entry is still valid."""
        self.written: dict[int, Table] = {}
        """The table descriptors that `execute.write_guard` has found valid for writes under this snapshot, by oid."""
        self.extensions = Extensions(extensions)
        self.routines = RoutineIndex(routines)
        self.objects = NamedObjects(objects)
        self.user_types = UserTypes(types)
        self._relations: SharedMap[int, StoredRelation] = SharedMap()
        self._by_name: SharedMap[tuple[int, str], StoredRelation | IndexRelation] = SharedMap()
        self._in_schema: Members = SharedMap()
        self._indexes: SharedMap[int, IndexRelation] = SharedMap()
        self._row_types: SharedMap[int, StoredRelation] = SharedMap()
        self._schemas: SharedMap[int, Schema] = SharedMap()
        self._schema_names: SharedMap[str, Schema] = SharedMap()
        self._databases = SharedMap(databases)
        self._roles = SharedMap({**PREDEFINED, **roles})
        self._role_names = SharedMap({role.name: role for role in self._roles.values()})
        for schema in schemas.values():
            self._add_schema(schema)
        for relation in relations.values():
            self._put_relation(relation.id, relation)
        # Index constraints and triggers now. Later snapshots update the index, so no statement pays for a full build.
        self._parts: Parts | None = Parts(self._relations, self.user_types.by_id, None)
        self.derived[Parts] = self._parts

    # ---- derived snapshots -----------------------------------------------------------------------

    def with_changes(self, changes: Iterable[Change]) -> CatalogSnapshot:
        """This snapshot with a session's further uncommitted changes on top."""
        changes = tuple(changes)
        copy = self._copy()
        copy._apply(changes)
        # Adding a member stores the whole extension again, so keep only each extension's last change.
        again = {one.id for one in changes if one.kind == "extension"}
        copy.changes = (tuple(one for one in self.changes if one.id not in again) if again else self.changes) + changes
        return copy

    def advanced(self, changes: Iterable[Change]) -> CatalogSnapshot:
        """The next committed snapshot of this database."""
        copy = self._copy()
        copy._apply(changes)
        copy.base_version = copy.version
        copy.changes = ()
        copy.user_types = copy.user_types.committed()
        copy.statistics = copy.statistics.committed()
        return copy

    def with_statistics(self, statistics: Mapping[int, TableStatistics], *, committed: bool) -> CatalogSnapshot:
        """This snapshot with new statistics of some tables."""
        copy = self._copy()
        copy.statistics = self.statistics.renewed(statistics, self.table_by_id, committed=committed)
        if committed:
            copy.base_version = copy.version
        return copy

    def _copy(self) -> CatalogSnapshot:
        copy = CatalogSnapshot.__new__(CatalogSnapshot)
        for name in self.__slots__:
            setattr(copy, name, getattr(self, name))
        copy.version = next(_versions)
        copy._parts, copy.written = None, {}
        return copy

    def _apply(self, changes: Iterable[Change]) -> None:
        """Apply changes to copies of the maps. An unchanged map keeps its identity, which readers can test."""
        self.definitions_version = self.version
        before = {name: getattr(self, name) for name in MAPS}
        for name, known in before.items():
            setattr(self, name, known.copy())
        self._edit(changes)
        for name, known in before.items():
            if getattr(self, name).is_copy_of(known):
                setattr(self, name, known)

    def _edit(self, changes: Iterable[Change]) -> None:
        sets: dict[str, list[tuple[int, Any]]] = {}  # batched, so that each set is copied only once
        for kind, database_id, oid, descriptor in changes:
            if kind == "role":
                role = self._roles.discard(oid)
                if role is not None and self._role_names.get(role.name) is role:
                    del self._role_names[role.name]
                if isinstance(descriptor, Role):
                    self._roles[oid] = self._role_names[descriptor.name] = descriptor
            elif kind == "database":
                self._databases.discard(oid)
                if isinstance(descriptor, Database):
                    self._databases[oid] = descriptor
                    if oid == self.database.id:
                        self.database = descriptor
            elif database_id != self.database.id:
                continue
            elif kind == "relation":
                self._put_relation(oid, descriptor if isinstance(descriptor, StoredRelation) else None)
                self.statistics = self.statistics.after_ddl(oid, self.table_by_id)
            elif kind == "schema":
                old = self._schemas.discard(oid)
                if old is not None and self._schema_names.get(old.name) is old:
                    del self._schema_names[old.name]
                if isinstance(descriptor, Schema):
                    self._add_schema(descriptor)
            else:
                sets.setdefault("object" if kind in _NAMED else kind, []).append((oid, descriptor))
        if "type" in sets:
            self.user_types = self.user_types.changed(sets["type"])
        if "routine" in sets:
            self.routines = self.routines.changed(sets["routine"])
        if "object" in sets:
            self.objects = self.objects.changed(sets["object"])
        for oid, extension in sets.get("extension", ()):
            self.extensions = self.extensions.changed(oid, extension)

    def _add_schema(self, schema: Schema) -> None:
        self._schemas[schema.id] = schema
        self._schema_names[schema.name] = schema

    def _put_relation(self, oid: int, new: StoredRelation | None) -> None:
        old = self._relations.discard(oid)
        if old is not None:
            self._forget_relation(old)
        if new is not None:
            self._add_relation(new)
        move_member(self._in_schema, oid, (old.schema_id,) if old else (), (new.schema_id,) if new else ())

    def _add_relation(self, relation: StoredRelation) -> None:
        self._relations[relation.id] = relation
        self._by_name[relation.schema_id, relation.name] = relation
        if isinstance(relation, Table):
            for index in relation.indexes:
                if index.name:
                    found = IndexRelation(relation, index)
                    self._indexes[index.id] = found
                    self._by_name[relation.schema_id, index.name] = found
        if not isinstance(relation, SequenceDescriptor) and relation.type_oid:
            self._row_types[relation.type_oid] = relation

    def _forget_relation(self, old: StoredRelation) -> None:
        self._forget_name(old.schema_id, old.name, old.id)
        if isinstance(old, Table):
            for index in old.indexes:
                self._indexes.discard(index.id)
                self._forget_name(old.schema_id, index.name, index.id)
        if not isinstance(old, SequenceDescriptor):
            self._row_types.discard(old.type_oid)

    def _forget_name(self, schema_id: int, name: str, oid: int) -> None:
        """Remove a name unless a later change of the same batch gave it to another object."""
        held = self._by_name.get((schema_id, name))
        if held is not None and held.id == oid:
            del self._by_name[schema_id, name]

    def unrecorded(self) -> CatalogSnapshot:
        """Return this snapshot. A subclass that records a plan's dependencies returns the snapshot that it wraps."""
        return self

    # ---- relations -------------------------------------------------------------------------------

    @property
    def virtual(self) -> Mapping[tuple[str, str], VirtualTable]:
        """The catalog tables of the version that the database reports, by schema and name."""
        return self.virtual_by_version.get(self.database.postgresql_version, {})

    def relation(self, schema: str | None, name: str, search_path: Sequence[str] = ()) -> Relation | None:
        """Resolve a relation name. Raises: 3F000 if the named schema does not exist."""
        if schema is not None:
            return self.relation_in(self.schema_for_lookup(schema, search_path), name)
        if search_path and search_path[0].startswith(TEMPORARY_PREFIX):  # otherwise it is searched in path order
            temporary = self._schema_names.get(search_path[0])
            if temporary is not None and (found := self._by_name.get((temporary.id, name))) is not None:
                return found
        if "pg_catalog" not in search_path:
            implicit: Relation | None = self.virtual.get(("pg_catalog", name)) or self._by_name.get((PG_CATALOG, name))
            if implicit is not None:
                return implicit
        for entry in search_path:
            known = self.schema_by_name(entry)
            if known is not None:
                relation = self.relation_in(known, name)
                if relation is not None:
                    return relation
        return None

    def table(self, schema: str | None, name: str, search_path: Sequence[str] = (), *, position: int = 0) -> Table:
        """Resolve a name to a stored table. Raises: 42P01 if it does not exist, 42809 if it is not a table."""
        found = self.relation(schema, name, search_path)
        if isinstance(found, Table):
            return found
        if found is None:
            shown = name if schema is None else f"{schema}.{name}"
            raise QueryError(f'relation "{shown}" does not exist', "42P01", position=position)
        raise QueryError(f'"{name}" is not a table', "42809", position=position)

    def relation_in(self, schema: Schema, name: str) -> Relation | None:
        """The relation of that name in one schema."""
        found = self._by_name.get((schema.id, name))
        return found if found is not None else self.virtual.get((schema.name, name))

    def relation_by_id(self, oid: int) -> Relation | None:
        """Look up a relation by oid, including indexes and system catalogs."""
        found = self._relations.get(oid) or self._indexes.get(oid)
        if found is not None:
            return found
        for virtual in self.virtual.values():
            if virtual.id == oid:
                return virtual
        return None

    def table_by_id(self, oid: int) -> Table | None:
        """Look up a table by oid."""
        found = self._relations.get(oid)
        return found if isinstance(found, Table) else None

    def statistics_of(self, table: Table) -> TableStatistics | None:
        """The statistics of a table; None before its first sample, and again after TRUNCATE or a rewrite."""
        return self.statistics.of(table)

    def effects_of(self, _routine: Routine, /) -> int | None:
        """Return None. Only the catalog that a plan is built with overrides this, to summarize a routine's effects."""
        return None

    def sequence_by_id(self, oid: int) -> SequenceDescriptor | None:
        """Look up a sequence by oid."""
        found = self._relations.get(oid)
        return found if isinstance(found, SequenceDescriptor) else None

    def identity_sequence(self, table_id: int, attnum: int) -> SequenceDescriptor | None:
        """The sequence of an identity column."""
        return next((one for one in self.parts.sequences.get((table_id, attnum), ()) if one.identity), None)

    def sequences_of(self, owner: StoredRelation) -> list[SequenceDescriptor]:
        """The sequences that the columns of a relation own, oldest first."""
        columns = () if isinstance(owner, SequenceDescriptor) else owner.columns
        found = [one for column in columns for one in self.parts.sequences.get((owner.id, column.id), ())]
        return sorted(found, key=lambda one: one.id)

    @property
    def relations_by_id(self) -> SharedMap[int, StoredRelation]:
        """Every stored table, view and sequence, by its oid."""
        return shared(self._relations)

    def relations(self) -> Iterator[StoredRelation]:
        """Every stored table, view and sequence of the database."""
        return iter(self._relations.values())

    def tables(self) -> Iterator[Table]:
        """Every stored table."""
        return iter([r for r in self.relations() if type(r) is Table])

    def queries(self) -> Iterator[tuple[View | Table, View]]:
        """Each view and materialized view, paired with its query, which holds its dependencies."""
        for view in self.views():
            yield view, view
        for table in self.tables():
            if table.query is not None:
                yield table, table.query

    def views(self) -> Iterator[View]:
        """Every view."""
        return iter([r for r in self.relations() if type(r) is View])

    @property
    def parts(self) -> Parts:
        """An index by oid of the objects stored inside relations and domains, such as constraints and triggers."""
        if self._parts is None:
            self._parts = Parts(self.relations_by_id, self.user_types.by_id, self.derived[Parts])
            self.derived[Parts] = self._parts
        return self._parts

    def referring(self, keys: Iterable[object], named: Named[StoredRelation]) -> list[StoredRelation]:
        """The relations from which `named` extracts one of the keys, oldest first.

        `named` must be a long-lived function, because it is the cache key of an index that later snapshots reuse.
        """
        return self._referrers(named, self.relations_by_id).of(keys)

    def descriptors_referring(self, keys: Collection[object], named: Named[Any]) -> list[Any]:
        """As `referring`, for relations, types, routines, named objects and schemas."""
        sets: Any = (self._relations, self.user_types.by_id, self.routines.by_id, self.objects.by_id, self._schemas)
        return [one for at, some in enumerate(sets) if some for one in self._referrers(named, some, at).of(keys)]

    def _referrers(self, keys_of: Named[Any], objects: SharedMap[int, Any], number: int = 0) -> Referrers:
        found: Referrers | None = self.derived.get((keys_of, number))
        if found is None or found.objects is not objects:
            found = self.derived[keys_of, number] = Referrers(keys_of, objects, found)
        return found

    def descriptors(self) -> Iterator[Descriptor]:
        """Every stored object inside the database."""
        schemas = (schema for schema in self.schemas() if schema.database_id)
        return chain(
            self.relations(), self.types(), self.extensions, self.routines.descriptors(), self.objects, schemas
        )

    def triggered(self) -> Iterator[Table | View]:
        """Every table and view with triggers."""
        return (r for r in self.relations() if isinstance(r, (Table, View)) and r.triggers)

    def sequences(self) -> Iterator[SequenceDescriptor]:
        """Every sequence."""
        return iter([r for r in self.relations() if type(r) is SequenceDescriptor])

    def relations_of_schema(self, schema_id: int) -> list[StoredRelation]:
        """The stored relations of one schema, oldest first."""
        return [self._relations[oid] for oid in members(self._in_schema, schema_id)]

    def schema_size(self, schema_id: int) -> int:
        """The number of stored relations in one schema."""
        return len(self._in_schema.get(schema_id, ()))

    def is_visible(self, relation: Relation, search_path: Sequence[str]) -> bool:
        """Whether the relation's unqualified name resolves to it."""
        found = self.relation(None, relation.name, search_path)
        return found is not None and found.id == relation.id

    def qualified_name(self, relation: Relation) -> tuple[str, str]:
        """(schema name, relation name)."""
        if isinstance(relation, VirtualTable):
            return relation.schema, relation.name
        return self._schemas[relation.schema_id].name, relation.name

    # ---- row types -------------------------------------------------------------------------------

    def row_type(self, oid: int) -> Table | View | CompositeType | None:
        """The composite type with this oid, or the relation that has it as its row type."""
        user_defined = self.user_types.get(oid) if is_composite(oid) else None
        if isinstance(user_defined, CompositeType):
            return user_defined
        found = self._row_types.get(oid)
        return found if isinstance(found, (Table, View)) else None

    # ---- enums, domains and ranges ---------------------------------------------------------------

    def types(self) -> Iterator[UserType]:
        """Every enum, domain and range type."""
        return iter(self.user_types)

    def type_by_id(self, oid: int) -> UserType | None:
        """Look up a user-defined type by its oid, or by the oid of its array or multirange type."""
        return self.user_types.get(oid)

    def has_type(self, oid: int) -> bool:
        """Whether the oid belongs to an existing type, named object, or object of an installed extension."""
        own = self.type_by_id(oid) or self.objects.get(oid) or self._row_types.get(oid & ~1)
        return own is not None or self.extensions.owner_of(oid) is not None

    def type_in(self, schema: Schema, name: str) -> UserType | None:
        """Look up a type in one schema by its name, or by the name of its array or multirange type."""
        return self.user_types.get(self.user_types.named(schema.id, name))

    def domains(self) -> Iterator[Domain]:
        """Every domain."""
        return self.user_types.domains()

    def domain_by_id(self, oid: int) -> Domain | None:
        """Look up a domain by its oid, or by the oid of its array type."""
        found = self.user_types.get(oid)
        return found if isinstance(found, Domain) else None

    def enum_by_id(self, oid: int) -> Enum | None:
        """Look up an enum by its oid, or by the oid of its array type."""
        found = self.user_types.get(oid)
        return found if isinstance(found, Enum) else None

    def user_type(self, schema: str | None, name: str, search_path: Sequence[str] = ()) -> int:
        """Resolve the name of an enum, domain, their array, or row type. Returns 0 if it or the schema is missing."""
        if schema is None and self._by_name.get((PG_CATALOG, name)) is not None:  # a relation that was moved there
            search_path = self.current_schemas(search_path, implicit=True)
        for entry in search_path if schema is None else (schema,):
            known = self.schema_by_name(real_schema_name(entry, search_path))
            if known is not None:
                found = self._type_in(known, name)
                if found:
                    return found
        return 0

    def sources(self, schemas: Iterable[str]) -> frozenset[str]:
        """The extensions installed in any of the schemas. `information_schema` counts as an extension."""
        found = [schema for name in schemas if (schema := self._schema_names.get(name)) is not None]
        inside = self.extensions.inside(schema.id for schema in found)
        return inside | {INFORMATION} if any(schema.name == INFORMATION for schema in found) else inside

    def _type_in(self, schema: Schema, name: str) -> int:
        type_oid = self.user_types.named(schema.id, name)
        if type_oid:
            return type_oid
        relation = self._by_name.get((schema.id, name))
        if isinstance(relation, (Table, View)):
            return relation.type_oid
        known = extension_type(name)
        if known is not None and extension_of(known.oid) in self.extensions.inside((schema.id,)):
            return known.oid
        return 0

    # ---- schemas, databases, roles ---------------------------------------------------------------

    def schema_by_name(self, name: str) -> Schema | None:
        """Look up a schema by name."""
        return self._schema_names.get(name)

    def has_schema(self, name: str, search_path: Sequence[str]) -> bool:
        """Whether a schema exists. pg_temp means the session's temporary schema."""
        return self.schema_by_name(real_schema_name(name, search_path)) is not None

    def schema_for_lookup(self, name: str, search_path: Sequence[str] = ()) -> Schema:
        """Look up a schema by name. pg_temp means the session's temporary schema. Raises: 3F000."""
        schema = self.schema_by_name(real_schema_name(name, search_path))
        if schema is None:
            raise QueryError(f'schema "{name}" does not exist', "3F000")
        return schema

    def schema_by_id(self, oid: int) -> Schema | None:
        """Look up a schema by oid."""
        return self._schemas.get(oid)

    def schemas(self) -> Iterator[Schema]:
        """Every schema, including the system schemas."""
        return iter(self._schemas.values())

    def creation_schema(self, search_path: Sequence[str]) -> Schema:
        """The schema for an unqualified CREATE: the first existing one in the path. Raises: 3F000."""
        for name in search_path:
            schema = self.schema_by_name(name)
            if schema is not None and not name.startswith(TEMPORARY_PREFIX):
                return schema
        raise QueryError("no schema has been selected to create in", "3F000")

    def current_schemas(self, search_path: Sequence[str], *, implicit: bool) -> list[str]:
        """current_schemas(): the path's existing schemas in order."""
        names = [s.name for s in map(self.schema_by_name, search_path) if s is not None]
        listed = "pg_temp" in search_path
        first = [] if listed else [name for name in names if name.startswith(TEMPORARY_PREFIX)]
        if "pg_catalog" not in names:
            first.append("pg_catalog")
        return list(dict.fromkeys([*(first if implicit else ()), *(name for name in names if name not in first)]))

    def session_path(self, search_path: Sequence[str], session_id: int) -> tuple[str, ...]:
        """The path with the session's temporary schema, if it exists, inserted before `pg_temp` or else first.

        All other temporary schemas are removed.
        """
        temp_schema = f"{TEMPORARY_PREFIX}{session_id}"
        path = [name for name in search_path if not name.startswith(TEMPORARY_PREFIX)]
        if temp_schema in self._schema_names:
            path.insert(path.index("pg_temp") if "pg_temp" in path else 0, temp_schema)
        return tuple(path)

    def database_named(self, name: str) -> Database | None:
        """Look up a database by name."""
        return next((d for d in self._databases.values() if d.name == name), None)

    def databases(self) -> Iterator[Database]:
        """Every database."""
        return iter(self._databases.values())

    def role_named(self, name: str) -> Role | None:
        """Look up a role by name."""
        return self._role_names.get(name)

    def role_by_id(self, oid: int) -> Role | None:
        """Look up a role by oid."""
        return self._roles.get(oid)

    def roles(self) -> Iterator[Role]:
        """Every role."""
        return iter(self._roles.values())


def real_schema_name(name: str, search_path: Sequence[str]) -> str:
    """Resolve the alias `pg_temp` to the temporary schema in the session's path. Other names are unchanged."""
    if name != "pg_temp":
        return name
    return next((entry for entry in search_path if entry.startswith(TEMPORARY_PREFIX)), name)
