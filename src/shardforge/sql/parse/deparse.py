"""Converts parse trees back to SQL with libpg_query's deparser, for stored defaults, checks and view queries.

Only DDL needs this, so the protobuf library is loaded on first use. The output is equivalent to the original text, but
not identical.
"""

from __future__ import annotations

from functools import cache
from importlib import import_module
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import on_thread, yield_point
from shardforge.sql.parse.brackets import with_brackets
from shardforge.sql.parse.libpg_query import SyntaxFailure, deparse_protobuf
from shardforge.sql.parse.statements import LONG_TEXT, Node

_VARINT: Final = 0
_WITH_LENGTH: Final = 2
"""Protobuf's wire types. A raw parse tree has no floating-point numbers."""


@cache
def _messages() -> Any:
    return on_thread(import_module, "postgast.pg_query_pb2")


@cache
def _fields(message: Any) -> dict[str, Any]:
    """The fields of a message type, by their names in a parse tree."""
    return {name: field for field in message.fields for name in (field.name, field.json_name)}


def _encoded(message: Any, node: Node) -> bytes:
    """Encode a node as protobuf. The library's encoder cannot yield, and examines 250 fields for each node."""
    yield_point()
    fields, parts = _fields(message), []
    for name, value in node.items():
        if value is None:
            continue
        field = fields[name]
        for item in value if isinstance(value, list) else (value,):
            if field.message_type is None and field.type != field.TYPE_STRING:
                parts += [_varint(field.number << 3 | _VARINT), _varint(_number(field, item) % (1 << 64))]
            else:
                data = item.encode() if field.message_type is None else _encoded(field.message_type, item)
                parts += [_varint(field.number << 3 | _WITH_LENGTH), _varint(len(data)), data]
    return b"".join(parts)


def _number(field: Any, value: Any) -> int:
    """The protobuf number for a boolean, an enum's name, or an integer, which may come as text."""
    is_name = field.enum_type is not None and isinstance(value, str)
    return int(field.enum_type.values_by_name[value].number if is_name else value)


def _varint(number: int) -> bytes:
    digits = bytearray()
    while number >> 7:
        digits.append(number & 0x7F | 0x80)
        number >>= 7
    digits.append(number)
    return bytes(digits)


def deparse_statement(node: Node) -> str:
    """The SQL text of a statement node, such as `{"SelectStmt": ...}`."""
    data = _encoded(_messages().ParseResult.DESCRIPTOR, {"stmts": [{"stmt": with_brackets(node)}]})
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
