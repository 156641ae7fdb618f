"""Derives the dependencies between catalog objects. DROP, DROP OWNED, pg_depend and pg_shdepend all read them. PURE.

Nothing is stored. `dependencies` computes the edges that start in one descriptor, from two sources. Most come from the
oids that `stored.references` declares. The others are structural, such as an index's dependency on its table's columns.
`referrers` indexes the same declared oids in reverse, so that a `Graph` reads only the descriptors that it reaches.

Source: PostgreSQL 15, chapter 53.18 of the manual, which defines the dependency types.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from functools import cached_property
from typing import Any, Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind import BindEnvironment
from shardforge.sql.bind.definitions import is_unbound
from shardforge.sql.bind.query.from_clause import bind_view
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.catalog import kinds
from shardforge.sql.catalog.descriptors import (
    FIRST_USER_OID,
    Check,
    Column,
    CompositeType,
    Database,
    Domain,
    Routine,
    Table,
    UserType,
    View,
    fields_of,
)
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.grants import DefaultPrivileges
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import Descriptor, IndexRelation
from shardforge.sql.catalog.named_objects import ExtendedStatistics, OperatorFamily, SearchDictionary
from shardforge.sql.catalog.operator_classes import ACCESS_METHODS, EXTENSION_METHODS
from shardforge.sql.catalog.replication.descriptors import Publication
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.usertypes import named_types
from shardforge.sql.extensions.built_in import PLPGSQL_OID
from shardforge.sql.extensions.members import members_of, objects_by_oid
from shardforge.sql.objects.addresses import Address, Located, address_by_oid, address_of, locate
from shardforge.sql.stored.expressions import as_declared, columns_in
from shardforge.sql.stored.holders import rewrite_oid
from shardforge.sql.stored.listed_not_nulls import listed_not_nulls
from shardforge.sql.stored.references import (
    AUTO,
    GRANTEE,
    INTERNAL,
    MEMBER,
    NORMAL,
    PARTITION,
    PARTITION_TABLE,
    QUERY_FIELDS,
    REPLACEABLE,
    ROLES,
    Kind,
    Mention,
    base_oid,
    mentions,
)
from shardforge.sql.types.textsearch_names import TEMPLATES, UNACCENT

_NEVER_REFERENCED: Final = frozenset({kinds.ATTRDEF, kinds.POLICY, kinds.REWRITE})
_UNACCENT_TEMPLATE: Final = Address(kinds.SEARCH_TEMPLATE, TEMPLATES["unaccent"])


class Edge(NamedTuple):
    """A row of pg_depend, or of pg_shdepend if `referenced` is a role. `references` defines the types."""

    dependent: Address
    referenced: Address
    type: str


def dependencies(catalog: CatalogSnapshot, holder: Descriptor) -> list[Edge]:
    """The dependencies of a descriptor and its parts. For an extension, they include its members' edges to it."""
    edges = dict.fromkeys((*_declared(catalog, holder), *_structural(catalog, holder)))
    # As in PostgreSQL, the use of a column replaces the use of its whole relation.
    implied = {Edge(one, other.whole, NORMAL) for one, other, how in edges if other.column and how == NORMAL}
    if isinstance(holder, Table):  # a policy is stored as a query on its table
        implied.update(Edge(address_of(policy), address_of(holder), NORMAL) for policy in holder.policies)
    return [edge for edge in edges if edge not in implied and edge.dependent != edge.referenced]


def referrers(catalog: CatalogSnapshot, oids: Iterable[int]) -> list[Descriptor]:
    """The descriptors that reference any of the oids, even indirectly. Extensions and databases are not included."""
    return catalog.descriptors_referring([base_oid(oid) for oid in oids], _keys)


def tables_referring(catalog: CatalogSnapshot, oids: Iterable[int]) -> list[Table]:
    """The tables among the `referrers`."""
    return [one for one in referrers(catalog, oids) if isinstance(one, Table)]


def role_referrers(catalog: CatalogSnapshot, roles: Collection[int]) -> list[Descriptor]:
    """The descriptors in a database that may reference one of the roles, and all databases."""
    return [*referrers(catalog, roles), *catalog.extensions, *catalog.databases()]


