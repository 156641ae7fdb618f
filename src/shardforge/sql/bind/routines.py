"""Resolves a call among built-in and user-defined functions, following the search path.

A function hides those with the same argument types in later schemas. pg_catalog comes first unless the path lists it.
Functions added in PostgreSQL 16 to 18 are considered only if no other function matches the call.

A call in a stored definition, such as a view, does not follow the search path. It reuses the function that was recorded
when the definition was created. Built-in functions are grouped by source: core PostgreSQL, or an extension.

Source: PostgreSQL 15, src/backend/catalog/namespace.c (FuncnameGetCandidates).
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from shardforge.encoding.storedtypes import ROW_OIDS
from shardforge.sql import pgdata
from shardforge.sql.bind.expressions.coercion import can_coerce_all
from shardforge.sql.bind.expressions.resolution import (
    AMBIGUOUS,
    MISSING,
    Ambiguous,
    FunctionCandidate,
    Missing,
    OperatorCandidate,
    candidate,
    choose,
    deduplicated,
    function_candidates,
    operator_candidates,
    resolve_function,
    shipped_operators,
)
from shardforge.sql.bind.expressions.user_casts import considered_casts
from shardforge.sql.bind.extensions import sources, stored_name
from shardforge.sql.bind.inheritance import ancestor_types
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.catalog.bindings import Binding, Sort
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.catalog.routines import STORED_ROUTINE, operator_row, row_of
from shardforge.sql.catalog.snapshot import TEMPORARY_PREFIX, CatalogSnapshot, real_schema_name
from shardforge.sql.types.registry import is_row_type

_STORED: Final = re.compile(rf"{re.escape(STORED_ROUTINE)}(\d+)_\d+")
_NEWER: Final = frozenset({pgdata.NEWER})


def proc_row(shared: Shared, oid: int) -> pgdata.ProcRow | None:
    """The pg_proc row of a built-in or user-defined function."""
    found = pgdata.proc_by_oid(oid)
    catalog: Any = shared.catalog  # stored text can be bound without a catalog
    if found is not None or catalog is None:
        return found
    known = catalog.routines.get(oid)
    return None if known is None else known.row


def declared_row(catalog: CatalogSnapshot | None, row: pgdata.ProcRow) -> pgdata.ProcRow:
    """A function's row with the declared domains of its parameters instead of their base types."""
    known = None if catalog is None else catalog.routines.get(row.oid)
    return row if known is None else row_of(known.routine, declared=True)


def user_operators(scope: Scope, names: Sequence[str]) -> list[pgdata.OperatorRow]:
    """The user-defined operators of this name in the named schema, or on the search path."""
    catalog: Any = scope.shared.catalog
    found = [] if catalog is None else catalog.routines.operators(names[-1])
    if not found:
        return []
    schemas = {schema.id for name in _schemas(scope, names) if (schema := catalog.schema_by_name(name)) is not None}
    return [operator_row(known, operator) for known, operator in found if operator.schema_id in schemas]


def operators_on_path(scope: Scope, names: Sequence[str], kind: str) -> Iterator[OperatorCandidate]:
    """All operators of this name and `oprkind` in search path order, including shadowed ones."""
    own = scope.shared.catalog.routines.operators(names[-1])
    for schema_id, builtin_sources in _path(scope, names):
        yield from shipped_operators(names[-1], kind, builtin_sources)
        yield from operator_candidates((operator_row(*one) for one in own if one[1].schema_id == schema_id), kind)


def functions_on_path(
    scope: Scope, name: Sequence[str], count: int, names: tuple[str, ...], *, expand: bool
) -> Iterator[FunctionCandidate]:
    """All candidate functions for a call in search path order, including shadowed ones."""
    own = scope.shared.catalog.routines.named(name[-1])
    for schema_id, builtin_sources in _path(scope, name):
        usable = (candidate(one.row, count, names, expand=expand) for one in own if one.routine.schema_id == schema_id)
        yield from function_candidates(name[-1], count, names, expand, builtin_sources)
        yield from deduplicated([one for one in usable if one is not None])


def _path(scope: Scope, name: Sequence[str]) -> Iterator[tuple[int, frozenset[str]]]:
    """For each schema searched for a name, yield its oid (or 0) and the sources of its built-in objects."""
    catalog: CatalogSnapshot = scope.shared.catalog
    for entry in _schemas(scope, name):
        schema = catalog.schema_by_name(entry)
        yield 0 if schema is None else schema.id, pgdata.CORE if entry == "pg_catalog" else catalog.sources((entry,))


def operator_by_oid(catalog: CatalogSnapshot, name: str, oid: int) -> pgdata.OperatorRow | None:
    """The built-in or user-defined operator with this name and oid."""
    if (row := pgdata.operator_by_oid(oid)) is not None:
        return row
    return next((operator_row(*own) for own in catalog.routines.operators(name) if own[1].oid == oid), None)


def _schemas(scope: Scope, name: Sequence[str]) -> list[str]:
    path = list(scope.shared.env.search_path)
    if len(name) > 1:
        return [real_schema_name(name[-2], path)]
    # Skip temporary schemas, whose objects could shadow others.
    path = [entry for entry in path if not entry.startswith(TEMPORARY_PREFIX)]
    return path if "pg_catalog" in path else ["pg_catalog", *path]


