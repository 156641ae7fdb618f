"""Implements CREATE CAST, and finds casts by their types.

A cast is stored in the descriptor of the function that it calls. A cast without a function is stored with `textin`.

Source: PostgreSQL 15, src/backend/commands/functioncmds.c (CreateCast).
"""

from __future__ import annotations

from typing import Final

from shardforge.encoding.storedtypes import kind_of
from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.bind.typenames import domain_base_type
from shardforge.sql.catalog.descriptors import DOMAIN_OIDS, FIRST_USER_OID, Routine
from shardforge.sql.catalog.routine_parts import Cast
from shardforge.sql.catalog.routines import row_of
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import split_name, strings
from shardforge.sql.ddl.routines.functions import candidates, find_routine
from shardforge.sql.ddl.routines.operators import carrier
from shardforge.sql.ddl.types import require_usage, type_name
from shardforge.sql.ddl.usertypes.common import shown_type
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_array, is_row_type

_CONTEXTS: Final = {"COERCION_IMPLICIT": "i", "COERCION_ASSIGNMENT": "a", "COERCION_EXPLICIT": "e"}
_TEXTIN: Final = 46
_TEXTUAL: Final = frozenset({oids.TEXT, oids.VARCHAR, oids.JSON})
"""Types that PostgreSQL stores alike. A cast to json still checks the syntax here."""


def _types(ddl: Ddl, first: Node, second: Node) -> tuple[int, int]:
    """Resolve the source and target types. A domain stays a domain instead of becoming its base type.

    Values always have the base type, so a cast from or to a domain is never used.
    """
    source, target = type_name(ddl, first["TypeName"]), type_name(ddl, second["TypeName"])
    return source.domain or source.oid, target.domain or target.oid


async def create_cast(ddl: Ddl, node: Node) -> str:
    """CREATE CAST. Raises: 42704, 42710, 42P17, 42501, 42883, 0A000."""
    source, target = _types(ddl, {"TypeName": node["sourcetype"]}, {"TypeName": node["targettype"]})
    description = f"{shown_type(ddl, source)} to type {shown_type(ddl, target)}"
    check_cast_owner(ddl, source, target)
    require_usage(ddl, source)
    require_usage(ddl, target)
    if source in DOMAIN_OIDS or target in DOMAIN_OIDS:
        end = "source" if source in DOMAIN_OIDS else "target"
        ddl.ctx.notice("WARNING", "42809", f"cast will be ignored because the {end} data type is a domain")
    if (source, target) in ddl.catalog.routines.casts or _is_builtin_cast(source, target):
        raise QueryError(f"cast from type {description} already exists", "42710")
    if "func" in node:
        routine, method = _function(ddl, node["func"], source, target), "f"
    else:
        routine, method = carrier(ddl, _TEXTIN), "i" if node.get("inout") else "b"
    if source == target and method != "f":
        raise QueryError("source data type and target data type are the same", "42P17")
    if method == "f" and target == oids.JSON and _is_cast_by_to_json(source):
        hint = "PostgreSQL's JSON functions would use this cast. Cast to jsonb instead, or call the function."
        raise unsupported(f"a cast from type {description} by a function", hint=hint)
    if method == "b":
        _check_binary_compatible(ddl, source, target)
    cast = Cast(await ddl.new_oid(), source, target, _CONTEXTS[node["context"]], method)
    with ddl.permitted():
        await ddl.revise(routine, casts=(*routine.casts, cast))
    return "CREATE CAST"


def _is_builtin_cast(source: int, target: int) -> bool:
    """Whether a built-in cast prevents a user-defined one. Casts added after PostgreSQL 15 can be overridden."""
    row = pgdata.casts().get((source, target))
    return row is not None and not pgdata.is_newer(row.oid)


def _is_cast_by_to_json(source: int) -> bool:
    """Whether to_json would use a cast from this type. Source: PostgreSQL 15, json.c (json_categorize_type)."""
    is_built_in = source < FIRST_USER_OID and not pgdata.extension_of(source)
    return not (is_built_in or source in DOMAIN_OIDS or is_array(source) or is_row_type(source))


def check_cast_owner(ddl: Ddl, source: int, target: int) -> None:
    """Raise 42501 unless the user owns at least one of the two types."""
    access, ends = ddl.ctx.access, (source, target)
    if access is not None and not any((found := ddl.catalog.type_by_id(oid)) and access.owns(found) for oid in ends):
        names = " or type ".join(shown_type(ddl, oid) for oid in ends)
        raise QueryError(f"must be owner of type {names}", "42501")


def _check_binary_compatible(ddl: Ddl, source: int, target: int) -> None:
    if ddl.ctx.access is not None:
        raise QueryError("must be superuser to create a cast WITHOUT FUNCTION", "42501")
    if {source, target} <= _TEXTUAL:
        return
    if not kind_of(source) or kind_of(source) != kind_of(target) or kind_of(source) == "enum":
        raise QueryError("source and target data types are not physically compatible", "42P17")


def _base_type(ddl: Ddl, oid: int) -> int:
    return domain_base_type(ddl.catalog, oid, "", array=False).oid if oid in DOMAIN_OIDS else oid


def _function(ddl: Ddl, node: Node, source: int, target: int) -> Routine:
    types = tuple(type_name(ddl, item["TypeName"]).oid for item in node.get("objargs", []))
    schema, name = split_name(ddl, strings(node["objname"]))
    builtin_procs = pgdata.procs_named(name)
    if schema in (None, "pg_catalog") and not any(candidates(ddl, schema, name)):
        builtin_procs += pgdata.newer_procs_named(name)
    builtin = next((row for row in builtin_procs if row.proargtypes == types), None)
    routine = find_routine(ddl, node, "OBJECT_FUNCTION") if builtin is None else carrier(ddl, builtin.oid)
    assert routine is not None, "a missing function is an error"
    row = row_of(routine)
    if not 1 <= len(row.proargtypes) <= 3:
        raise QueryError("cast function must take one to three arguments", "42P17")
    if row.proargtypes[0] != _base_type(ddl, source):
        message = "argument of cast function must match or be binary-coercible from source data type"
        raise QueryError(message, "42P17")
    if row.prorettype != _base_type(ddl, target):
        message = "return data type of cast function must match or be binary-coercible to target data type"
        raise QueryError(message, "42P17")
    return routine


def find_cast(ddl: Ddl, node: Node) -> int:
    """The oid of the user-defined or built-in cast between two types. Raises: 42704."""
    source, target = _types(ddl, *node["List"]["items"])
    if (found := ddl.catalog.routines.casts.get((source, target))) is not None:
        return found[1].oid
    if _is_builtin_cast(source, target):
        return pgdata.casts()[source, target].oid
    message = f"cast from type {shown_type(ddl, source)} to type {shown_type(ddl, target)} does not exist"
    raise QueryError(message, "42704")
