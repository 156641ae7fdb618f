"""Binds constants, parameters, casts, COLLATE and SQL value functions such as CURRENT_DATE and USER."""

from __future__ import annotations

from collections.abc import Callable

from shardforge.encoding.storedtypes import ENUM_OIDS
from shardforge.errors import QueryError
from shardforge.sql.bind.dispatch import bind, binds
from shardforge.sql.bind.expressions.arrays import bind_array
from shardforge.sql.bind.expressions.casts import (
    EXPLICIT,
    call_function,
    cast_explicitly,
    coerce_typmod,
    type_name,
)
from shardforge.sql.bind.expressions.coercion import category, element_of
from shardforge.sql.bind.expressions.domains import converted_to_domain
from shardforge.sql.bind.scope import Node, Scope, Shared
from shardforge.sql.bind.tree import Call, Collated, Const, Expression, Param, Relabel
from shardforge.sql.bind.typenames import strings, written_type
from shardforge.sql.catalog.bindings import Binding, Sort
from shardforge.sql.catalog.collations import own_oid, renumbered
from shardforge.sql.catalog.object_names import collation_named
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.types import oids
from shardforge.sql.types.bits import parse_bits
from shardforge.sql.types.registry import input_function, stored_type

_INT8_MAX = 2**63 - 1


@binds("A_Const")
def _bind_constant(scope: Scope, node: Node) -> Expression:
    if "sval" in node:
        literal = Const(node["sval"].get("sval", ""), oids.UNKNOWN)
        scope.shared.literals[id(literal)] = (literal, node.get("location", 0))
        return literal
    if "ival" in node:
        return Const(node["ival"].get("ival", 0), oids.INT4)
    if node.get("isnull"):
        return Const(None, oids.UNKNOWN)
    if "boolval" in node:
        return Const(node["boolval"].get("boolval", False), oids.BOOL)
    if "fval" in node:
        return _number(scope, node["fval"].get("fval", ""))
    try:
        return Const(parse_bits(node["bsval"]["bsval"]), oids.BIT)
    except QueryError as error:
        error.position = scope.shared.position(node.get("location", 0))
        raise


def _number(scope: Scope, text: str) -> Const:
    digits = text.removeprefix("-")
    if digits.isascii() and digits.isdigit():
        value = int(text)
        if -(2**31) <= value < 2**31:
            return Const(value, oids.INT4)
        if -_INT8_MAX - 1 <= value <= _INT8_MAX:
            return Const(value, oids.INT8)
    return Const(input_function(oids.NUMERIC, scope.shared.env.settings)(text), oids.NUMERIC)


@binds("ParamRef")
def _bind_parameter(scope: Scope, node: Node) -> Expression:
    shared = scope.shared
    number = node.get("number", 0)
    location = node.get("location", 0)
    types = shared.env.parameter_types
    highest = len(types) if shared.env.defines else 65535  # a definition has only the parameters of its routine
    if shared.silent or shared.env.keep_conversions or not 1 <= number <= highest:
        raise shared.error(f"there is no parameter ${number}", "42P02", location)
    while len(types) < number:
        types.append(None)
    shared.parameter_sites.setdefault(number - 1, location)
    known = types[number - 1]
    if known in (None, 0, oids.UNKNOWN):
        param = Param(number - 1, oids.UNKNOWN)
        shared.untyped[id(param)] = (param, location)
        return param
    param, variables = Param(number - 1, known), shared.env.variables
    if variables is not None:
        return shared.note_variable(variables.collated(param, shared.catalog))
    collation = shared.domain_collation(shared.env.parameter_domains.get(param.index, 0))
    return shared.note_variable(Collated(param, collation, known, explicit=False)) if collation else param


@binds("TypeCast")
def _bind_cast(scope: Scope, node: Node) -> Expression:
    target, typmod, domain = written_type(scope.shared, node["typeName"])
    argument = node["arg"]
    location = node.get("location", 0)
    if location < 0:
        location = node["typeName"].get("location", 0)
    if "A_ArrayExpr" in argument and element_of(target) and not _is_stored_array(scope, argument["A_ArrayExpr"]):
        expression = bind_array(scope, argument["A_ArrayExpr"], target, typmod)
    else:
        expression = bind(scope, argument)
        scope.shared.describe(expression, domain)
    if expression.type == oids.UNKNOWN and "A_Const" in argument:
        location = argument["A_Const"].get("location", 0)
    stored = _stored_enum(scope, node["typeName"], expression, target)
    if stored is not None:
        return stored
    result = cast_explicitly(scope, expression, target, typmod, location)
    if typmod < 0 and result.typmod >= 0 and not isinstance(result, Const):
        result = Relabel(result, result.type)  # drop the typmod, as in `price::numeric`
    if result is expression and not domain:
        scope.shared.base_casts[id(result)] = result
    return converted_to_domain(scope, result, domain)


