"""pg_depend and pg_shdepend, which list the edges of `objects.graph`. pg_dump orders its output by pg_depend."""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.catalog.kinds import DATABASE, Descriptor
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.routines import Known
from shardforge.sql.objects.graph import Edge, dependencies, role_dependencies
from shardforge.sql.stored.references import NORMAL, REPLACEABLE, REQUIRED
from shardforge.sql.virtual.base import Record, cached_rows_of, cached_rows_of_each, rows_of
from shardforge.sql.virtual.row_cache import Divided


def _row(edge: Edge) -> Record:
    dependent, referenced = edge.dependent.shown(), edge.referenced.shown()
    return {
        "classid": dependent.catalog,
        "objid": dependent.oid,
        "objsubid": dependent.column,
        "refclassid": referenced.catalog,
        "refobjid": referenced.oid,
        "refobjsubid": referenced.column,
        "deptype": NORMAL if edge.type == REPLACEABLE else edge.type,
    }


@cached_rows_of_each("pg_depend", Divided.BY_NAMED_OBJECT)
@cached_rows_of_each("pg_depend", Divided.BY_TYPE)
@cached_rows_of_each("pg_depend", Divided.BY_ROUTINE)
@cached_rows_of_each("pg_depend", Divided.BY_RELATION)
def pg_depend(ctx: VirtualContext, found: Descriptor | Known) -> Iterator[Record]:
    """The dependencies of one descriptor and its parts."""
    edges = dependencies(ctx.snapshot, found.routine if isinstance(found, Known) else found)
    return (_row(edge) for edge in edges if edge.type != REQUIRED)


@cached_rows_of("pg_depend")
def database_depends(ctx: VirtualContext) -> Iterator[Record]:
    """The dependencies of extensions, of their members, and of default privileges."""
    for holder in (*ctx.snapshot.extensions, ctx.snapshot.database):
        yield from pg_depend(ctx, holder)


@rows_of("pg_shdepend")
def pg_shdepend(ctx: VirtualContext) -> Iterator[Record]:
    """The owners, grantees and policy roles of this database's objects, and of all databases themselves.

    The built-in roles are omitted, because they cannot be dropped.
    """
    catalog = ctx.snapshot
    for edge in role_dependencies(catalog, (*catalog.descriptors(), *catalog.databases())):
        yield {"dbid": 0 if edge.dependent.catalog == DATABASE else catalog.database.id, **_row(edge)}
