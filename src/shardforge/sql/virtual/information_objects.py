"""Helpers that select the objects that information_schema lists, and build the columns that name them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TypeGuard

from shardforge.sql.catalog.descriptors import Column, Sequence, Table, UserType, View, fields_of
from shardforge.sql.catalog.named_objects import Collation
from shardforge.sql.catalog.relations import VirtualContext, VirtualTable
from shardforge.sql.catalog.system_domains import INFORMATION_DOMAINS
from shardforge.sql.virtual.base import INFORMATION, MakeOfOne, Record, cached_rows_of, cached_rows_of_each
from shardforge.sql.virtual.listings import schema_name
from shardforge.sql.virtual.row_cache import Divided

Listed = Table | View | VirtualTable


def yes_no(value: object) -> str:
    """A boolean as the SQL standard's YES or NO."""
    return "YES" if value else "NO"


def is_listed(relation: object) -> TypeGuard[Table | View]:
    """Whether this is a user table or view. Materialized views are not part of the standard."""
    return isinstance(relation, View) or (isinstance(relation, Table) and relation.query is None)


def columns_of(relation: Listed) -> tuple[Column, ...]:
    """The columns that are neither dropped nor hidden."""
    return relation.columns if isinstance(relation, VirtualTable) else fields_of(relation)


def named(ctx: VirtualContext, prefix: str, schema: str, name: str) -> Record:
    """The three columns with this prefix that name an object."""
    return {f"{prefix}_catalog": ctx.snapshot.database.name, f"{prefix}_schema": schema, f"{prefix}_name": name}


def name_of(ctx: VirtualContext, prefix: str, found: Listed | Sequence | UserType | Collation) -> Record:
    """The three columns with this prefix that name a catalog object, taking the schema and name from the object."""
    schema = found.schema if isinstance(found, VirtualTable) else schema_name(ctx, found.schema_id)
    return named(ctx, prefix, schema, found.name)


def specific_name(name: str, oid: int) -> str:
    """The specific name, which distinguishes a routine from its overloads."""
    suffix = f"_{oid}"
    return name.encode()[: 63 - len(suffix)].decode(errors="ignore") + suffix


def of_relations(view: str) -> Callable[[MakeOfOne], MakeOfOne]:
    """Register a function that generates the cached rows for each table or view, system or user-defined."""

    def register(make: MakeOfOne) -> MakeOfOne:
        @cached_rows_of(view, INFORMATION)
        def built_in(ctx: VirtualContext) -> Iterator[Record]:
            return (record for table in ctx.snapshot.virtual.values() for record in make(ctx, table))

        @cached_rows_of(view, INFORMATION, by_relation=True)
        def stored(ctx: VirtualContext) -> Iterator[Record]:
            return (record for one in ctx.snapshot.relations() if is_listed(one) for record in make(ctx, one))

        return make

    return register


def of_types(view: str) -> Callable[[MakeOfOne], MakeOfOne]:
    """Register a function that generates the cached rows for each user-defined type and information_schema domain."""

    def register(make: MakeOfOne) -> MakeOfOne:
        @cached_rows_of(view, INFORMATION)
        def built_in(ctx: VirtualContext) -> Iterator[Record]:
            return (record for domain in INFORMATION_DOMAINS for record in make(ctx, domain))

        return cached_rows_of_each(view, Divided.BY_TYPE, INFORMATION)(make)

    return register