def role_dependencies(catalog: CatalogSnapshot, holders: Iterable[Descriptor]) -> Iterator[Edge]:
    """The edges from these descriptors to roles. The default privileges of other databases are omitted."""
    for holder in holders:
        yield_point()
        is_foreign = isinstance(holder, Database) and holder.id != catalog.database.id
        for edge in dict.fromkeys(_declared(catalog, holder, roles=True)):
            if not is_foreign or edge.dependent.catalog == kinds.DATABASE:
                yield edge


def _keys(holder: Descriptor) -> set[int]:
    """The keys of a descriptor in the reverse index."""
    keys = {base_oid(one.oid) for one in mentions(holder)}
    return keys | {TEMPLATES[holder.template]} if isinstance(holder, SearchDictionary) else keys


class Graph:
    """The dependencies within one snapshot, computed on demand."""

    def __init__(self, catalog: CatalogSnapshot) -> None:
        self._catalog = catalog
        self._located: dict[Address, Located | None] = {}
        self._loaded: set[int] = set()
        self._searched: set[int] = set()
        self._incoming: defaultdict[Address, list[Edge]] = defaultdict(list)
        self._outgoing: defaultdict[Address, list[Edge]] = defaultdict(list)

    def locate(self, address: Address) -> Located | None:
        """As `addresses.locate`, but cached."""
        if address not in self._located:
            self._located[address] = locate(self._catalog, address)
        return self._located[address]

    def requirements(self, address: Address) -> list[Edge]:
        """The edges from an object to the objects that it depends on."""
        found = self.locate(address)
        owner = self._catalog.extensions.owner_of(address.oid) or self._extensions.get(address.oid)
        self._load((None if found is None else found.holder, owner))
        return self._outgoing[address]

    def dependents(self, address: Address) -> list[Edge]:
        """The edges to an object. For a relation, they include the edges to its columns."""
        catalog, found = self._catalog, self.locate(address)
        holder, part = (None, None) if found is None else found[1:]
        if address.catalog in _NEVER_REFERENCED or isinstance(part, Check):
            return []
        self._load((holder, catalog.extensions.owner_of(address.oid)))
        self._search(base_oid(address.oid))
        if isinstance(part, Index) and holder is not None and (part.unique or part.constraint):
            self._search(holder.id)  # foreign keys reference only the table
        elif isinstance(holder, Extension):
            members = (locate(catalog, address_of(one)) for one in members_of(catalog, holder))
            self._load((*catalog.extensions, *(one.holder for one in members if one is not None)))
        elif address.catalog == kinds.NAMESPACE:
            self._load((catalog.database, *(one for one in catalog.extensions if one.schema_id == address.oid)))
        edges = [edge for edge in self._incoming[address.whole] if not address.column or edge.referenced == address]
        if isinstance(part, Table) and address.catalog == kinds.CLASS:
            edges += _keys_to_ancestors(catalog, part)
        return edges

    @cached_property
    def _extensions(self) -> dict[int, Extension]:
        """The extension of each listed member."""
        return {oid: extension for extension in self._catalog.extensions for oid in extension.members}

    def _search(self, oid: int) -> None:
        if oid not in self._searched:
            self._searched.add(oid)
            self._load(referrers(self._catalog, (oid,)))

    def _load(self, holders: Iterable[Descriptor | None]) -> None:
        for holder in holders:
            if holder is not None and holder.id not in self._loaded:
                yield_point()
                self._loaded.add(holder.id)
                for edge in dependencies(self._catalog, holder):
                    self._incoming[edge.referenced.whole].append(edge)
                    self._outgoing[edge.dependent].append(edge)


def _keys_to_ancestors(catalog: CatalogSnapshot, partition: Table) -> Iterator[Edge]:
    """A foreign key to a partitioned table also depends on each partition."""
    above: Table | None = partition
    while above is not None and above.bound is not None and (above := catalog.table_by_id(above.bound.parent)):
        for table in filter(None, map(catalog.table_by_id, above.referenced_by)):
            keys = (key for key in table.foreign_keys if key.target == above.id and not key.parent)
            yield from (Edge(address_of(key), address_of(partition), NORMAL) for key in keys)


