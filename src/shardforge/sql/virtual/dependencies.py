"""pg_depend and pg_shdepend: the dependencies between objects. pg_dump orders its output by pg_depend.

The rows are derived from the object descriptors in the catalog snapshot. In each row, the first object depends on the
second. The letters are PostgreSQL's dependency types: "n" normal, "a" automatic, "i" internal, "e" extension member,
and "P" and "S" primary and secondary partition dependency.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from shardforge.sql import pgdata
from shardforge.sql.catalog.bindings import Bindings, Sort
from shardforge.sql.catalog.collations import own_oid
from shardforge.sql.catalog.descriptors import (
    FIRST_USER_OID,
    CompositeType,
    Domain,
    Routine,
    Sequence,
    Table,
    UserType,
    View,
)
from shardforge.sql.catalog.expressions.contexts import expressions_of
from shardforge.sql.catalog.expressions.uses import oids_named, operators_named, relations_named
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.grants import AccessList
from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.catalog.named_objects import (
    ExtendedStatistics,
    FamilyMember,
    NamedObject,
    OperatorClass,
    OperatorFamily,
    SearchConfiguration,
)
from shardforge.sql.catalog.object_names import dictionaries_of
from shardforge.sql.catalog.operator_classes import ACCESS_METHODS, EXTENSION_METHODS
from shardforge.sql.catalog.parts import column_oid
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.routine_parts import Uses
from shardforge.sql.catalog.routines import Known
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.typenames import type_below
from shardforge.sql.extensions.built_in import PLPGSQL_OID
from shardforge.sql.extensions.members import objects_by_oid
from shardforge.sql.stored.expressions import columns_in
from shardforge.sql.stored.holders import rewrite_oid
from shardforge.sql.stored.listed_not_nulls import listed_not_nulls
from shardforge.sql.stored.rules import ruled
from shardforge.sql.types.textsearch_names import TEMPLATES, UNACCENT
from shardforge.sql.virtual.base import Record, cached_rows_of, cached_rows_of_each, rows_of
from shardforge.sql.virtual.constraints import referenced_index
from shardforge.sql.virtual.extensions import CATALOGS
from shardforge.sql.virtual.relations import (
    ACCESS_METHOD,
    ATTRDEF,
    AUTHID,
    CAST,
    CLASS,
    COLLATION,
    CONSTRAINT,
    DATABASE,
    DEFAULT_ACL,
    EXTENDED_STATISTICS,
    EXTENSION,
    FAMILY_FUNCTION,
    FAMILY_OPERATOR,
    NAMESPACE,
    OPCLASS,
    OPERATOR,
    OPFAMILY,
    POLICY,
    PROC,
    REWRITE,
    SEARCH_CONFIGURATION,
    SEARCH_DICTIONARY,
    SEARCH_TEMPLATE,
    TABLES,
    TRIGGER,
    TYPE,
    live,
    meaning,
    visible_indexes,
)
from shardforge.sql.virtual.row_cache import Divided


def _depends(
    classid: int,
    objid: int,
    refclassid: int,
    refobjid: int,
    kind: str,
    sub: int = 0,
    refsub: int = 0,
) -> Record:
    return {
        "classid": classid,
        "objid": objid,
        "objsubid": sub,
        "refclassid": refclassid,
        "refobjid": refobjid,
        "refobjsubid": refsub,
        "deptype": kind,
    }


@cached_rows_of("pg_depend", by_relation=True)
def pg_depend(ctx: VirtualContext) -> Iterator[Record]:
    """The dependencies of relations and of their columns, indexes, constraints, policies, rules and triggers."""
    for relation in ctx.snapshot.relations():
        yield _depends(CLASS, relation.id, NAMESPACE, relation.schema_id, "n")
        if isinstance(relation, Sequence) and relation.owned_by is not None:
            table_id, column_id = relation.owned_by
            kind = "i" if relation.identity else "a"
            yield _depends(CLASS, relation.id, CLASS, table_id, kind, refsub=column_id)
        elif isinstance(relation, Table):
            yield from _table_depends(ctx, relation)
        if isinstance(relation, Table | View):
            for column in live(relation):
                for used in type_below(column.domain or column.type_oid):
                    yield _depends(CLASS, relation.id, TYPE, used, "n", sub=column.id)
                if own_oid(column.collation):
                    yield _depends(CLASS, relation.id, COLLATION, own_oid(column.collation), "n", sub=column.id)
            if relation.type_oid:
                yield _depends(TYPE, relation.type_oid, CLASS, relation.id, "i")
    for relation, view in ctx.snapshot.queries():
        rule = rewrite_oid(relation.id)
        yield _depends(REWRITE, rule, CLASS, relation.id, "i")
        yield from _query_depends(ctx, REWRITE, rule, view)
        for key in () if view.bindings else meaning(ctx, relation.id, view).keys:
            yield _depends(REWRITE, rule, CONSTRAINT, key, "n")
        if view.extension and (extension := ctx.snapshot.extensions.named(view.extension)) is not None:
            yield _depends(CLASS, view.id, EXTENSION, extension.id, "e")
    yield from _rule_depends(ctx)
    yield from _trigger_depends(ctx)


@cached_rows_of_each("pg_depend", Divided.BY_ROUTINE)
def routine_depends(ctx: VirtualContext, known: Known) -> Iterator[Record]:
    """The dependencies of a user-defined routine, and of the casts that call it."""
    routine = known.routine
    if routine.id >= FIRST_USER_OID:
        yield from _routine_depends(ctx, routine)
        yield from (_depends(CAST, cast.oid, PROC, routine.id, "n") for cast in routine.casts)


@cached_rows_of_each("pg_depend", Divided.BY_NAMED_OBJECT)
def named_depends(ctx: VirtualContext, named: NamedObject) -> Iterator[Record]:
    """The dependencies of extended statistics, of a collation or of another named object."""
    if named.schema_id:
        yield _depends(TABLES[type(named)], named.id, NAMESPACE, named.schema_id, "n")
    if isinstance(named, ExtendedStatistics):
        for part in named.columns or (0,):
            yield _depends(EXTENDED_STATISTICS, named.id, CLASS, named.table, "a", refsub=part)
        for text in named.expressions:
            yield from _expression_depends(ctx, EXTENDED_STATISTICS, named.id, text)
    for used in dictionaries_of(named) if isinstance(named, SearchConfiguration) else ():
        yield _depends(SEARCH_CONFIGURATION, named.id, SEARCH_DICTIONARY, used, "n")
    if isinstance(named, OperatorClass):
        yield _depends(OPCLASS, named.id, OPFAMILY, named.family, "a")
        yield from (_depends(OPCLASS, named.id, TYPE, used, "n") for used in type_below(named.type_oid))
    for member in named.members if isinstance(named, OperatorFamily) else ():
        yield from _member_depends(named.id, member)


def _member_depends(family: int, member: FamilyMember) -> Iterator[Record]:
    """The dependencies of an operator or support function in an operator family.

    From these rows, pg_dump decides whether to dump the member with its class or with its family.
    """
    member_class, target_class = (FAMILY_OPERATOR, OPERATOR) if member.kind == "operator" else (FAMILY_FUNCTION, PROC)
    for table, used in ((target_class, member.target), (OPFAMILY, member.sort_family)):
        if used >= FIRST_USER_OID or used in pgdata.EXTENSION_OIDS:
            yield _depends(member_class, member.oid, table, used, "n" if member.of_class else "a")
    if member.of_class:
        yield _depends(member_class, member.oid, OPCLASS, member.of_class, "i")
    else:
        yield _depends(member_class, member.oid, OPFAMILY, family, "a")


@cached_rows_of_each("pg_depend", Divided.BY_TYPE)
def type_depends(ctx: VirtualContext, found: UserType) -> Iterator[Record]:
    """The dependencies of a type."""
    yield _depends(TYPE, found.id, NAMESPACE, found.schema_id, "n")
    if isinstance(found, CompositeType):
        yield _depends(CLASS, found.id, TYPE, found.id, "i")
        for column in found.columns:
            for used in type_below(column.domain or column.type_oid):
                yield _depends(CLASS, found.id, TYPE, used, "n", sub=column.id)
    elif isinstance(found, Domain):
        for used in type_below(found.parent or found.type_oid):
            yield _depends(TYPE, found.id, TYPE, used, "n")
        for check in found.checks:
            yield _depends(CONSTRAINT, check.oid, TYPE, found.id, "a")
            yield from _expression_depends(ctx, CONSTRAINT, check.oid, check.expression)
        yield from _expression_depends(ctx, TYPE, found.id, found.default)


def _rule_depends(ctx: VirtualContext) -> Iterator[Record]:
    for relation, rule in ruled(ctx.snapshot):
        yield _depends(REWRITE, rule.oid, CLASS, relation.id, "a")
        uses = Uses(rule.depends_on, rule.depends_on_columns, rule.depends_on_types)
        yield from _uses(ctx, REWRITE, rule.oid, uses, rule.bindings)


def _trigger_depends(ctx: VirtualContext) -> Iterator[Record]:
    for relation in ctx.snapshot.triggered():
        for trigger in relation.triggers:
            yield _depends(TRIGGER, trigger.oid, CLASS, relation.id, "a")
            columns = tuple((relation.id, column_id) for column_id in trigger.columns)
            yield from _uses(ctx, TRIGGER, trigger.oid, Uses((), columns, (trigger.routine,)))
            yield from _expression_depends(ctx, TRIGGER, trigger.oid, trigger.condition)
            if trigger.constraint:
                yield _depends(CONSTRAINT, trigger.oid, TRIGGER, trigger.oid, "i")
                yield _depends(CONSTRAINT, trigger.oid, CLASS, relation.id, "a")


def _query_depends(ctx: VirtualContext, classid: int, oid: int, query: View, own_table: int = 0) -> Iterator[Record]:
    """The dependencies of a view's or policy's query.

    For a policy, `own_table` is the table that it is on. Only columns of that table are listed, never the whole table.
    """
    relations = tuple(used for used in query.depends_on if used != own_table)
    others = (*query.depends_on_types, *query.depends_on_routines)
    return _uses(ctx, classid, oid, Uses(relations, query.depends_on_columns, others), query.bindings)


def _uses(
    ctx: VirtualContext, classid: int, oid: int, uses: Uses, bindings: Bindings | None = None
) -> Iterator[Record]:
    """The dependencies on the objects in `uses`.

    A relation gets a row of its own only if none of its columns is used.
    """
    with_columns = {relation for relation, _ in uses.columns}
    for relation, column in (*uses.columns, *((one, 0) for one in uses.relations if one not in with_columns)):
        yield _depends(classid, oid, CLASS, relation, "n", refsub=column)
    for used in uses.others:
        named = ctx.snapshot.objects.get(used)
        if named is not None:
            yield _depends(classid, oid, TABLES[type(named)], used, "n")
        elif ctx.snapshot.routines.get(used) is not None:
            yield _depends(classid, oid, PROC, used, "n")
        elif ctx.snapshot.type_by_id(used) or ctx.snapshot.row_type(used):
            yield _depends(classid, oid, TYPE, used, "n")
    for sort, table in ((Sort.CONSTRAINT, CONSTRAINT), (Sort.OPERATOR, OPERATOR)):
        for used in sorted(bindings.oids(sort).intersection(uses.others)) if bindings else ():
            yield _depends(classid, oid, table, used, "n")


def _expression_depends(ctx: VirtualContext, classid: int, oid: int, *texts: str | None) -> Iterator[Record]:
    """The dependencies on the objects that stored expressions reference."""
    named, relations, operators = (
        {used for text in texts if text for used in find(text)}
        for find in (oids_named, relations_named, operators_named)
    )
    yield from _uses(ctx, classid, oid, Uses(tuple(sorted(relations)), (), tuple(sorted(named - relations - {oid}))))
    for operator in sorted(operators):
        yield _depends(classid, oid, OPERATOR, operator, "n")


@cached_rows_of("pg_depend")
def extension_depends(ctx: VirtualContext) -> Iterator[Record]:
    for extension in ctx.snapshot.extensions:
        yield _depends(EXTENSION, extension.id, NAMESPACE, extension.schema_id, "n")
        yield from _members(extension)
        for oid, member in objects_by_oid(ctx.snapshot, extension.members).items():
            yield _depends(CATALOGS[type(member)], oid, EXTENSION, extension.id, "e")
        for required in map(ctx.snapshot.extensions.named, extension.required):
            yield _depends(EXTENSION, extension.id, EXTENSION, PLPGSQL_OID if required is None else required.id, "n")
        for domain in ctx.snapshot.domains():
            if domain.extension == extension.name:
                yield _depends(TYPE, domain.id, EXTENSION, extension.id, "e")


def _members(extension: Extension) -> Iterator[Record]:
    for row in pgdata.extension_types():
        if pgdata.extension_of(row.oid) == extension.name and not row.typelem:
            yield _depends(TYPE, row.oid, EXTENSION, extension.id, "e")
    for proc in pgdata.procs(extension.name):
        yield _depends(PROC, proc.oid, EXTENSION, extension.id, "e")
    for operator in pgdata.operators(extension.name):
        yield _depends(OPERATOR, operator.oid, EXTENSION, extension.id, "e")
    for cast in pgdata.casts().values():
        if pgdata.extension_of(cast.oid) == extension.name:
            yield _depends(CAST, cast.oid, EXTENSION, extension.id, "e")
    if pgdata.extension_of(UNACCENT) == extension.name:
        yield _depends(SEARCH_DICTIONARY, UNACCENT, EXTENSION, extension.id, "e")
        yield _depends(SEARCH_TEMPLATE, TEMPLATES["unaccent"], EXTENSION, extension.id, "e")
    for method, source in EXTENSION_METHODS.items():
        if source == extension.name:
            yield _depends(ACCESS_METHOD, ACCESS_METHODS[method], EXTENSION, extension.id, "e")
    for opclass in pgdata.opclasses():
        if opclass.extension == extension.name:
            yield _depends(OPCLASS, opclass.oid, EXTENSION, extension.id, "e")
            yield _depends(OPFAMILY, opclass.oid, EXTENSION, extension.id, "e")


def _routine_depends(ctx: VirtualContext, routine: Routine) -> Iterator[Record]:
    """A routine's dependencies on its schema, its parameter and result types, and the objects that it uses."""
    yield _depends(PROC, routine.id, NAMESPACE, routine.schema_id, "n")
    for oid in dict.fromkeys([*(parameter.type_oid for parameter in routine.parameters), routine.result_type]):
        for used in type_below(oid) or ([oid] if ctx.snapshot.row_type(oid) is not None else []):
            yield _depends(PROC, routine.id, TYPE, used, "n")
    if (aggregate := routine.aggregate) is not None:
        parts = sorted({aggregate.transition, aggregate.final, aggregate.state_type, *type_below(aggregate.state_type)})
        yield from _uses(ctx, PROC, routine.id, Uses((), (), tuple(oid for oid in parts if oid >= FIRST_USER_OID)))
    if routine.uses is not None:
        yield from _uses(ctx, PROC, routine.id, routine.uses, routine.bindings)
    yield from _expression_depends(ctx, PROC, routine.id, *expressions_of(routine))
    domains = {parameter.domain & ~1 for parameter in routine.parameters} | {routine.result_domain & ~1}
    for domain in sorted(domains - {0}):
        yield _depends(PROC, routine.id, TYPE, domain, "n")


