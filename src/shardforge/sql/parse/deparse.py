"""Parse trees back to SQL text, by libpg_query's deparser: for stored defaults, checks and view queries.

Only DDL comes here, so the protobuf library is loaded when it first does. The text is equivalent to what was
parsed, not equal to it.
"""

from __future__ import annotations

from functools import cache
from importlib import import_module
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.sql.parse.brackets import with_brackets
from shardforge.sql.parse.libpg_query import SyntaxFailure, deparse_protobuf
from shardforge.sql.parse.statements import LONG_TEXT, Node
from shardforge.turns import breathe, on_thread

_INTEGERS: Final = range(1, 5)
"""Descriptors' cpp_type of integers, which may come as text."""


@cache
def _messages() -> Any:
    return on_thread(import_module, "postgast.pg_query_pb2")


@cache
def _fields(message: Any) -> dict[str, Any]:
    """The fields of a kind of message, by the names that a parse tree has."""
    return {name: field for field in message.fields for name in (field.name, field.json_name)}


def _fill(message: Any, node: Node) -> None:
    """As protobuf's json_format.ParseDict, which looks at all 250 fields of a Node for each of them."""
    breathe()
    fields = _fields(message.DESCRIPTOR)
    for name, value in node.items():
        if value is None:
            continue
        field = fields[name]
        held = getattr(message, field.name)
        if field.message_type is None:
            if isinstance(value, list):
                held.extend([_scalar(field, item) for item in value])
            else:
                setattr(message, field.name, _scalar(field, value))
        elif isinstance(value, list):
            for item in value:
                _fill(held.add(), item)
        else:
            held.SetInParent()
            _fill(held, value)


def _scalar(field: Any, value: Any) -> Any:
    if field.enum_type is not None:
        return field.enum_type.values_by_name[value].number if isinstance(value, str) else value
    return int(value) if field.cpp_type in _INTEGERS else value


def deparse_statement(node: Node) -> str:
    """The SQL text of a statement node, such as `{"SelectStmt": ...}`."""
    tree = _messages().ParseResult()
    _fill(tree, {"stmts": [{"stmt": with_brackets(node)}]})
    data = tree.SerializeToString()
    result = on_thread(deparse_protobuf, data) if len(data) > LONG_TEXT else deparse_protobuf(data)
    if isinstance(result, SyntaxFailure):
        raise QueryError(result.message, "XX000")
    return result


def deparse_expression(node: Node) -> str:
    """The SQL text of an expression node."""
    select = {
        "targetList": [{"ResTarget": {"val": node}}],
        "limitOption": "LIMIT_OPTION_DEFAULT",
        "op": "SETOP_NONE",
    }
    return deparse_statement({"SelectStmt": select}).removeprefix("SELECT ")
