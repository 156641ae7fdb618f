"""CREATE AGGREGATE: an aggregate is made of functions that exist. DROP, ALTER and COMMENT are those of routines.

Source: PostgreSQL 15, src/backend/commands/aggregatecmds.c (DefineAggregate), catalog/pg_aggregate.c (AggregateCreate).
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.errors import QueryError, unsupported
from shardforge.sql.bind.calls import Arguments, find_function
from shardforge.sql.bind.polymorphic import TYPES
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.bind.tree import Param
from shardforge.sql.catalog.descriptors import Routine
from shardforge.sql.catalog.routine_parts import Aggregate, Parameter
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.expressions import environment
from shardforge.sql.ddl.names import checked_name, schema_or_temporary, split_name, strings
from shardforge.sql.ddl.routines import parameters_of, put_routine, type_of
from shardforge.sql.pgdata import ProcRow
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type

_WITHOUT_EFFECT: Final = frozenset(
    "finalfunc_modify combinefunc serialfunc deserialfunc msfunc minvfunc mstype msspace mfinalfunc mfinalfunc_extra"
    " mfinalfunc_modify minitcond sortop sspace".split()
)
"""What makes an aggregate faster in PostgreSQL."""
_KNOWN: Final = frozenset({"sfunc", "stype", "initcond", "finalfunc", "finalfunc_extra", "parallel", "basetype"})
_OLD_NAMES: Final = {"sfunc1": "sfunc", "stype1": "stype", "initcond1": "initcond"}
_PARALLEL: Final = {"safe": "s", "restricted": "r", "unsafe": "u"}
_EXAMPLES: Final = {
    oids.ANYELEMENT: oids.INT4,
    oids.ANYNONARRAY: oids.INT4,
    oids.ANYCOMPATIBLE: oids.INT4,
    oids.ANYCOMPATIBLENONARRAY: oids.INT4,
    oids.ANYARRAY: 1007,
    oids.ANYCOMPATIBLEARRAY: 1007,
}
"""Types that a polymorphic function is looked up with."""


async def create_aggregate(ddl: Ddl, node: Node) -> str:
    """CREATE [OR REPLACE] AGGREGATE."""
    given: dict[str, Any] = {}
    for item in node["definition"]:
        option = item["DefElem"]
        name = _OLD_NAMES.get(option["defname"], option["defname"])
        if name in _KNOWN:
            given[name] = option.get("arg", {})
        elif option["defname"] not in _WITHOUT_EFFECT:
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
    transition = _function(ddl, given["sfunc"], [state, *types])
    if transition.prorettype != state and not {transition.prorettype, state} & TYPES:
        name = transition.proname
        raise QueryError(f"return type of transition function {name} is not {format_type(state)}", "42804")
    initial = _initial(given["initcond"]) if "initcond" in given else None
    if initial is None and transition.proisstrict and types[:1] != [state]:
        raise QueryError(
            "must not omit initial value when transition function is strict and transition type is not compatible with"
            " input type",
            "42P13",
        )
    extra = "finalfunc_extra" in given
    final = _function(ddl, given["finalfunc"], [state, *(types if extra else ())]) if "finalfunc" in given else None
    schema_name, name = split_name(ddl, strings(node["defnames"]))
    schema = await schema_or_temporary(ddl, schema_name, name)
    routine = Routine(
        id=0,
        name=checked_name(name),
        schema_id=schema.id,
        language="internal",
        source="aggregate_dummy",
        parameters=parameters,
        result_type=state if final is None else final.prorettype,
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
        return (Parameter("", type_of(ddl, given["basetype"]["TypeName"]), "i"),)
    listed, ordered = node["args"]
    if ordered["Integer"].get("ival", 0) != -1:
        raise unsupported("an ordered-set aggregate of the database's own")
    return parameters_of(ddl, listed.get("List", {}).get("items", []), procedure=False)


def _function(ddl: Ddl, node: Node, types: list[int]) -> ProcRow:
    """The function that is named, for arguments of these types. Raises: 42883."""
    names = strings(node["TypeName"]["names"]) if "TypeName" in node else [node["String"]["sval"]]
    scope = Scope(Shared(environment(ddl)))
    wanted = tuple(_EXAMPLES.get(oid, oid) for oid in types)
    arguments = Arguments([Param(place, oid) for place, oid in enumerate(wanted)], [None] * len(types))
    return find_function(scope, names, wanted, arguments, -1).row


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
