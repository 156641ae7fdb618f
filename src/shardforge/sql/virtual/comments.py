"""pg_description and pg_shdescription: the comments on objects."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any, Final

from shardforge.sql.catalog.descriptors import Domain, RowType, Table, UserType, View
from shardforge.sql.catalog.kinds import CLASS, CONSTRAINT, KINDS, LARGE_OBJECT, Descriptor
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.routines import Known
from shardforge.sql.catalog.snapshot import PG_TOAST
from shardforge.sql.objects.addresses import address_of, implied
from shardforge.sql.stored.listed_not_nulls import listed_not_nulls
from shardforge.sql.virtual.base import Record, cached_rows_of, cached_rows_of_each, lines_of, rows_of
from shardforge.sql.virtual.row_cache import Divided

_COMMENTED_PARTS: Final = [kind.field for kind in KINDS if kind.field and hasattr(kind.struct, "comment")]
"""The fields of descriptors whose items store their own comment."""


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


@cached_rows_of_each("pg_description", Divided.BY_SCHEMA)
@cached_rows_of_each("pg_description", Divided.BY_NAMED_OBJECT)
@cached_rows_of_each("pg_description", Divided.BY_TYPE)
@cached_rows_of_each("pg_description", Divided.BY_ROUTINE)
@cached_rows_of_each("pg_description", Divided.BY_RELATION)
def comments(ctx: VirtualContext, found: Descriptor | Known) -> Iterator[Record]:
    """The comments on one descriptor and its parts."""
    holder = found.routine if isinstance(found, Known) else found
    objects: list[Any] = [holder, *(part for field in _COMMENTED_PARTS for part in getattr(holder, field, ()))]
    for one in objects:
        if one.comment is not None:
            address = address_of(one)
            yield from _comment_row(address.oid, address.catalog, one.comment)
    if isinstance(holder, Table | View | UserType) and holder.implied_comments:
        # A materialized view that was restored as a plain table keeps the entry for its former rule.
        for key, address in implied(holder).items():
            yield from _comment_row(address.oid, address.catalog, holder.implied_comments.get(key))
    if isinstance(holder, Table | View):
        for trigger in holder.triggers:
            yield from _comment_row(trigger.oid, CONSTRAINT, trigger.constraint_comment)
    if isinstance(holder, RowType):
        for column_id, text in holder.column_comments.items():
            if holder.schema_id == PG_TOAST:
                yield from _comment_row(column_id, LARGE_OBJECT, text)
            else:
                yield from _comment_row(holder.id, CLASS, text, column_id)
    if isinstance(holder, Domain):
        for oid, text in holder.constraint_comments.items():
            yield from _comment_row(oid, CONSTRAINT, text)
    elif isinstance(holder, Table) and holder.constraint_comments:
        oids = {index.name: index.constraint_oid for index in holder.indexes if index.constraint}
        oids |= {check.name: check.oid for check in holder.checks}
        oids |= {key.name: key.oid for key in holder.foreign_keys}
        oids |= {one.name: oid for oid, one in listed_not_nulls(ctx.snapshot, holder).items()}
        for name, oid in oids.items():
            yield from _comment_row(oid, CONSTRAINT, holder.constraint_comments.get(name))


@cached_rows_of("pg_description")
def extension_comments(ctx: VirtualContext) -> Iterator[Record]:
    """The comments on extensions."""
    for extension in ctx.snapshot.extensions:
        yield from comments(ctx, extension)


@rows_of("pg_shdescription")
def pg_shdescription(ctx: VirtualContext) -> Iterator[Record]:
    """The comments on databases and roles."""
    for shared in (*ctx.snapshot.databases(), *ctx.snapshot.roles()):
        yield from comments(ctx, shared)
