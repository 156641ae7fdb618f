"""Implements CREATE OPERATOR and ALTER OPERATOR ... SET, and finds operators by name.

An operator is an alias for a function. It has no descriptor of its own and is stored in that function's descriptor. A
built-in function gets a descriptor for this purpose (`carrier`).

Source: PostgreSQL 15, src/backend/commands/operatorcmds.c (DefineOperator).
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.bind.expressions.coercion import can_coerce_all
from shardforge.sql.bind.expressions.polymorphic import TYPES
from shardforge.sql.catalog.descriptors import Routine
from shardforge.sql.catalog.routine_parts import Operator, Parameter
from shardforge.sql.catalog.routines import Known, inputs
from shardforge.sql.catalog.snapshot import PG_CATALOG, real_schema_name
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import lookup_name, shown, split_name, sql_words, strings
from shardforge.sql.ddl.routines.aggregates import create_aggregate
from shardforge.sql.ddl.types import require_usage, type_name
from shardforge.sql.ddl.usertypes.collations import create_collation
from shardforge.sql.ddl.usertypes.common import shown_type
from shardforge.sql.ddl.usertypes.text_search import create_configuration, create_dictionary, option_names
from shardforge.sql.parse.without_effect import ignored_options
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type

_OTHER_HANDLERS: Final = {
    "OBJECT_AGGREGATE": create_aggregate,
    "OBJECT_COLLATION": create_collation,
    "OBJECT_TSCONFIGURATION": create_configuration,
    "OBJECT_TSDICTIONARY": create_dictionary,
}
_ESTIMATORS: Final = {
    "restrict": (oids.INTERNAL, oids.OID, oids.INTERNAL, oids.INT4),
    "join": (oids.INTERNAL, oids.OID, oids.INTERNAL, oids.INT2, oids.INTERNAL),
}
"""The argument types of an operator's selectivity estimators."""


async def define(ddl: Ddl, node: Node) -> str:
    """Execute CREATE OPERATOR, or dispatch another DefineStmt. Raises: 0A000 for unsupported kinds of objects."""
    if node["kind"] in _OTHER_HANDLERS:
        return await _OTHER_HANDLERS[node["kind"]](ddl, node)
    if node["kind"] != "OBJECT_OPERATOR":
        raise unsupported(f"CREATE {sql_words(node['kind'])}")
    schema_name, name = split_name(ddl, strings(node["defnames"]))
    schema = (
        ddl.catalog.creation_schema(ddl.search_path)
        if schema_name is None
        else ddl.catalog.schema_for_lookup(schema_name, ddl.search_path)
    )
    given: dict[str, Any] = {}
    for item in node["definition"]:
        option = item["DefElem"]
        if option["defname"] not in {
            "leftarg",
            "rightarg",
            "procedure",
            "function",
            *ignored_options("CREATE OPERATOR"),
        }:
            ddl.ctx.notice("WARNING", "42601", f'operator attribute "{option["defname"]}" not recognized')
        given[option["defname"]] = option.get("arg")
    function = given.get("procedure") or given.get("function")
    if function is None:
        raise QueryError("operator function must be specified", "42P13")
    if "rightarg" not in given:
        raise QueryError("operator right argument type must be specified", "42P13")
    left = _operand(ddl, given["leftarg"]["TypeName"]) if "leftarg" in given else 0
    right = _operand(ddl, given["rightarg"]["TypeName"])
    routine = _function(ddl, strings(function["TypeName"]["names"]), tuple(filter(None, (left, right))))
    if (access := ddl.ctx.access) is not None:
        access.require(routine, "X")
        require_usage(ddl, routine.result_domain or routine.result_type)
    if any(o.schema_id == schema.id and (o.left, o.right) == (left, right) for _, o in _named(ddl, name)):
        raise QueryError(f"operator {name} already exists", "42723")
    operator = Operator(await ddl.new_oid(), name, schema.id, left, right, ddl.owner)
    with ddl.permitted():  # an operator is stored with its function, which another role may own
        await ddl.revise(routine, operators=(*routine.operators, operator))
    return "CREATE OPERATOR"


def _operand(ddl: Ddl, node: Node) -> int:
    if node.get("setof"):
        raise QueryError("SETOF type not allowed for operator argument", "42P13")
    written = type_name(ddl, node)
    require_usage(ddl, written.domain or written.oid)
    return written.oid


