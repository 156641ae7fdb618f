"""information_schema: routines, their parameters, and what their bodies use.

Source: PostgreSQL 15, src/backend/catalog/information_schema.sql.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from typing import Final

from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import (
    SUPERUSER,
    Routine,
    Sequence,
    Table,
    View,
)
from shardforge.sql.catalog.expressions.contexts import expressions_of
from shardforge.sql.catalog.expressions.uses import relations_named, routines_named
from shardforge.sql.catalog.privileges import may_call
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.roles import MONITOR
from shardforge.sql.catalog.routines import INPUT_MODES, extension_function, row_of
from shardforge.sql.stored.printer import Style, expression_text
from shardforge.sql.virtual.audience import (
    AUDIENCE,
    Audience,
    acts_as,
    holders,
    owners,
)
from shardforge.sql.virtual.base import INFORMATION, Record, reader_of, rows_of, wanted_schemas
from shardforge.sql.virtual.information_objects import (
    is_listed,
    name_of,
    named,
    specific_name,
    yes_no,
)
from shardforge.sql.virtual.information_types import type_names
from shardforge.sql.virtual.listings import schema_name

_KINDS: Final = {"f": "FUNCTION", "p": "PROCEDURE"}
_MODES: Final = {"i": "IN", "v": "IN", "o": "OUT", "t": "OUT", "b": "INOUT"}


def built_in_procs(ctx: VirtualContext) -> Iterator[tuple[str, pgdata.ProcRow]]:
    """Yield (schema, pg_proc row) for the routines of PostgreSQL and of the database's extensions."""
    sources = {"": "pg_catalog", pgdata.INFORMATION_SCHEMA: INFORMATION}
    sources |= {extension.name: schema_name(ctx, extension.schema_id) for extension in ctx.snapshot.extensions}
    built_in: list[tuple[str, Iterable[pgdata.ProcRow]]] = [
        (schema, pgdata.procs(source)) for source, schema in sources.items()
    ]
    built_in.append(("pg_catalog", pgdata.newer_procs_in(ctx.snapshot.database.postgresql_version)))
    for schema, rows in built_in:
        if ctx.wanted is None or schema in ctx.wanted[1]:
            yield from ((schema, row) for row in rows)


def procs(ctx: VirtualContext) -> Iterator[tuple[str, pgdata.ProcRow, Routine | None]]:
    """Yield (schema, pg_proc row, descriptor) for the built-in and the user-defined routines."""
    yield from ((schema, row, None) for schema, row in built_in_procs(ctx))
    for routine in _wanted_routines(ctx):
        yield schema_name(ctx, routine.schema_id), row_of(routine, declared=True), routine


def _wanted_routines(ctx: VirtualContext) -> Iterator[Routine]:
    """The user-defined routines in the schemas that a query filters on."""
    return (routine for schema in wanted_schemas(ctx) for routine in ctx.snapshot.routines.of_schema(schema.id))


def callers(ctx: VirtualContext, row: pgdata.ProcRow, routine: Routine | None) -> Audience | None:
    """Return the roles that may see a routine's rows, which are those that own or may call it. None means all roles."""
    if secured := routine or extension_function(ctx.snapshot.extensions, row.oid):
        return holders(secured, "X")
    if may_call(row.proname, ()):
        return None
    return Audience((SUPERUSER, MONITOR) if may_call(row.proname, (MONITOR,)) else (SUPERUSER,))


def routine_names(ctx: VirtualContext, schema: str, name: str, oid: int) -> Record:
    """The columns that name a routine."""
    return named(ctx, "specific", schema, specific_name(name, oid)) | named(ctx, "routine", schema, name)


@rows_of("routines", INFORMATION)
def routines(ctx: VirtualContext) -> Iterator[Record]:
    """Functions, procedures and aggregates."""
    result_of = cache(partial(type_names, ctx, prefix="type_udt"))
    for schema, row, routine in procs(ctx):
        source = "" if routine is not None and routine.standard_body else row.prosrc
        procedure = row.prokind == "p"
        yield {
            **routine_names(ctx, schema, row.proname, row.oid),
            **({} if procedure else result_of(row.prorettype)),
            "routine_type": _KINDS.get(row.prokind),
            "dtd_identifier": None if procedure else "0",
            "routine_body": "SQL" if row.prolang == "sql" else "EXTERNAL",
            "routine_definition": source if acts_as(ctx, routine.owner if routine else SUPERUSER) else None,
            "external_name": row.prosrc if row.prolang == "c" else None,
            "external_language": row.prolang.upper(),
            "parameter_style": "GENERAL",
            "is_deterministic": yes_no(row.provolatile == "i"),
            "sql_data_access": "MODIFIES",
            "is_null_call": None if procedure else yes_no(row.proisstrict),
            "schema_level_routine": "YES",
            "max_dynamic_result_sets": 0,
            "security_type": "DEFINER" if routine is not None and routine.security_definer else "INVOKER",
            "as_locator": "NO",
            "is_udt_dependent": "NO",
            AUDIENCE: callers(ctx, row, routine),
        }


