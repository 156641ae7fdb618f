"""information_schema: routines, their parameters, and what their bodies use.

Source: PostgreSQL 15, src/backend/catalog/information_schema.sql.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache, partial
from typing import Final

from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import Routine, Sequence, Table, View
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.routines import INPUT_MODES, row_of
from shardforge.sql.catalog.typenames import relations_named, routines_named
from shardforge.sql.virtual.base import Record, reader_of, rows_of, wanted_schemas
from shardforge.sql.virtual.information_tables import INFORMATION, yes_no
from shardforge.sql.virtual.information_types import type_names
from shardforge.sql.virtual.listings import schema_name

_KINDS: Final = {"f": "FUNCTION", "p": "PROCEDURE"}
_MODES: Final = {"i": "IN", "v": "IN", "o": "OUT", "t": "OUT", "b": "INOUT"}


def _procs(ctx: VirtualContext) -> Iterator[tuple[str, pgdata.ProcRow]]:
    """(schema, row of pg_proc) of the routines of PostgreSQL, of the database's extensions, and of its users."""
    sources = {"": "pg_catalog", pgdata.INFORMATION_SCHEMA: INFORMATION}
    sources |= {extension.name: schema_name(ctx, extension.schema_id) for extension in ctx.snapshot.extensions}
    built_in: list[tuple[str, Iterable[pgdata.ProcRow]]] = [
        (schema, pgdata.procs(source)) for source, schema in sources.items()
    ]
    built_in.append(("pg_catalog", pgdata.newer_procs_in(ctx.snapshot.database.postgresql_version)))
    for schema, rows in built_in:
        if ctx.wanted is None or schema in ctx.wanted[1]:
            yield from ((schema, row) for row in rows)
    for routine in _wanted_routines(ctx):
        yield schema_name(ctx, routine.schema_id), row_of(routine, declared=True)


def _wanted_routines(ctx: VirtualContext) -> Iterator[Routine]:
    """The routines of users in the schemas that a query wants."""
    return (routine for schema in wanted_schemas(ctx) for routine in ctx.snapshot.routines.of_schema(schema.id))


def _named(ctx: VirtualContext, prefix: str, schema: str, name: str) -> Record:
    return {f"{prefix}_catalog": ctx.snapshot.database.name, f"{prefix}_schema": schema, f"{prefix}_name": name}


def _specific_name(name: str, oid: int) -> str:
    suffix = f"_{oid}"
    return name.encode()[: 63 - len(suffix)].decode(errors="ignore") + suffix


def _identity(ctx: VirtualContext, schema: str, name: str, oid: int) -> Record:
    return _named(ctx, "specific", schema, _specific_name(name, oid)) | _named(ctx, "routine", schema, name)


@rows_of("routines", INFORMATION)
def routines(ctx: VirtualContext) -> Iterator[Record]:
    """Functions, procedures and aggregates."""
    result_of = cache(partial(type_names, ctx, prefix="type_udt"))
    for schema, row in _procs(ctx):
        known = ctx.snapshot.routines.get(row.oid)
        own = None if known is None else known.routine
        procedure = row.prokind == "p"
        yield {
            **_identity(ctx, schema, row.proname, row.oid),
            **({} if procedure else result_of(row.prorettype)),
            "routine_type": _KINDS.get(row.prokind),
            "dtd_identifier": None if procedure else "0",
            "routine_body": "SQL" if row.prolang == "sql" else "EXTERNAL",
            "routine_definition": "" if own is not None and own.standard_body else row.prosrc,
            "external_name": row.prosrc if row.prolang == "c" else None,
            "external_language": row.prolang.upper(),
            "parameter_style": "GENERAL",
            "is_deterministic": yes_no(row.provolatile == "i"),
            "sql_data_access": "MODIFIES",
            "is_null_call": None if procedure else yes_no(row.proisstrict),
            "schema_level_routine": "YES",
            "max_dynamic_result_sets": 0,
            "security_type": "DEFINER" if own is not None and own.security_definer else "INVOKER",
            "as_locator": "NO",
            "is_udt_dependent": "NO",
        }


