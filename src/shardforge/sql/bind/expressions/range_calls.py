"""Resolves the constructor functions of user-defined range types, such as `floatrange(1, 2)`.

They are the constructors of int4range with the types substituted, so they need no pg_proc rows of their own.

Source: PostgreSQL 15, src/backend/commands/typecmds.c (makeRangeConstructors, makeMultirangeConstructors).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache

from shardforge.encoding.storedtypes import RANGE_OIDS, multirange_of, range_of, subtype_of
from shardforge.sql import pgdata
from shardforge.sql.bind.expressions.resolution import FunctionCandidate, candidate, choose
from shardforge.sql.bind.expressions.user_casts import considered_casts
from shardforge.sql.bind.extensions import stored_type_name
from shardforge.sql.bind.scope import Scope
from shardforge.sql.bind.typenames import record_type, user_type
from shardforge.sql.types import oids
from shardforge.sql.types.registry import type_by_oid


@cache
def _constructors(oid: int) -> tuple[pgdata.ProcRow, ...]:
    """The constructors of a user-defined range or multirange type."""
    ranges = range_of(oid)
    template = multirange_of(oids.INT4RANGE) if ranges else oids.INT4RANGE
    below = ranges or subtype_of(oid)
    known = {oids.INT4: below, oids.INT4RANGE: below, type_by_oid(oids.INT4RANGE).array: type_by_oid(below).array}
    return tuple(
        row._replace(
            proargtypes=tuple(known.get(argument, argument) for argument in row.proargtypes),
            provariadic=known.get(row.provariadic, 0),
            prorettype=oid,
        )
        for row in pgdata.procs_named(type_by_oid(template).name)
    )


def is_constructor(proc: int, result: int) -> bool:
    """Whether a call constructs a value of a user-defined range type."""
    return result in RANGE_OIDS and any(row.oid == proc for row in _constructors(result))


def range_constructor(
    scope: Scope, name: Sequence[str], actual: tuple[int, ...], *, expand: bool
) -> FunctionCandidate | None:
    """Resolve a name to a range constructor, following the search path."""
    oid = stored_type_name(name) or user_type(scope.shared, name)
    if oid not in RANGE_OIDS or not subtype_of(range_of(oid) or oid):
        return None
    usable = [candidate(row, len(actual), (), expand=expand) for row in _constructors(oid)]
    found = choose(actual, [one for one in usable if one is not None], considered_casts(scope.shared))
    if not isinstance(found, FunctionCandidate):
        return None
    record_type(scope.shared, name, oid)
    return found