def _partition_depends(ctx: VirtualContext, table: Table) -> Iterator[Record]:
    """The dependencies of a partitioned table on its key, and of a partition or child on its parent."""
    for part in () if table.partitioning is None else table.partitioning.columns:
        yield _depends(CLASS, table.id, CLASS, table.id, "i", sub=part.column_id)
        if part.own_class:
            yield _depends(CLASS, table.id, OPCLASS, part.own_class, "n")
    if table.bound is not None:
        yield _depends(CLASS, table.id, CLASS, table.bound.parent, "a")
    for parent in () if table.inheritance is None else table.inheritance.parents:
        yield _depends(CLASS, table.id, CLASS, parent, "n")
    for index in table.indexes:
        parent_index = ctx.snapshot.relation_by_id(index.parent) if index.parent else None
        if isinstance(parent_index, IndexRelation):
            pairs: list[tuple[int, int, int]] = [(CLASS, index.id, parent_index.id)]
            if index.constraint:
                pairs.append((CONSTRAINT, index.constraint_oid, parent_index.index.constraint_oid))
            for classid, child_oid, parent_oid in pairs:
                yield _depends(classid, child_oid, classid, parent_oid, "P")
                yield _depends(classid, child_oid, CLASS, table.id, "S")


def _table_depends(ctx: VirtualContext, table: Table) -> Iterator[Record]:
    yield from _partition_depends(ctx, table)
    if table.of_type:
        yield _depends(CLASS, table.id, TYPE, table.of_type, "n")
    for column in table.columns:
        text = column.generated if column.generated is not None else column.default
        if text is None or column.dropped:
            continue
        oid = column_oid(table.id, column.id)
        yield _depends(ATTRDEF, oid, CLASS, table.id, "a", refsub=column.id)
        yield from _expression_depends(ctx, ATTRDEF, oid, text)
    for index in visible_indexes(table):
        if index.constraint:
            yield _depends(CLASS, index.id, CONSTRAINT, index.constraint_oid, "i")
            owner, owner_class = index.constraint_oid, CONSTRAINT
        else:
            owner, owner_class = index.id, CLASS
        texts = [text for text in (*(part.expression for part in index.columns), index.predicate) if text is not None]
        plain = {part.column_id for part in index.columns if part.column_id} | set(index.include)
        computed = {column_id for text in texts for column_id in columns_in(table, text)}
        for column_id in sorted((plain or {0}) | computed):
            yield _depends(owner_class, owner, CLASS, table.id, "a", refsub=column_id)
        for part in index.columns:
            if own_oid(part.collation):
                yield _depends(owner_class, owner, COLLATION, own_oid(part.collation), "n")
        yield from _expression_depends(ctx, owner_class, owner, *texts)
    for oid, not_null in listed_not_nulls(ctx.snapshot, table).items():
        yield _depends(CONSTRAINT, oid, CLASS, table.id, "a", refsub=not_null.column.id)
    for check in table.checks:
        for column_id in sorted(columns_in(table, check.expression)) or (0,):
            yield _depends(CONSTRAINT, check.oid, CLASS, table.id, "a", refsub=column_id)
            if column_id:
                yield _depends(CONSTRAINT, check.oid, CLASS, table.id, "n", refsub=column_id)
        yield from _expression_depends(ctx, CONSTRAINT, check.oid, check.expression)
    for policy in table.policies:
        yield _depends(POLICY, policy.oid, CLASS, table.id, "a")
        for query in filter(None, (policy.using, policy.check)):
            yield from _query_depends(ctx, POLICY, policy.oid, query, table.id)
    for key in table.foreign_keys:
        for column_id in key.columns:
            yield _depends(CONSTRAINT, key.oid, CLASS, table.id, "a", refsub=column_id)
        for column_id in key.target_columns:
            yield _depends(CONSTRAINT, key.oid, CLASS, key.target, "n", refsub=column_id)
        target = ctx.snapshot.table_by_id(key.target)
        relied_on = None if target is None else referenced_index(target, key.target_columns)
        if relied_on is not None:
            yield _depends(CONSTRAINT, key.oid, CLASS, relied_on.id, "n")