def _is_stored_array(scope: Scope, node: Node) -> bool:
    """Whether an array's elements keep their own types, because the stored text has all casts explicit."""
    return bool(scope.shared.env.keep_conversions and scope.shared.definition.has_all_casts and node.get("elements"))


def _stored_enum(scope: Scope, name: Node, expression: Expression, target: int) -> Const | None:
    """Bind an enum constant (or array) in its stored form: its sort number, cast to the type named by oid."""
    if target not in ENUM_OIDS or not isinstance(expression, Const):
        return None
    inner = element_of(expression.type) or expression.type
    if inner != oids.FLOAT8 or stored_type(strings(name["names"])[-1]) is None:
        return None
    catalog: CatalogSnapshot | None = scope.shared.catalog
    enum = None if catalog is None else catalog.enum_by_id(target)
    if enum is not None:  # users can write this form too, so validate the value
        value = expression.value
        given = {value} if isinstance(value, float) else set(value.elements if value else ())
        if not given <= {None, *(label.order for label in enum.labels)}:
            return None
    return Const(expression.value, target)


# ---------------------------------------------------------------- SQL's own values

_NOW, _DATE_OF, _TIMESTAMP_OF, _TIMETZ_OF, _TIME_OF = 1299, 1178, 2027, 1388, 2019  # pg_proc oids


def _call(function: int, *args: Expression) -> Callable[[Scope], Call]:
    return lambda scope: call_function(scope.shared, function, args)


def _from_now(function: int) -> Callable[[Scope], Call]:
    return lambda scope: call_function(scope.shared, function, (call_function(scope.shared, _NOW, ()),))


_VALUES: dict[str, Callable[[Scope], Call]] = {
    "SVFOP_CURRENT_DATE": _from_now(_DATE_OF),
    "SVFOP_CURRENT_TIME": _from_now(_TIMETZ_OF),
    "SVFOP_CURRENT_TIMESTAMP": _call(_NOW),
    "SVFOP_LOCALTIME": _from_now(_TIME_OF),
    "SVFOP_LOCALTIMESTAMP": _from_now(_TIMESTAMP_OF),
    "SVFOP_CURRENT_ROLE": _call(745),
    "SVFOP_CURRENT_USER": _call(745),
    "SVFOP_USER": _call(745),
    "SVFOP_SESSION_USER": _call(746),
    "SVFOP_CURRENT_CATALOG": _call(861),
    "SVFOP_CURRENT_SCHEMA": _call(1402),
}


@binds("SQLValueFunction")
def _bind_value_function(scope: Scope, node: Node) -> Expression:
    name = node.get("op", "SVFOP_CURRENT_DATE")
    base = name.removesuffix("_N")
    made = _VALUES[base](scope)
    if base != name:
        return coerce_typmod(made, min(node.get("typmod", 0), 6), EXPLICIT, scope)  # the parse tree omits a typmod of 0
    return made


@binds("CollateClause")
def _bind_collate(scope: Scope, node: Node) -> Expression:
    location = node.get("location", 0)
    expression = bind(scope, node["arg"])
    inner = element_of(expression.type) or expression.type
    if expression.type != oids.UNKNOWN and category(inner) != "S" and inner != oids.NAME:
        raise scope.shared.error(
            f"collations are not supported by type {type_name(scope, expression.type)}",
            "42804",
            location,
        )
    collation = collation_of(scope.shared, node, location)
    scope.shared.by_language = True  # even for bytewise order, since it overrides other collations
    return Collated(expression, collation, expression.type, expression.typmod)


def collation_of(shared: Shared, node: Node, location: int | None) -> str:
    """The stored reference to the collation that a COLLATE clause names. Raises: 42704."""
    names = strings(node["collname"])
    is_by_oid = own_oid(names[-1]) and not shared.definition.is_expression  # a restore renumbers the oids in query text
    known = None if is_by_oid else shared.definition.recall(Sort.COLLATION, names)
    if known is not None:
        return renumbered(known.value, known.oid) if known.oid else known.value
    try:
        found = collation_named(shared.catalog, names, shared.env.search_path)
    except QueryError as error:
        error.position = shared.position(location)
        raise
    shared.definition.record(Binding(Sort.COLLATION, tuple(names), oid=own_oid(found), value=found))
    return found


@binds("SetToDefault")
def _bind_default_keyword(scope: Scope, node: Node) -> Expression:
    raise scope.shared.error("DEFAULT is not allowed in this context", "42601", node.get("location", 0))