def carrier(ddl: Ddl, oid: int) -> Routine:
    """Return a descriptor for a built-in function. It is stored only to hold the operators and casts that call it."""
    row, known = pgdata.proc_by_oid(oid), ddl.catalog.routines.stored(oid)
    assert row is not None, "the function is built in"
    parameters = tuple(Parameter("", kind) for kind in row.proargtypes)
    return known or Routine(oid, row.proname, PG_CATALOG, "internal", row.prosrc, parameters, row.prorettype)


def _named(ddl: Ddl, name: str) -> list[tuple[Known, Operator]]:
    return ddl.catalog.routines.operators(name)


def _function(ddl: Ddl, names: list[str], types: tuple[int, ...]) -> Routine:
    schema_name, name = lookup_name(ddl, names)
    for entry in ddl.search_path if schema_name is None else (schema_name,):
        schema = ddl.catalog.schema_by_name(entry)
        for known in ddl.catalog.routines.named(name):
            if schema is not None and known.routine.schema_id == schema.id and known.row.proargtypes == types:
                return known.routine
    for row in pgdata.procs_named(name) + pgdata.newer_procs_named(name):
        pairs = zip(types, row.proargtypes, strict=False)
        fits = len(row.proargtypes) == len(types) and all(declared in (given, *TYPES) for given, declared in pairs)
        if fits and can_coerce_all(types, row.proargtypes, None) and schema_name in (None, "pg_catalog"):
            return carrier(ddl, row.oid)
    arguments = ", ".join(format_type(oid, None) for oid in types)
    raise QueryError(f"function {shown(schema_name, name)}({arguments}) does not exist", "42883")


def find_operator(ddl: Ddl, target: Node) -> Operator:
    """Resolve an ObjectWithArgs node to a user-defined operator. Raises: 42883."""
    schema_name, name = lookup_name(ddl, strings(target["objname"]))
    written = [type_name(ddl, a["TypeName"]) if "TypeName" in a else None for a in target["objargs"]]
    types = [0 if one is None else one.oid for one in written]
    domains = [one.domain for one in written if one is not None]
    left, right = types if len(types) == 2 else (0, types[0])
    if not right:
        raise QueryError("postfix operators are not supported", "42601")
    path = (
        ("pg_catalog", *ddl.search_path) if schema_name is None else (real_schema_name(schema_name, ddl.search_path),)
    )
    for schema in filter(None, map(ddl.catalog.schema_by_name, path)):
        for known, operator in _named(ddl, name):
            if (operator.schema_id, operator.left, operator.right) == (schema.id, left, right) and all(
                # If the function takes domains, the catalog and dumps show the operator with their base types.
                domain in (0, parameter.domain)
                for domain, parameter in zip(domains, inputs(known.routine), strict=True)
            ):
                return operator
    sides = (shown_type(ddl, left) if left else "", shown(schema_name, name), shown_type(ddl, right))
    raise QueryError(f"operator does not exist: {' '.join(filter(None, sides))}", "42883")


async def alter_operator(ddl: Ddl, node: Node) -> str:
    """Execute ALTER OPERATOR ... SET. The attributes are hints for PostgreSQL's planner, so they are only validated."""
    hints = ("commutator", "negator", "hashes", "merges")
    changeable = (*_ESTIMATORS, *hints) if ddl.catalog.database.postgresql_version >= 17 else tuple(_ESTIMATORS)
    given = {item["DefElem"]["defname"]: item["DefElem"].get("arg") for item in node["options"]}
    for name in given:
        if name not in changeable:
            is_known = name in (*hints, "leftarg", "rightarg", "procedure", "function")
            problem = "cannot be changed" if is_known else "not recognized"
            raise QueryError(f'operator attribute "{name}" {problem}', "42601")
    operator = find_operator(ddl, node["opername"])
    if ddl.ctx.access is not None and operator.owner not in ddl.ctx.access.roles:
        raise QueryError(f"must be owner of operator {operator.name}", "42501")
    for name, types in _ESTIMATORS.items():
        if (function := given.get(name)) is not None:
            _function(ddl, option_names(function), types)
    return "ALTER OPERATOR"
