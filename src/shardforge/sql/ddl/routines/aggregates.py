"""Implements CREATE AGGREGATE, which builds an aggregate from existing functions.

Aggregates are routines, so DROP, ALTER and COMMENT use the code for routines.

Source: PostgreSQL 15, src/backend/commands/aggregatecmds.c (DefineAggregate), catalog/pg_aggregate.c (AggregateCreate).
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.errors import QueryError, unsupported
from shardforge.sql.bind.expressions.calls import Arguments, find_function, signature
from shardforge.sql.bind.expressions.coercion import Coercion, pathway
from shardforge.sql.bind.expressions.polymorphic import TYPES, enforce
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.bind.tree import Param
from shardforge.sql.catalog.descriptors import Routine
from shardforge.sql.catalog.routine_parts import Aggregate, Parameter
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.expressions import environment
from shardforge.sql.ddl.names import checked_name, lookup_name, schema_or_temporary, split_name, strings
from shardforge.sql.ddl.routines.functions import parameters_of, put_routine, type_of, written_type
from shardforge.sql.parse.without_effect import ignored_options
from shardforge.sql.pgdata import ProcRow
from shardforge.sql.routines.validation import check_polymorphic
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type

_KNOWN: Final = frozenset(
    "sfunc stype initcond finalfunc finalfunc_extra parallel basetype msfunc minvfunc mstype".split()
)
_OLD_NAMES: Final = {"sfunc1": "sfunc", "stype1": "stype", "initcond1": "initcond"}
_PARALLEL: Final = {"safe": "s", "restricted": "r", "unsafe": "u"}


async def create_aggregate(ddl: Ddl, node: Node) -> str:
    """CREATE [OR REPLACE] AGGREGATE."""
    given: dict[str, Any] = {}
    for item in node["definition"]:
        option = item["DefElem"]
        name = _OLD_NAMES.get(option["defname"], option["defname"])
        if name in _KNOWN:
            given[name] = option.get("arg", {})
        elif option["defname"] not in ignored_options("CREATE AGGREGATE"):
            ddl.ctx.notice("WARNING", "42601", f'aggregate attribute "{option["defname"]}" not recognized')
    for name in ("stype", "sfunc"):
        if name not in given:
            raise QueryError(f"aggregate {name} must be specified", "42P13")
    parameters = _parameters(ddl, node, given)
    types = [parameter.type_oid for parameter in parameters]
    state = type_of(ddl, given["stype"]["TypeName"])
    if state == oids.INTERNAL:
        raise unsupported("an aggregate whose state is of type internal")
    if state in TYPES and not set(types) & TYPES:
        raise QueryError(
            "cannot determine transition data type",
            "42P13",
            detail=f"A result of type {format_type(state)} requires at least one input of type anyelement, anyarray,"
            " anynonarray, anyenum, anyrange, or anymultirange.",
        )
    transition = _transition(ddl, given["sfunc"], state, types)
    _check_moving(ddl, given, types)
    initial = _initial(given["initcond"]) if "initcond" in given else None
    if initial is None and transition.proisstrict and not (types and _is_binary_coercible(types[0], state)):
        raise QueryError(
            "must not omit initial value when transition function is strict and transition type is not compatible with"
            " input type",
            "42P13",
        )
    extra = "finalfunc_extra" in given
    final, result = None, state
    if "finalfunc" in given:
        final, result = _function(ddl, given["finalfunc"], [state, *(types if extra else ())])
    check_polymorphic([result], types)
    schema_name, name = split_name(ddl, strings(node["defnames"]))
    schema = await schema_or_temporary(ddl, schema_name, name)
    routine = Routine(
        id=0,
        name=checked_name(name),
        schema_id=schema.id,
        language="internal",
        source="aggregate_dummy",
        parameters=parameters,
        result_type=result,
        kind="a",
        volatility="i",
        parallel=_parallel(given),
        cost=1.0,
        owner=ddl.owner,
        aggregate=Aggregate(transition.oid, state, initial, 0 if final is None else final.oid, extra),
    )
    await put_routine(ddl, routine, replaces=bool(node.get("replace")))
    return "CREATE AGGREGATE"


def _parameters(ddl: Ddl, node: Node, given: dict[str, Any]) -> tuple[Parameter, ...]:
    if node.get("oldstyle"):
        if "basetype" not in given:
            raise QueryError("aggregate input type must be specified", "42P13")
        names = strings(given["basetype"].get("TypeName", {}).get("names", []))
        if names in ([], ["any"]):
            return ()
        written = written_type(ddl, given["basetype"]["TypeName"])
        return (Parameter("", written.oid, "i", domain=written.domain),)
    listed, ordered = node["args"]
    if ordered["Integer"].get("ival", 0) != -1:
        raise unsupported("a user-defined ordered-set aggregate")
    return parameters_of(ddl, listed.get("List", {}).get("items", []), procedure=False)


def _function(ddl: Ddl, node: Node, types: list[int]) -> tuple[ProcRow, int]:
    """Find the function that accepts these types without conversion, and its result type. Raises: 42883, 42804."""
    names = strings(node["TypeName"]["names"]) if "TypeName" in node else [node["String"]["sval"]]
    lookup_name(ddl, names)
    scope = Scope(Shared(environment(ddl)))
    arguments = Arguments([Param(place, oid) for place, oid in enumerate(types)], [None] * len(types), variadic=True)
    found = find_function(scope, names, tuple(types), arguments, -1)
    row = found.row
    if row.prokind != "f" or found.defaults:
        raise QueryError(f"function {signature(scope, names, types, ())} does not exist", "42883")
    if row.proretset:
        raise QueryError(f"function {signature(scope, names, types, ())} returns a set", "42804")
    # The aggregate's own polymorphic types cannot be resolved until it is called.
    declared, result = row.proargtypes, row.prorettype
    if not any(given in TYPES and wanted in TYPES for given, wanted in zip(types, declared, strict=True)):
        declared, result = enforce(types, declared, result)
    if not all(map(_is_binary_coercible, types, declared)):
        raise QueryError(f"function {signature(scope, names, declared, ())} requires run-time type coercion", "42804")
    return row, result


def _is_binary_coercible(given: int, target: int) -> bool:
    return target in (*TYPES, oids.ANY, oids.RECORD) or pathway(target, given, Coercion.IMPLICIT, None).is_binary


def _check_moving(ddl: Ddl, given: dict[str, Any], types: list[int]) -> None:
    """Validate the moving-aggregate functions, although they are never used. Raises: 42P13, 42804, 42883."""
    if "mstype" not in given:
        return
    state, strict = type_of(ddl, given["mstype"]["TypeName"]), set()
    for name, role in (("msfunc", "transition"), ("minvfunc", "inverse transition")):
        if name not in given:
            raise QueryError(f"aggregate {name} must be specified when mstype is specified", "42P13")
        strict.add(_transition(ddl, given[name], state, types, role).proisstrict)
    if len(strict) > 1:
        raise QueryError("strictness of aggregate's forward and inverse transition functions must match", "42P13")


def _transition(ddl: Ddl, node: Node, state: int, types: list[int], role: str = "transition") -> ProcRow:
    row, result = _function(ddl, node, [state, *types])
    if result != state:
        raise QueryError(f"return type of {role} function {row.proname} is not {format_type(state)}", "42804")
    return row


def _initial(node: Node) -> str:
    if "String" in node:
        return str(node["String"].get("sval", ""))
    return str(node["Float"]["fval"] if "Float" in node else node.get("Integer", {}).get("ival", 0))


def _parallel(given: dict[str, Any]) -> str:
    if "parallel" not in given:
        return "u"
    written = given["parallel"]
    word = written["String"]["sval"] if "String" in written else strings(written["TypeName"]["names"])[-1]
    if word not in _PARALLEL:
        raise QueryError('parameter "parallel" must be SAFE, RESTRICTED, or UNSAFE', "42601")
    return _PARALLEL[word]