@rows_of("parameters", INFORMATION)
def parameters(ctx: VirtualContext) -> Iterator[Record]:
    """The parameters of every routine, and the columns of RETURNS TABLE."""
    type_of = cache(partial(type_names, ctx))
    visible = reader_of(ctx).visible
    for schema, row in _procs(ctx):
        specific = _named(ctx, "specific", schema, _specific_name(row.proname, row.oid))
        types = row.proallargtypes or row.proargtypes
        modes = row.proargmodes or ("i",) * len(types)
        inputs = [place for place, mode in enumerate(modes) if mode in INPUT_MODES]
        defaults = dict(zip(reversed(inputs), reversed(row.defaults), strict=False))
        for place, (type_oid, mode) in enumerate(zip(types, modes, strict=True)):
            yield {
                **specific,
                **type_of(type_oid),
                "ordinal_position": place + 1,
                "parameter_mode": _MODES[mode],
                "is_result": "NO",
                "as_locator": "NO",
                "parameter_name": (row.proargnames[place] or None) if row.proargnames else None,
                "dtd_identifier": str(place + 1),
                "parameter_default": visible(defaults[place]) if place in defaults else None,
            }


# ---- what routines use ---------------------------------------------------------------------------


def _own(ctx: VirtualContext) -> Iterator[tuple[Routine, Record]]:
    """The routines of users, each with the columns that name it."""
    for routine in _wanted_routines(ctx):
        yield routine, _identity(ctx, schema_name(ctx, routine.schema_id), routine.name, routine.id)


def _defaults(routine: Routine) -> str:
    return " ".join(parameter.default or "" for parameter in routine.parameters)


def _relations_used(ctx: VirtualContext, routine: Routine) -> Iterator[Table | View | Sequence]:
    for oid in sorted(relations_named(_defaults(routine)).union(routine.uses.relations if routine.uses else ())):
        found = ctx.snapshot.relation_by_id(oid)
        if isinstance(found, Table | View | Sequence):
            yield found


@rows_of("routine_routine_usage", INFORMATION)
def routine_routine_usage(ctx: VirtualContext) -> Iterator[Record]:
    """The functions that a routine calls in its defaults, or in a body of SQL's standard."""
    for routine, identity in _own(ctx):
        for oid in sorted(routines_named(_defaults(routine)).union(routine.uses.others if routine.uses else ())):
            known = ctx.snapshot.routines.get(oid)
            if known is not None and known.routine.kind in _KINDS:
                schema = schema_name(ctx, known.routine.schema_id)
                yield identity | _named(ctx, "routine", schema, _specific_name(known.routine.name, oid))


@rows_of("routine_sequence_usage", INFORMATION)
def routine_sequence_usage(ctx: VirtualContext) -> Iterator[Record]:
    """The sequences that a routine names there."""
    for routine, identity in _own(ctx):
        for used in _relations_used(ctx, routine):
            if isinstance(used, Sequence):
                yield identity | _named(ctx, "sequence", schema_name(ctx, used.schema_id), used.name)


@rows_of("routine_table_usage", INFORMATION)
def routine_table_usage(ctx: VirtualContext) -> Iterator[Record]:
    """The tables and views that a routine names there."""
    for routine, identity in _own(ctx):
        for used in _relations_used(ctx, routine):
            if not isinstance(used, Sequence):
                yield identity | _named(ctx, "table", schema_name(ctx, used.schema_id), used.name)


@rows_of("routine_column_usage", INFORMATION)
def routine_column_usage(ctx: VirtualContext) -> Iterator[Record]:
    """The columns that a body of SQL's standard names."""
    for routine, identity in _own(ctx):
        for oid, column_id in routine.uses.columns if routine.uses else ():
            used = ctx.snapshot.relation_by_id(oid)
            if isinstance(used, Table | View):
                name = next(column.name for column in used.columns if column.id == column_id)
                table = _named(ctx, "table", schema_name(ctx, used.schema_id), used.name)
                yield {**identity, **table, "column_name": name}