@rows_of("pg_shdepend")
def pg_shdepend(ctx: VirtualContext) -> Iterator[Record]:
    """The owners, grantees and policy roles of this database's objects, and of all databases themselves.

    The built-in roles are omitted, because they cannot be dropped.
    """
    for classid, oid, sub, kind, roles in _role_uses(ctx.snapshot):
        for role in sorted(roles):
            if role >= FIRST_USER_OID:
                database = 0 if classid == DATABASE else ctx.snapshot.database.id
                yield {"dbid": database, **_depends(classid, oid, AUTHID, role, kind, sub)}


def _role_uses(snapshot: CatalogSnapshot) -> Iterator[tuple[int, int, int, str, set[int]]]:
    """Yield (catalog oid, object oid, column, dependency type, roles)."""
    owned: list[tuple[int, Iterable[Any]]] = [
        (CLASS, snapshot.relations()),
        (PROC, (known.routine for known in snapshot.routines)),
        (TYPE, snapshot.types()),
        (NAMESPACE, snapshot.schemas()),
        (EXTENSION, snapshot.extensions),
        (DATABASE, snapshot.databases()),
        *((TABLES[type(named)], (named,)) for named in snapshot.objects),
    ]
    for classid, objects in owned:
        for found in objects:
            yield classid, found.id, 0, "o", {found.owner}
            for column, acl in {0: getattr(found, "acl", None), **getattr(found, "column_acls", {})}.items():
                yield classid, found.id, column, "a", _roles_in_acl(acl) - {found.owner}
    for table in snapshot.tables():
        yield from ((POLICY, policy.oid, 0, "r", set(policy.roles)) for policy in table.policies)
    for number, entry in enumerate(snapshot.database.default_acls, start=1):
        yield DEFAULT_ACL, number, 0, "o", {entry.role}
        yield DEFAULT_ACL, number, 0, "a", _roles_in_acl(entry.acl) - {entry.role}


def _roles_in_acl(acl: AccessList) -> set[int]:
    return {role for grant in acl or () for role in (grant.grantee, grant.grantor)}