# ---- declared edges ------------------------------------------------------------------------------


def _declared(catalog: CatalogSnapshot, holder: Descriptor, *, roles: bool = False) -> Iterator[Edge]:
    for mention in mentions(holder):
        if not mention.dependency or (mention.kind in ROLES) != roles:
            continue
        dependent, oid = _dependent(holder, mention), mention.oid
        if dependent is None:
            continue
        referenced: Address | None
        if roles:
            entry = next((part for part, _ in mention.path if isinstance(part, DefaultPrivileges)), None)
            is_owner = oid == (getattr(holder, "owner", 0) if entry is None else entry.role)
            referenced = None if is_owner and mention.dependency == GRANTEE else Address(kinds.AUTHID, oid)
        elif mention.column:
            referenced = Address(kinds.CLASS, oid, mention.column)
        elif mention.kind is Kind.PLACE:
            referenced = Address(kinds.NAMESPACE, oid)
        elif mention.dependency == PARTITION:
            referenced = Address(dependent.catalog, oid)
            yield Edge(dependent, address_of(holder), PARTITION_TABLE)
        else:
            referenced = address_by_oid(catalog, oid)
        if referenced is not None:
            yield Edge(dependent, referenced, mention.dependency)


def _dependent(holder: Descriptor, mention: Mention) -> Address | None:
    """The innermost object that contains a mention. None if it is in the unused fields of an embedded query."""
    address = address_of(holder)
    for part, field in mention.path:
        if isinstance(part, View) and field in QUERY_FIELDS:
            if address.catalog != kinds.POLICY:
                address = Address(kinds.REWRITE, rewrite_oid(holder.id))
        elif part is holder:
            if field in ("column_acls", "function_acls"):
                is_column = field == "column_acls"
                address = (
                    Address(kinds.CLASS, holder.id, mention.key) if is_column else Address(kinds.PROC, mention.key)
                )
        elif isinstance(part, View):
            return None
        elif isinstance(part, Column):
            address = Address(kinds.ATTRDEF if field in ("default", "generated") else kinds.CLASS, holder.id, part.id)
        elif isinstance(part, DefaultPrivileges) and isinstance(holder, Database):
            address = Address(kinds.DEFAULT_ACL, holder.default_acls.index(part) + 1)
        elif type(part) in kinds.BY_STRUCT:
            address = address_of(part)
    return address


# ---- structural edges ----------------------------------------------------------------------------


def _structural(catalog: CatalogSnapshot, holder: Descriptor) -> Iterator[Edge]:
    own = address_of(holder)
    if isinstance(holder, View | Domain) and (extension := catalog.extensions.named(holder.extension)) is not None:
        yield Edge(own, address_of(extension), MEMBER)
    if isinstance(holder, Table | View):
        yield from _of_relation(catalog, holder)
    if isinstance(holder, Table):
        yield from _of_table(catalog, holder)
    elif isinstance(holder, UserType):
        yield from _of_type(holder)
    elif isinstance(holder, Routine):
        yield from _of_routine(catalog, holder)
    elif isinstance(holder, Extension):
        yield from _of_extension(catalog, holder)
    elif isinstance(holder, ExtendedStatistics):
        table = catalog.table_by_id(holder.table)
        used = () if table is None else _columns_in(table, holder.expressions)
        yield from _on_columns(own, holder.table, {*(holder.columns or (0,)), *used}, AUTO)
    elif isinstance(holder, OperatorFamily):
        yield from (Edge(address_of(member), own, AUTO) for member in holder.members if not member.of_class)
    elif isinstance(holder, Publication):
        yield from (Edge(address_of(entry), own, AUTO) for entry in (*holder.tables, *holder.schemas))
        for listed in holder.tables:
            yield from _on_columns(address_of(listed), listed.table, listed.columns + listed.condition_columns, NORMAL)
    elif isinstance(holder, SearchDictionary) and holder.template == "unaccent":
        yield Edge(own, _UNACCENT_TEMPLATE, NORMAL)


def _on_columns(dependent: Address, relation: int, columns: Iterable[int], how: str) -> Iterator[Edge]:
    """Edges to the columns of a relation. Column 0 is the whole relation."""
    return (Edge(dependent, Address(kinds.CLASS, relation, column), how) for column in sorted(columns))


