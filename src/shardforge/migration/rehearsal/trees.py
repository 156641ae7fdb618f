"""Traverses parse trees, which consist of plain dictionaries and lists."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from shardforge.sql.parse import Node

CHANGES: Final = frozenset({"InsertStmt", "UpdateStmt", "DeleteStmt", "MergeStmt"})


def parts(tree: Any, *, without: str = "") -> Iterator[Node]:
    """Yield every dictionary in a tree, parents before children. Subtrees under the key `without` are skipped."""
    pending = [tree]
    while pending:
        one = pending.pop()
        if isinstance(one, dict):
            yield one
            pending += [value for key, value in one.items() if key != without]
        elif isinstance(one, list):
            pending += one


def find(tree: Any, key: str, *, without: str = "") -> list[Any]:
    """The nodes of one kind, or the values of one field."""
    return [part[key] for part in parts(tree, without=without) if key in part]


def replace(node: Node, other: Node) -> None:
    """Replace the contents of `node` with those of `other`, in place."""
    node.clear()
    node.update(other)


def function_name(call: Node) -> str:
    """The name in a FuncCall, without its schema."""
    return str(call["funcname"][-1]["String"]["sval"])


def constant(node: Node, parameters: Sequence[str | None] = ()) -> str | None:
    """The text of a literal or a parameter; None for NULL and for other expressions."""
    match node:
        case {"TypeCast": {"arg": inner}}:
            return constant(inner, parameters)
        case {"ParamRef": {"number": int(number)}} if number <= len(parameters):
            return parameters[number - 1]
        case {"A_Const": value}:
            for field, default in (("sval", ""), ("ival", 0), ("fval", 0), ("boolval", False)):
                if field in value:
                    return str(value[field].get(field, default))
    return None