def _stored(scope: Scope, oid: int, actual: tuple[int, ...]) -> FunctionCandidate | Ambiguous | Missing:
    """Resolve a call from the old storage format, which names its function by oid."""
    catalog, row = scope.shared.catalog, proc_row(scope.shared, oid)
    found = None if row is None else candidate(row, len(actual), (), expand=False)
    if found is None:
        return MISSING
    pairs = list(zip(actual, found.types, strict=True))
    is_converted = any(
        ends in catalog.routines.casts or (ends[0] in ROW_OIDS and is_row_type(ends[1])) for ends in pairs
    )
    routine = scope.shared.routine(oid)
    schema = None if routine is None else catalog.schema_by_id(routine.schema_id)
    if schema is None or is_converted or choose(actual, [found], None) is found:
        return found
    name = (schema.name, found.row.proname)
    return resolve(scope, name, actual, (), expand=False)  # ALTER TABLE has changed the type of an argument


def resolve(
    scope: Scope, name: Sequence[str], actual: tuple[int, ...], names: tuple[str, ...], *, expand: bool
) -> FunctionCandidate | Ambiguous | Missing:
    """Resolve a call to a function. If `name` is qualified, its schema must exist."""
    if scope.shared.definition.is_fixed:
        found = _resolve_recorded(scope.shared, name, actual, names, expand=expand)
    else:
        found = _resolve_as_in_15(scope, name, actual, names, expand=expand)
    if found is MISSING and (len(name) == 1 or name[-2] == "pg_catalog"):
        return resolve_function(name[-1], actual, names, expand, _NEWER, considered_casts(scope.shared))
    return found


def record_call(
    shared: Shared,
    found: FunctionCandidate,
    name: Sequence[str],
    actual: tuple[int, ...],
    names: tuple[str, ...],
    *,
    expand: bool,
) -> None:
    """Record the privilege that a call requires. If a definition is being created, also record the chosen function."""
    if found.row.oid >= FIRST_USER_OID or found.row.oid in pgdata.EXTENSION_OIDS:
        shared.env.needs.routine(found.row.oid)
    shared.definition.record(Binding(Sort.FUNCTION, tuple(name), actual, _details(names, expand), found.row.oid))


def _details(names: tuple[str, ...], expand: bool) -> tuple[str, ...]:
    return names if expand else (*names, "")


def _resolve_recorded(
    shared: Shared, name: Sequence[str], actual: tuple[int, ...], names: tuple[str, ...], *, expand: bool
) -> FunctionCandidate | Ambiguous | Missing:
    """The function that a stored call was bound to, or another overload if ALTER TABLE has changed a type."""
    known = shared.definition.recall(Sort.FUNCTION, name, actual, _details(names, expand))
    if known is not None:
        row = proc_row(shared, known.oid)
        return (None if row is None else candidate(row, len(actual), names, expand=expand)) or MISSING
    rows = {row.oid: row for oid in shared.definition.overloads(Sort.FUNCTION, name) for row in _siblings(shared, oid)}
    if len(name) == 1 or name[-2] == "pg_catalog":
        rows |= {row.oid: row for row in pgdata.procs_named(name[-1])}
    usable = (candidate(row, len(actual), names, expand=expand) for row in rows.values())
    return choose(actual, [one for one in usable if one is not None], considered_casts(shared))


def _siblings(shared: Shared, oid: int) -> Sequence[pgdata.ProcRow]:
    """A function and its overloads in the same schema or extension."""
    own, row = shared.routine(oid), pgdata.proc_by_oid(oid)
    if own is None:
        return () if row is None else pgdata.procs_named(row.proname, frozenset({pgdata.source_of(oid)}))
    return [known.row for known in shared.catalog.routines.named(own.name) if known.routine.schema_id == own.schema_id]


def _resolve_as_in_15(
    scope: Scope, name: Sequence[str], actual: tuple[int, ...], names: tuple[str, ...], *, expand: bool
) -> FunctionCandidate | Ambiguous | Missing:
    catalog: Any = scope.shared.catalog
    stored_call = _STORED.fullmatch(".".join(name)) if len(name) > 1 else None
    if stored_call is not None:
        return _stored(scope, int(stored_call[1]), actual)
    own = [] if catalog is None else catalog.routines.named(name[-1])
    casts = considered_casts(scope.shared)
    if not own or scope.shared.definition.is_spelled:
        stored = pgdata.proc_by_oid(stored_name(name))
        proc_name = name[-1] if stored is None else stored.proname
        builtin_sources = sources(scope.shared, name) if stored is None else frozenset({pgdata.source_of(stored.oid)})
        built_in = resolve_function(proc_name, actual, names, expand, builtin_sources, casts)
        if built_in is MISSING and stored is not None:  # ALTER TABLE has changed the type of an argument
            return resolve_function(proc_name, actual, names, expand, pgdata.CORE, casts)
        if not own or (len(name) == 1 and built_in is not MISSING):  # 0.5.0 stored some WHEN clauses verbatim
            return built_in
    by_types: dict[tuple[int, ...], FunctionCandidate] = {}
    for one in functions_on_path(scope, name, len(actual), names, expand=expand):
        if by_types.setdefault(one.types, one).row.oid in pgdata.LATER_VECTOR_OIDS:
            by_types[one.types] = one
    found = choose(actual, list(by_types.values()), casts)
    if found is not MISSING:
        return found
    # A child table's row can be passed where its parent's row type is expected.
    taken = [[given, *ancestor_types(catalog, given)] for given in actual]
    fitting = [
        one
        for one in by_types.values()
        if can_coerce_all(
            [own if own in fit else fit[0] for own, fit in zip(one.types, taken, strict=True)], one.types, casts
        )
    ]
    return MISSING if not fitting else fitting[0] if len(fitting) == 1 and not fitting[0].has_twin else AMBIGUOUS