def _columns_in(relation: Table | View, texts: Iterable[str | None]) -> set[int]:
    return {column for text in texts if text for column in columns_in(relation, text)}


def _of_relation(catalog: CatalogSnapshot, relation: Table | View) -> Iterator[Edge]:
    own, oid = address_of(relation), relation.id
    if relation.type_oid:
        yield Edge(Address(kinds.TYPE, relation.type_oid), own, INTERNAL)
    if relation.array_type_oid:
        yield Edge(Address(kinds.TYPE, relation.array_type_oid), Address(kinds.TYPE, relation.type_oid), INTERNAL)
    for column in fields_of(relation):
        if column.default is not None or column.generated is not None:
            default = Address(kinds.ATTRDEF, oid, column.id)
            yield from _on_columns(default, oid, (column.id,), AUTO if column.generated is None else INTERNAL)
            yield from _on_columns(default, oid, _columns_in(relation, (column.generated,)), NORMAL)
            if column.domain >= FIRST_USER_OID:  # the value is coerced to the domain
                yield Edge(default, Address(kinds.TYPE, column.domain), NORMAL)
    yield from (Edge(address_of(rule), own, AUTO) for rule in relation.rules)
    for trigger in relation.triggers:
        address = address_of(trigger)
        yield Edge(address, own, AUTO)
        yield from _on_columns(address, oid, {*trigger.columns, *_columns_in(relation, (trigger.condition,))}, NORMAL)
        if trigger.constraint:
            yield Edge(Address(kinds.CONSTRAINT, trigger.oid), address, INTERNAL)
            yield Edge(Address(kinds.CONSTRAINT, trigger.oid), own, AUTO)
    if (query := relation if isinstance(relation, View) else relation.query) is not None:
        rule = Address(kinds.REWRITE, rewrite_oid(oid))
        yield Edge(rule, own, INTERNAL)
        yield from (Edge(rule, Address(kinds.CONSTRAINT, key), NORMAL) for key in _grouping_keys(catalog, query))


def _grouping_keys(catalog: CatalogSnapshot, query: View) -> set[int]:
    """The primary keys that a GROUP BY relies on. Only a query of release 0.5.0 or earlier has not recorded them."""
    keys: set[int] = set()
    if query.bindings is None and "GROUP" in query.query.upper():
        environment = BindEnvironment(catalog, query.search_path, grouping_keys=keys).for_definition()
        try:
            bind_view(Scope(Shared(environment)), query)
        except QueryError as error:
            if not is_unbound(error):
                raise
    return keys


def _of_table(catalog: CatalogSnapshot, table: Table) -> Iterator[Edge]:
    own, oid = address_of(table), table.id
    for part in () if table.partitioning is None else table.partitioning.columns:
        for column in {part.column_id, *_columns_in(table, (part.expression,))} - {0}:
            yield Edge(Address(kinds.CLASS, oid, column), own, INTERNAL)  # the table cannot exist without its key
    for index in table.indexes:
        if index.name:
            yield from _of_index(catalog, table, index)
    for not_null in listed_not_nulls(catalog, table).values():
        yield from _on_columns(Address(kinds.CONSTRAINT, oid, not_null.column.id), oid, (not_null.column.id,), AUTO)
    for check in table.checks:
        used = _columns_in(table, (check.expression,))
        yield from _on_columns(address_of(check), oid, used or (0,), AUTO)
        yield from _on_columns(address_of(check), oid, used, NORMAL)
    yield from (Edge(address_of(policy), own, AUTO) for policy in table.policies)
    for key in table.foreign_keys:
        address, target = address_of(key), catalog.table_by_id(key.target)
        yield from _on_columns(address, oid, key.columns, AUTO)
        yield from _on_columns(address, key.target, key.target_columns, NORMAL)
        suitable = [] if target is None else unique_indexes(target, key.target_columns)
        if suitable:
            yield Edge(address, address_of(suitable[0]), REPLACEABLE if suitable[1:] else NORMAL)


