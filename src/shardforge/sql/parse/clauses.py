"""Rejects a statement whose parse tree has a field that no code reads, so that no clause is silently ignored.

The parser accepts more SQL than ShardForge supports, and each release of it accepts more. It omits fields that have
their default value, so every field in a tree must be listed in `fields` or `without_effect`.

A statement is checked when it is prepared rather than when it is parsed, because a routine can have a branch that is
never taken. Stored views, defaults and the like were checked as part of the statement that created them.
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.errors import QueryError, unsupported
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.parse.fields import IMPLIED, READ
from shardforge.sql.parse.statements import Node, Statement, char_position
from shardforge.sql.parse.without_effect import WITHOUT_EFFECT

type Shape = dict[str, str | frozenset[str]]
"""For each field of a node type: its allowed values, the node type that it holds, `_ANY` or `_UNCHECKED`."""
_ANY: Final = ""
"""Any value is allowed. Nodes in the field are wrapped with their type names, and are checked recursively."""
_UNCHECKED: Final = "?"
"""The field's contents are not checked."""

_FEATURE_NAMES: Final = {
    "CONSTR_FOREIGN.fk_with_period": "PERIOD in a foreign key",
    "CONSTR_FOREIGN.pk_with_period": "PERIOD in a foreign key",
    "CONSTR_PRIMARY.without_overlaps": "WITHOUT OVERLAPS",
    "CONSTR_UNIQUE.without_overlaps": "WITHOUT OVERLAPS",
    "ColumnDef.fdwoptions": "OPTIONS of a column",
    "CreateOpClassStmt.isDefault": "a DEFAULT operator class",
    "DefElem.defaction": "ADD, SET or DROP in OPTIONS",
    "JsonParseExpr": "JSON()",
    "JsonScalarExpr": "JSON_SCALAR",
    "JsonSerializeExpr": "JSON_SERIALIZE",
    "XmlSerialize.indent": "INDENT in XMLSERIALIZE",
}
"""User-facing names of the unsupported nodes and fields."""


def _shape(name: str) -> Shape:
    shape: Shape = {"location": _UNCHECKED, "contype": _UNCHECKED}
    for entry in f"{READ[name]} {IMPLIED.get(name, '')}".split():
        field, _, choices = entry.partition("=")
        field, _, kind = field.partition(":")
        prefix, _, endings = choices.removesuffix(")").partition("(")
        shape[field] = frozenset(prefix + ending for ending in endings.split("|")) if choices else kind
    return shape


def _shapes() -> dict[str, Shape]:
    shapes = {name: _shape(name) for name in READ}
    for clause in WITHOUT_EFFECT.values():
        for entry in clause.fields.split():
            name, field = entry.split(".")
            shapes[name][field] = _UNCHECKED
    return shapes


SHAPES: Final = _shapes()


def checked(statement: Statement) -> Statement:
    """Return the statement if each of its clauses is implemented or safe to ignore. Raises: 0A000.

    An entirely unsupported statement type is rejected by name when it is executed.
    """
    pending: list[tuple[str, Any]] = [part for part in statement.node.items() if part[0] in SHAPES]
    while pending:
        yield_point()
        name, node = pending.pop()
        if not isinstance(node, dict):  # a long list of literals
            continue
        name = node.get("contype", name)
        shape = SHAPES.get(name)
        if shape is None:
            raise _unsupported_error(name, node, statement)
        for field, value in node.items():
            rule = shape.get(field)
            if rule == _ANY:
                if isinstance(value, dict):
                    pending += value.items()
                elif isinstance(value, list):
                    for item in value:
                        pending += item.items()
            elif isinstance(rule, str):
                if rule != _UNCHECKED:
                    pending.append((rule, value))
            elif rule is None or value not in rule:
                raise _unsupported_error(f"{name}.{field}", node, statement)
    return statement


def _unsupported_error(what: str, node: Node, statement: Statement) -> QueryError:
    words = _FEATURE_NAMES.get(what, f"the clause that the parser calls {what}")
    return unsupported(words, position=char_position(statement.text, node.get("location", -1)))
