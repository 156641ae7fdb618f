"""pg_description and pg_shdescription: the comments on objects."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache

from shardforge.sql.catalog.descriptors import (
    FIRST_USER_OID,
    Domain,
    Schema,
    Table,
    UserType,
    View,
)
from shardforge.sql.catalog.kinds import (
    AUTHID,
    CAST,
    CLASS,
    CONSTRAINT,
    DATABASE,
    EXTENSION,
    LARGE_OBJECT,
    NAMESPACE,
    OPERATOR,
    POLICY,
    PROC,
    REWRITE,
    TRIGGER,
    TYPE,
    declared_kind,
)
from shardforge.sql.catalog.named_objects import (
    NamedObject,
)
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.routines import Known
from shardforge.sql.catalog.snapshot import PG_TOAST
from shardforge.sql.stored.listed_not_nulls import listed_not_nulls
from shardforge.sql.stored.rules import ruled
from shardforge.sql.virtual.base import Record, cached_rows_of, cached_rows_of_each, lines_of, rows_of
from shardforge.sql.virtual.row_cache import Divided


def _comment_row(objoid: int, classoid: int, text: str | None, sub: int = 0) -> Iterator[Record]:
    if text is not None:
        yield {"objoid": objoid, "classoid": classoid, "objsubid": sub, "description": text}


@cache
def system_descriptions() -> dict[tuple[int, int], str]:
    """(catalog oid, object oid) -> PostgreSQL's own description of a type, function, operator, ..."""
    return {(int(f[1]), int(f[0])): f[2] for f in lines_of("pg_description")}


@cached_rows_of("pg_description")
def pg_description(ctx: VirtualContext) -> Iterator[Record]:
    """PostgreSQL's descriptions of its own objects."""
    for (classoid, objoid), text in system_descriptions().items():
        yield from _comment_row(objoid, classoid, text)


@cached_rows_of("pg_description", by_relation=True)
def relation_comments(ctx: VirtualContext) -> Iterator[Record]:
    """The comments on relations and on their columns, indexes, constraints, policies, rules and triggers."""
    for relation in ctx.snapshot.relations():
        yield from _comment_row(relation.id, CLASS, relation.comment)
        if isinstance(relation, (Table, View)):
            for column_id, text in relation.column_comments.items():
                if relation.schema_id == PG_TOAST:
                    yield from _comment_row(column_id, LARGE_OBJECT, text)
                else:
                    yield from _comment_row(relation.id, CLASS, text, column_id)
        if isinstance(relation, Table):
            for index in relation.indexes:
                yield from _comment_row(index.id, CLASS, index.comment)
            oids = {i.name: i.constraint_oid for i in relation.indexes if i.constraint}
            oids |= {c.name: c.oid for c in relation.checks}
            oids |= {k.name: k.oid for k in relation.foreign_keys}
            oids |= {one.name: oid for oid, one in listed_not_nulls(ctx.snapshot, relation).items()}
            for name, oid in oids.items():
                yield from _comment_row(oid, CONSTRAINT, relation.constraint_comments.get(name))
            for policy in relation.policies:
                yield from _comment_row(policy.oid, POLICY, policy.comment)
    for _, rule in ruled(ctx.snapshot):
        yield from _comment_row(rule.oid, REWRITE, rule.comment)
    for owner in ctx.snapshot.triggered():
        for trigger in owner.triggers:
            yield from _comment_row(trigger.oid, TRIGGER, trigger.comment)


@cached_rows_of_each("pg_description", Divided.BY_ROUTINE)
def routine_comments(ctx: VirtualContext, known: Known) -> Iterator[Record]:
    """The comments of a routine, and of the operators and casts that call it."""
    if known.routine.id >= FIRST_USER_OID:
        yield from _comment_row(known.routine.id, PROC, known.routine.comment)
    for operator in known.routine.operators:
        yield from _comment_row(operator.oid, OPERATOR, operator.comment)
    for cast in known.routine.casts:
        yield from _comment_row(cast.oid, CAST, cast.comment)


@cached_rows_of_each("pg_description", Divided.BY_TYPE)
def type_comments(ctx: VirtualContext, found: UserType) -> Iterator[Record]:
    """The comments of a type, and of a domain's constraints."""
    yield from _comment_row(found.id, TYPE, found.comment)
    if isinstance(found, Domain):
        for oid, text in found.constraint_comments.items():
            yield from _comment_row(oid, CONSTRAINT, text)


@cached_rows_of_each("pg_description", Divided.BY_NAMED_OBJECT)
def named_comment(ctx: VirtualContext, named: NamedObject) -> Iterator[Record]:
    """The comment of a collation, a publication or another named object."""
    return _comment_row(named.id, declared_kind(named).catalog, named.comment)


@cached_rows_of("pg_description")
def extension_comments(ctx: VirtualContext) -> Iterator[Record]:
    """The comments of extensions."""
    for extension in ctx.snapshot.extensions:
        yield from _comment_row(extension.id, EXTENSION, extension.comment)


@cached_rows_of_each("pg_description", Divided.BY_SCHEMA)
def schema_comment(ctx: VirtualContext, schema: Schema) -> Iterator[Record]:
    """The comment of a schema."""
    return _comment_row(schema.id, NAMESPACE, schema.comment)


@rows_of("pg_shdescription")
def pg_shdescription(ctx: VirtualContext) -> Iterator[Record]:
    """Comments of databases and roles."""
    for database in ctx.snapshot.databases():
        yield from _comment_row(database.id, DATABASE, database.comment)
    for role in ctx.snapshot.roles():
        yield from _comment_row(role.id, AUTHID, role.comment)
