"""pg_proc, pg_aggregate, pg_operator, pg_cast, pg_language."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache

from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, SUPERUSER
from shardforge.sql.catalog.expressions.form import packed_list
from shardforge.sql.catalog.privileges import list_text
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.routines import Known, inputs, operator_row, row_of
from shardforge.sql.catalog.snapshot import PG_CATALOG
from shardforge.sql.catalog.system_domains import INFORMATION_SCHEMA
from shardforge.sql.objects.identities import LANGUAGES
from shardforge.sql.stored.routines import standard_body
from shardforge.sql.types.values import Array
from shardforge.sql.virtual.base import Record, cached_rows_of, cached_rows_of_each, lines_of, rows_of
from shardforge.sql.virtual.indexes import vector
from shardforge.sql.virtual.row_cache import Divided


@cache
def _procs() -> tuple[Record, ...]:
    traits = {int(oid): _traits(*fields) for oid, *fields in lines_of("proc_traits")}
    return tuple(record | traits.get(record["oid"], {}) for record in _procs_of(""))


def _traits(cost: str, rows: str, support: str, leakproof: str, parallel: str, library: str, body: str) -> Record:
    """The pg_proc attributes of a built-in function that the binder does not need."""
    return {
        "procost": float(cost),
        "prorows": float(rows),
        "prosupport": int(support),
        "proleakproof": leakproof == "t",
        "proparallel": parallel,
        "probin": library or None,
        "prosqlbody": body or None,
    }


@cache
def _estimators() -> dict[int, tuple[int, int]]:
    """The oids of the restriction and join selectivity estimators of PostgreSQL's operators."""
    return {int(oid): (int(restrict), int(join)) for oid, restrict, join in lines_of("operator_estimators")}


@cache
def _procs_of(source: str) -> tuple[Record, ...]:
    languages = {name: oid for oid, name, *_ in LANGUAGES}
    return tuple(_proc(row, languages) for row in pgdata.procs(source))


def _proc(p: pgdata.ProcRow, languages: dict[str, int]) -> Record:
    return {
        **p._asdict(),
        "pronamespace": PG_CATALOG,
        "proowner": 10,
        "prolang": languages.get(p.prolang, 12),
        "procost": 1.0,
        "prorows": 1000.0 if p.proretset else 0.0,
        "prosupport": 0,
        "prosecdef": False,
        "proleakproof": False,
        "proparallel": "s",
        "pronargs": p.pronargs,
        "pronargdefaults": p.pronargdefaults,
        "proargtypes": vector(list(p.proargtypes)),
        "proallargtypes": Array(p.proallargtypes) if p.proallargtypes else None,
        "proargmodes": Array(p.proargmodes) if p.proargmodes else None,
        "proargnames": Array(p.proargnames) if p.proargnames else None,
        "proargdefaults": packed_list(p.defaults),
    }


@cached_rows_of("pg_proc")
def pg_proc(ctx: VirtualContext) -> Iterator[Record]:
    """All of PostgreSQL's functions. One that is not implemented here raises an error when it is called."""
    yield from _procs()
    newer = {row.oid for row in pgdata.newer_procs_in(ctx.snapshot.database.postgresql_version)}
    yield from (record for record in _procs_of(pgdata.NEWER) if record["oid"] in newer)
    for record in _procs_of(pgdata.INFORMATION_SCHEMA):
        yield {**record, "pronamespace": INFORMATION_SCHEMA}
    for extension in ctx.snapshot.extensions:
        for record in _procs_of(extension.name):
            acl = list_text(ctx.snapshot, extension.function_acls.get(record["oid"]))
            yield {**record, "pronamespace": extension.schema_id, "proowner": extension.owner, "proacl": acl}