def unique_indexes(table: Table, columns: Iterable[int]) -> list[Index]:
    """The indexes that can support a foreign key to these columns."""
    wanted = sorted(columns)
    usable = (one for one in table.indexes if one.is_unique_key and not one.state.endswith("_only"))
    return [index for index in usable if sorted(part.column_id for part in index.columns) == wanted]


def _of_index(catalog: CatalogSnapshot, table: Table, index: Index) -> Iterator[Edge]:
    own = owner = address_of(index)
    if index.constraint:
        owner = Address(kinds.CONSTRAINT, index.constraint_oid)
        yield Edge(own, owner, INTERNAL)
        above = catalog.relation_by_id(index.parent) if index.parent else None
        if isinstance(above, IndexRelation) and above.index.constraint:
            yield Edge(owner, Address(kinds.CONSTRAINT, above.index.constraint_oid), PARTITION)
            yield Edge(owner, address_of(table), PARTITION_TABLE)
    parts = [as_declared(table, part) for part in index.columns]
    plain = {*(part.column_id for part in parts), *index.include} - {0}
    yield from _on_columns(owner, table.id, plain or (0,), AUTO)
    yield from _on_columns(own, table.id, _columns_in(table, [index.predicate, *(p.expression for p in parts)]), AUTO)


def _of_type(found: UserType) -> Iterator[Edge]:
    own = address_of(found)
    for _, oid in named_types(found):
        if oid != found.id:  # a multirange type
            yield Edge(Address(kinds.TYPE, oid), own, INTERNAL)
            yield Edge(Address(kinds.TYPE, oid), Address(kinds.NAMESPACE, found.schema_id), NORMAL)
        yield Edge(Address(kinds.TYPE, oid + 1), Address(kinds.TYPE, oid), INTERNAL)
    if isinstance(found, CompositeType):
        yield Edge(Address(kinds.CLASS, found.id), own, INTERNAL)
    elif isinstance(found, Domain):
        yield from (Edge(address_of(check), own, AUTO) for check in found.checks)


def _of_routine(catalog: CatalogSnapshot, routine: Routine) -> Iterator[Edge]:
    """The edges of the operators and casts that call a function, which may be built in."""
    if routine.id >= FIRST_USER_OID:
        callers: tuple[Any, ...] = (*routine.operators, *routine.casts)
        yield from (Edge(address_of(caller), address_of(routine), NORMAL) for caller in callers)


def _of_extension(catalog: CatalogSnapshot, extension: Extension) -> Iterator[Edge]:
    own = address_of(extension)
    for required in map(catalog.extensions.named, extension.required):
        yield Edge(own, Address(kinds.EXTENSION, PLPGSQL_OID if required is None else required.id), NORMAL)
    yield from (Edge(address_of(one), own, MEMBER) for one in objects_by_oid(catalog, extension.members).values())
    if extension.from_files:
        return
    name = extension.name
    types = [row for row in pgdata.extension_types() if pgdata.extension_of(row.oid) == name]
    yield from (
        Edge(Address(kinds.TYPE, row.oid), Address(kinds.TYPE, row.typelem), INTERNAL) for row in types if row.typelem
    )
    classes = [row.oid for row in pgdata.opclasses() if row.extension == name]
    has_unaccent = pgdata.extension_of(UNACCENT) == name
    built_in = {
        kinds.TYPE: [row.oid for row in types if not row.typelem],
        kinds.PROC: [row.oid for row in pgdata.procs(name)],
        kinds.OPERATOR: [row.oid for row in pgdata.operators(name)],
        kinds.CAST: [row.oid for row in pgdata.casts().values() if pgdata.extension_of(row.oid) == name],
        kinds.SEARCH_DICTIONARY: [UNACCENT] * has_unaccent,
        kinds.SEARCH_TEMPLATE: [_UNACCENT_TEMPLATE.oid] * has_unaccent,
        kinds.ACCESS_METHOD: [ACCESS_METHODS[method] for method, source in EXTENSION_METHODS.items() if source == name],
        kinds.OPCLASS: classes,
        kinds.OPFAMILY: classes,
    }
    yield from (Edge(Address(listing, oid), own, MEMBER) for listing, oids in built_in.items() for oid in oids)