@rows_of("parameters", INFORMATION)
def parameters(ctx: VirtualContext) -> Iterator[Record]:
    """The parameters of every routine, and the columns of RETURNS TABLE."""
    type_of = cache(partial(type_names, ctx))
    print_default = partial(expression_text, reader_of(ctx), style=Style(lines=False))
    for schema, row, routine in procs(ctx):
        specific = named(ctx, "specific", schema, specific_name(row.proname, row.oid))
        specific[AUDIENCE] = callers(ctx, row, routine)
        types = row.proallargtypes or row.proargtypes
        modes = row.proargmodes or ("i",) * len(types)
        inputs = [position for position, mode in enumerate(modes) if mode in INPUT_MODES]
        default_texts = row.defaults if acts_as(ctx, routine.owner if routine else SUPERUSER) else ()
        defaults = dict(zip(reversed(inputs), reversed(default_texts), strict=False))
        for position, (type_oid, mode) in enumerate(zip(types, modes, strict=True)):
            yield {
                **specific,
                **type_of(type_oid),
                "ordinal_position": position + 1,
                "parameter_mode": _MODES[mode],
                "is_result": "NO",
                "as_locator": "NO",
                "parameter_name": (row.proargnames[position] or None) if row.proargnames else None,
                "dtd_identifier": str(position + 1),
                "parameter_default": print_default(defaults[position]) if position in defaults else None,
            }


# ---- what routines use ---------------------------------------------------------------------------


def _own(ctx: VirtualContext) -> Iterator[tuple[Routine, Record]]:
    """The user-defined routines, each with the columns that name it."""
    for routine in _wanted_routines(ctx):
        yield routine, routine_names(ctx, schema_name(ctx, routine.schema_id), routine.name, routine.id)


def _in_defaults(routine: Routine, named: Callable[[str], frozenset[int]]) -> set[int]:
    return {oid for text in expressions_of(routine) for oid in named(text)}


def _relations_used(ctx: VirtualContext, routine: Routine) -> Iterator[Table | View | Sequence]:
    for oid in sorted(_in_defaults(routine, relations_named).union(routine.uses.relations if routine.uses else ())):
        found = ctx.snapshot.relation_by_id(oid)
        if isinstance(found, Table | View | Sequence):
            yield found


@rows_of("routine_routine_usage", INFORMATION)
def routine_routine_usage(ctx: VirtualContext) -> Iterator[Record]:
    """The functions that a routine calls in its defaults or its SQL-standard body."""
    for routine, identity in _own(ctx):
        for oid in sorted(_in_defaults(routine, routines_named).union(routine.uses.others if routine.uses else ())):
            known = ctx.snapshot.routines.get(oid)
            if known is not None and known.routine.kind in _KINDS:
                schema = schema_name(ctx, known.routine.schema_id)
                called = named(ctx, "routine", schema, specific_name(known.routine.name, oid))
                yield {**identity, **called, AUDIENCE: owners(known.routine)}


@rows_of("routine_sequence_usage", INFORMATION)
def routine_sequence_usage(ctx: VirtualContext) -> Iterator[Record]:
    """The sequences that a routine references in its defaults or its SQL-standard body."""
    for routine, identity in _own(ctx):
        for used in _relations_used(ctx, routine):
            if isinstance(used, Sequence):
                yield {**identity, **name_of(ctx, "sequence", used), AUDIENCE: owners(used)}


@rows_of("routine_table_usage", INFORMATION)
def routine_table_usage(ctx: VirtualContext) -> Iterator[Record]:
    """The tables and views that a routine references in its defaults or its SQL-standard body."""
    for routine, identity in _own(ctx):
        for used in _relations_used(ctx, routine):
            if is_listed(used):
                yield {**identity, **name_of(ctx, "table", used), AUDIENCE: owners(used)}


@rows_of("routine_column_usage", INFORMATION)
def routine_column_usage(ctx: VirtualContext) -> Iterator[Record]:
    """The columns that an SQL-standard body references."""
    for routine, identity in _own(ctx):
        for oid, column_id in routine.uses.columns if routine.uses else ():
            used = ctx.snapshot.relation_by_id(oid)
            if is_listed(used):
                name = next(column.name for column in used.columns if column.id == column_id)
                yield {**identity, **name_of(ctx, "table", used), "column_name": name, AUDIENCE: owners(used)}
