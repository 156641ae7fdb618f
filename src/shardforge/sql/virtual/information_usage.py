"""The `*_usage` views of information_schema, which list the objects that views, checks, columns and domains use.

Each row is visible only to the owners of the used object (its `AUDIENCE`).

Source: PostgreSQL 15, chapter 37 of the manual.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from shardforge.sql.catalog.descriptors import SUPERUSER, Domain, Table, UserType, View
from shardforge.sql.catalog.expressions.uses import routines_named
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.virtual.audience import AUDIENCE, Audience, owners
from shardforge.sql.virtual.base import INFORMATION, Record, cached_rows_of
from shardforge.sql.virtual.information_objects import (
    Listed,
    columns_of,
    is_listed,
    name_of,
    named,
    of_relations,
    of_types,
    specific_name,
)
from shardforge.sql.virtual.information_types import type_names
from shardforge.sql.virtual.listings import schema_name


@cached_rows_of("view_table_usage", INFORMATION, by_relation=True)
def view_table_usage(ctx: VirtualContext) -> Iterator[Record]:
    """The relations that each view uses."""
    for view in ctx.snapshot.views():
        for used in map(ctx.snapshot.relation_by_id, view.depends_on):
            if is_listed(used):
                yield _used_by(ctx, view, used)


@cached_rows_of("view_column_usage", INFORMATION, by_relation=True)
def view_column_usage(ctx: VirtualContext) -> Iterator[Record]:
    """The columns that each view uses."""
    for view in ctx.snapshot.views():
        for oid, column_id in view.depends_on_columns:
            used = ctx.snapshot.relation_by_id(oid)
            if is_listed(used):
                for column in used.columns:
                    if column.id == column_id:
                        yield {**_used_by(ctx, view, used), "column_name": column.name}


def _used_by(ctx: VirtualContext, view: View, used: Table | View) -> Record:
    return {**name_of(ctx, "view", view), **name_of(ctx, "table", used), AUDIENCE: owners(used)}


def _calls(ctx: VirtualContext, caller: Record, oids: Iterable[int]) -> Iterator[Record]:
    for known in filter(None, map(ctx.snapshot.routines.get, sorted(oids))):
        routine = known.routine
        called = named(ctx, "specific", schema_name(ctx, routine.schema_id), specific_name(routine.name, routine.id))
        yield {**caller, **called, AUDIENCE: owners(routine)}


@cached_rows_of("view_routine_usage", INFORMATION, by_relation=True)
def view_routine_usage(ctx: VirtualContext) -> Iterator[Record]:
    """The user-defined functions that each view calls."""
    for view in ctx.snapshot.views():
        yield from _calls(ctx, name_of(ctx, "table", view), view.depends_on_routines)


@of_types("check_constraint_routine_usage")
@of_relations("check_constraint_routine_usage")
def check_constraint_routine_usage(ctx: VirtualContext, found: Listed | UserType) -> Iterator[Record]:
    """The user-defined functions that the checks of a table or domain call."""
    if isinstance(found, Table | Domain):
        for check in found.checks:
            caller = named(ctx, "constraint", schema_name(ctx, found.schema_id), check.name)
            yield from _calls(ctx, caller, routines_named(check.expression))


def _used_type(ctx: VirtualContext, oid: int) -> Record:
    """The columns that name a type, or its base type if it is a domain."""
    domain = ctx.snapshot.domain_by_id(oid)
    if domain is not None and domain.id == oid:
        oid = domain.parent or domain.type_oid
    user_type = ctx.snapshot.type_by_id(oid) or ctx.snapshot.parts.row_types.get(oid)
    return {**type_names(ctx, oid), AUDIENCE: Audience((SUPERUSER,)) if user_type is None else owners(user_type)}


@of_relations("column_udt_usage")
def column_udt_usage(ctx: VirtualContext, relation: Listed) -> Iterator[Record]:
    """The type of each column."""
    table = name_of(ctx, "table", relation)
    for column in columns_of(relation):
        yield {**table, **_used_type(ctx, column.domain or column.type_oid), "column_name": column.name}


@of_relations("column_domain_usage")
def column_domain_usage(ctx: VirtualContext, relation: Listed) -> Iterator[Record]:
    """The columns whose type is a domain."""
    table = name_of(ctx, "table", relation)
    for column in columns_of(relation):
        domain = ctx.snapshot.domain_by_id(column.domain) if column.domain else None
        if domain is not None and domain.id == column.domain:
            yield {**table, **name_of(ctx, "domain", domain), "column_name": column.name, AUDIENCE: owners(domain)}


@of_types("domain_udt_usage")
def domain_udt_usage(ctx: VirtualContext, found: UserType) -> Iterator[Record]:
    """The base type of a domain."""
    if isinstance(found, Domain):
        yield name_of(ctx, "domain", found) | _used_type(ctx, found.id)
