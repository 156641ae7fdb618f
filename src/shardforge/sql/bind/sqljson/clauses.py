"""Binds the clauses shared by SQL/JSON functions: input values with FORMAT, PASSING, and RETURNING."""

from __future__ import annotations

from typing import Final

from shardforge.sql.bind.dispatch import bind, location_of
from shardforge.sql.bind.expressions.casts import (
    ASSIGNMENT,
    EXPLICIT,
    call_function,
    cannot_cast,
    coerce_to_target,
    resolve_unknown,
)
from shardforge.sql.bind.expressions.coercion import category
from shardforge.sql.bind.expressions.domains import in_domains
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.tree import Const, Expression, IoCast, Placeholder
from shardforge.sql.bind.tree.sqljson import JsonInput, JsonOutput, JsonVariable
from shardforge.sql.bind.typenames import WrittenType, written_type
from shardforge.sql.types import oids

DOCUMENTS: Final = (oids.JSON, oids.JSONB)
_CONVERT_FROM, _CONVERT_TO = 1714, 1717  # pg_proc oids
_UTF8: Final = Const("UTF8", oids.NAME)


def is_serialized(oid: int) -> bool:
    """Whether values of a type can hold serialized JSON. That is true for bytea and the string types."""
    return oid == oids.BYTEA or category(oid) == "S"


def format_of(scope: Scope, node: Node, oid: int, *, is_input: bool) -> str:
    """Validate a FORMAT clause for this type, and return its text, or "" if absent. Raises: 42804, 0A000."""
    given, encoding = node["format_type"] == "JS_FORMAT_JSON", node["encoding"].removeprefix("JS_ENC_")
    location = node.get("location")
    if encoding == "DEFAULT":
        return "FORMAT JSON" if given else ""
    if oid != oids.BYTEA and is_input:
        raise scope.shared.error("JSON ENCODING clause is only allowed for bytea input type", "42804", location)
    if oid != oids.BYTEA:
        raise scope.shared.error("cannot set JSON encoding for non-bytea output types", "0A000", location)
    if encoding != "UTF8":
        hint = "Only UTF8 JSON encoding is supported."
        raise scope.shared.error("unsupported JSON encoding", "0A000", location, hint=hint)
    return "FORMAT JSON ENCODING UTF8"


# ---- values --------------------------------------------------------------------------------------


def _with_format(scope: Scope, node: Node) -> tuple[Expression, str]:
    value = resolve_unknown(scope, bind(scope, node["raw_expr"]), location_of(node["raw_expr"]))
    return value, format_of(scope, node["format"], value.type, is_input=True)


def _as_document(scope: Scope, value: Expression, format_text: str, target: int) -> Expression | None:
    """Convert a value to json or jsonb. None if there is no such cast."""
    if value.type == target:
        return value
    source: Expression = Placeholder(value.type)
    if format_text and value.type == oids.BYTEA:
        source = call_function(scope.shared, _CONVERT_FROM, (source, _UTF8))
    conversion = coerce_to_target(scope, source, target, -1, EXPLICIT)
    return None if conversion is None else JsonInput(value, conversion, format_text, target)


def bind_member(scope: Scope, node: Node) -> Expression:
    """Bind a value that becomes a member of an object or an array."""
    value, format_text = _with_format(scope, node)
    if not format_text or value.type in DOCUMENTS:
        return value
    document = _as_document(scope, value, format_text, oids.JSON) if is_serialized(value.type) else None
    if document is None:
        message = "cannot use non-string types with explicit FORMAT JSON clause"
        raise scope.shared.error(message, "42804", node["format"].get("location"))
    return document


def bind_document(scope: Scope, node: Node) -> Expression:
    """Bind the document to which a JSON path is applied (its context item), as jsonb."""
    value, format_text = _with_format(scope, node)
    document = _as_document(scope, value, format_text, oids.JSONB)
    if document is None:
        raise cannot_cast(scope, value.type, oids.JSONB, location_of(node["raw_expr"]))
    return document


def bind_variables(scope: Scope, node: Node) -> tuple[JsonVariable, ...]:
    """Bind a node's PASSING clause. Text becomes a JSON string, unless FORMAT JSON marks it as a document."""
    variables = []
    for item in node.get("passing", []):
        value, format_text = _with_format(scope, item["JsonArgument"]["val"])
        if format_text or not is_serialized(value.type):
            value = _as_document(scope, value, format_text, oids.JSONB) or value
        variables.append(JsonVariable(item["JsonArgument"]["name"], value))
    return tuple(variables)


# ---- RETURNING -----------------------------------------------------------------------------------


def returned_type(scope: Scope, name: Node) -> WrittenType:
    """The type of RETURNING, or of a column of JSON_TABLE. Raises: 0A000, 42704."""
    found = None if name.get("setof") else written_type(scope.shared, name)
    if found is None or category(found.oid) in ("P", "X"):
        kind = "SETOF types" if found is None else "pseudo-types"
        message = f"returning {kind} is not supported in SQL/JSON functions"
        raise scope.shared.error(message, "0A000", name.get("location"))
    return found


def returning(scope: Scope, node: Node, default: int) -> tuple[WrittenType, str]:
    """The type and the FORMAT of a node's RETURNING clause."""
    output = node.get("output")
    if output is None:
        return WrittenType(default, -1), ""
    target = returned_type(scope, output["typeName"])
    return target, format_of(scope, output["returning"]["format"], target.oid, is_input=False)


def returned(scope: Scope, document: Expression, target: WrittenType, format_text: str) -> JsonOutput:
    """Convert a constructed document to the RETURNING type. Raises: 42846."""
    source: Expression = Placeholder(document.type)
    if target.oid == oids.BYTEA:
        source = call_function(scope.shared, _CONVERT_TO, (IoCast(source, oids.TEXT), _UTF8))
    conversion = coerce_to_target(scope, source, target.oid, target.typmod, ASSIGNMENT)
    if conversion is None:
        raise cannot_cast(scope, document.type, target.oid)
    return JsonOutput(document, in_domains(scope.shared, conversion, target.domain), format_text, *target)