@cached_rows_of_each("pg_proc", Divided.BY_ROUTINE)
def user_procs(ctx: VirtualContext, known: Known) -> Iterator[Record]:
    """The row of a user-defined routine."""
    languages = {name: oid for oid, name, *_ in LANGUAGES}
    routine = known.routine
    if routine.id >= FIRST_USER_OID:
        given = inputs(routine)
        yield {
            **_proc(row_of(routine, declared=True), languages),
            "pronamespace": routine.schema_id,
            "proowner": routine.owner,
            "proacl": list_text(ctx.snapshot, routine.acl),
            "procost": routine.cost,
            "prorows": routine.rows,
            "prosecdef": routine.security_definer,
            "proleakproof": routine.leakproof,
            "proparallel": routine.parallel,
            "pronargs": len(given),
            "proargtypes": vector([p.declared for p in given]),
            "prosrc": "" if routine.standard_body else routine.source,
            "probin": routine.library or None,
            "prosqlbody": standard_body(routine) if routine.standard_body else None,
            "proconfig": Array(tuple(f"{name}={value}" for name, value in routine.settings))
            if routine.settings
            else None,
        }


def _exists_in_database(ctx: VirtualContext, oid: int) -> bool:
    """Whether the database has the object's extension, or reports a version of PostgreSQL that has the object."""
    if pgdata.extension_of(oid):
        return ctx.snapshot.extensions.owner_of(oid) is not None
    return pgdata.exists_in(oid, ctx.snapshot.database.postgresql_version)


@rows_of("pg_aggregate")
def pg_aggregate(ctx: VirtualContext) -> Iterator[Record]:
    """Aggregates."""
    for a in (*pgdata.aggregates().values(), *_user_aggregates(ctx)):
        if not _exists_in_database(ctx, a.aggfnoid):
            continue
        yield {
            **a._asdict(),
            "aggcombinefn": 0,
            "aggserialfn": 0,
            "aggdeserialfn": 0,
            "aggmtransfn": 0,
            "aggminvtransfn": 0,
            "aggmfinalfn": 0,
            "aggmfinalextra": False,
            "aggfinalmodify": "r",
            "aggmfinalmodify": "r",
            "aggtransspace": 0,
            "aggmtranstype": 0,
            "aggmtransspace": 0,
        }


def _user_aggregates(ctx: VirtualContext) -> Iterator[pgdata.AggregateRow]:
    for routine, _ in ctx.snapshot.routines:
        own = routine.aggregate
        if own is not None:
            yield pgdata.AggregateRow(
                routine.id, "n", 0, own.transition, own.final, 0, own.state_type, own.initial, own.final_extra
            )


@rows_of("pg_operator")
def pg_operator(ctx: VirtualContext) -> Iterator[Record]:
    """Operators."""
    found = [(o, PG_CATALOG, SUPERUSER) for o in pgdata.operators()]
    for extension in ctx.snapshot.extensions:
        found += [(o, extension.schema_id, extension.owner) for o in pgdata.operators(extension.name)]
    found += [(operator_row(known, own), own.schema_id, own.owner) for known, own in ctx.snapshot.routines.operators()]
    for o, schema, owner in found:
        restrict, join = _estimators().get(o.oid, (0, 0))
        yield {**o._asdict(), "oprnamespace": schema, "oprowner": owner, "oprrest": restrict, "oprjoin": join}


@cached_rows_of("pg_cast")
def pg_cast(ctx: VirtualContext) -> Iterator[Record]:
    """Casts. The rows are cached, because pg_dump searches them once for each function."""
    for c in pgdata.casts().values():
        if not _exists_in_database(ctx, c.oid) or (c.castsource, c.casttarget) in ctx.snapshot.routines.casts:
            continue
        yield c._asdict()
    for function, cast in ctx.snapshot.routines.casts.values():
        yield {
            "oid": cast.oid,
            "castsource": cast.source,
            "casttarget": cast.target,
            "castfunc": function.row.oid if cast.method == "f" else 0,
            "castcontext": cast.context,
            "castmethod": cast.method,
        }


@rows_of("pg_language")
def pg_language(ctx: VirtualContext) -> Iterator[Record]:
    """Languages by PostgreSQL's names."""
    for oid, name, procedural, trusted, (handler, inline, validator) in LANGUAGES:
        yield {
            "oid": oid,
            "lanname": name,
            "lanowner": 10,
            "lanispl": procedural,
            "lanpltrusted": trusted,
            "lanplcallfoid": handler,
            "laninline": inline,
            "lanvalidator": validator,
        }
