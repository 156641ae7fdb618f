"""Stored text as people read it: PostgreSQL shows strings without escapes, and names without needless schemas."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any, Final

from shardforge.sql.parse import parse
from shardforge.sql.parse.deparse import deparse_statement

_STRING: Final = re.compile(r"""(?<![\w"$])E'((?:[^'\\]|\\.|'')*)'|'(?:[^']|'')*'|"(?:[^"]|"")*\"""", re.DOTALL)


def plain_strings(text: str) -> str:
    r"""`E'a\\b'` as `'a\b'`: the text is to be read with standard_conforming_strings."""
    if "E'" not in text:
        return text
    return _STRING.sub(lambda m: m[0] if m[1] is None else "'" + m[1].replace("\\\\", "\\") + "'", text)


def without_schemas(query: str, is_found: Callable[[str, str], bool], path: Sequence[str]) -> str:
    """A query with the schemas of its relations left out, where `is_found` says that the bare name means the same, and
    those of its functions, operators and types, where they are on the path."""
    [statement] = parse(query)
    ctes = set[str]()
    changed = False

    def collect(node: Any) -> None:
        if isinstance(node, dict):
            if "ctename" in node:
                ctes.add(node["ctename"])
            for inner in node.values():
                collect(inner)
        elif isinstance(node, list):
            for inner in node:
                collect(inner)

    def visit(node: Any) -> Any:
        nonlocal changed
        if isinstance(node, list):
            return [visit(inner) for inner in node]
        if not isinstance(node, dict):
            return node
        schema, name = node.get("schemaname"), node.get("relname")
        found = {key: visit(inner) for key, inner in node.items()}
        if schema is not None and name is not None and name not in ctes and is_found(schema, name):
            del found["schemaname"]
            changed = True
        key = "name" if "rexpr" in node else "names" if "typemod" in node else "funcname"
        named = node.get(key, ())
        if len(named) == 2 and named[0]["String"]["sval"] in path and named[0]["String"]["sval"] != "pg_catalog":
            found[key] = named[1:]
            changed = True
        return found

    collect(statement.node)
    tree = visit(statement.node)
    return deparse_statement(tree) if changed else query
