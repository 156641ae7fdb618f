"""Finds everything that ShardForge refuses with SQLSTATE 0A000.

A refusal is identified by its message, with `%s` for each variable part, so moving code changes nothing.
A message without any fixed words is identified by its file and function instead.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from typing import NamedTuple

from postgast import pg_query_pb2

from shardforge.sql import pgdata
from shardforge.sql.catalog.kinds import BY_SYNTAX
from shardforge.sql.ddl.tables.alter_table import _COMMANDS
from shardforge.sql.functions.registry import is_implemented
from shardforge.sql.parse.clauses import _FEATURE_NAMES, SHAPES
from shardforge.sql.types import oids
from shardforge.sql.types.registry import supported
from tests.paths import ROOT

SOURCE = ROOT / "src" / "shardforge"


class Site(NamedTuple):
    """One place that raises 0A000."""

    message: str
    location: str
    is_own: bool
    """Whether it calls `unsupported`, which never reproduces an error of PostgreSQL's."""


def sites() -> list[Site]:
    """Each call of `unsupported`, and each other use of the SQLSTATE except a comparison or a notice."""
    found = []
    for path in sorted(SOURCE.rglob("*.py")):
        text, name = path.read_text(encoding="utf-8"), path.relative_to(SOURCE).as_posix()
        if name.startswith("sim/") or not ('"0A000"' in text or "unsupported(" in text):
            continue
        for node, path_to_it in _refusals(ast.parse(text), ()):
            is_own = isinstance(node, ast.Call)
            message = node.args[0] if isinstance(node, ast.Call) else _message_beside(node, path_to_it)
            if message is not None:
                words = _template(message, path_to_it)
                if not any(character.isalpha() for character in words.replace("%s", "")):
                    functions = [
                        one.name for one in path_to_it if isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef)
                    ]
                    words = ":".join([name, *functions])
                found.append(Site(words, f"{name}:{node.lineno}", is_own))
    return found


def _refusals(node: ast.AST, above: tuple[ast.AST, ...]) -> Iterator[tuple[ast.expr, tuple[ast.AST, ...]]]:
    if isinstance(node, ast.FunctionDef) and node.name == "unsupported":
        return
    match node:
        case (
            ast.Constant(value="0A000") | ast.Call(func=ast.Name(id="unsupported") | ast.Attribute(attr="unsupported"))
        ):
            yield node, above
    for child in ast.iter_child_nodes(node):
        yield from _refusals(child, (*above, node))


def _message_beside(state: ast.expr, above: tuple[ast.AST, ...]) -> ast.AST | None:
    """The message that goes with a literal SQLSTATE, or None if the literal only recognizes an error."""
    match above[-1]:
        case ast.Compare() | ast.Tuple() | ast.Set():
            return None
        case ast.Dict(keys=keys, values=values):
            return keys[values.index(state)] if state in values else None
    call = next((node for node in reversed(above) if isinstance(node, ast.Call)), None)
    if call is None:
        return above[-1]
    return None if getattr(call.func, "attr", "") == "notice" else call.args[0]


def _template(node: ast.AST, above: tuple[ast.AST, ...]) -> str:
    match node:
        case ast.Constant(value=str(text)):
            return text
        case ast.JoinedStr(values=parts):
            return "".join(_template(part, above) for part in parts)
        case ast.BinOp(left=left, right=right):
            return _template(left, above) + _template(right, above)
        case ast.FormattedValue(value=value):
            return _template(value, above)
        case ast.Name(id=name) if (value := _assigned(name, node.lineno, above)) is not None:
            return _template(value, above)
    return "%s"


def _assigned(name: str, line: int, above: tuple[ast.AST, ...]) -> ast.expr | None:
    """The value last assigned to a variable in the innermost enclosing block that assigns it."""
    for block in reversed(above):
        for statement in reversed(list(ast.iter_child_nodes(block))):
            if isinstance(statement, ast.Assign) and (statement.end_lineno or line) < line:
                target, value = statement.targets[0], statement.value
                pairs = [(target, value)]
                if isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple):
                    pairs = list(zip(target.elts, value.elts, strict=True))
                for variable, assigned in pairs:
                    if isinstance(variable, ast.Name) and variable.id == name:
                        return assigned
    return None


def absent_from_tables() -> set[str]:
    """What the sites refuse that look a name up in a table: all that PostgreSQL declares and the table lacks."""
    grammar = pg_query_pb2.DESCRIPTOR
    functions = [
        row
        for source in ("", pgdata.NEWER, *pgdata.extensions())
        for row in pgdata.procs(source)
        if row.prokind == "f" and oids.INTERNAL not in (*row.proargtypes, row.prorettype)  # SQL cannot call those
    ]
    types = [row for row in pgdata.types() if row.typtype not in "pc" and not supported(row.oid)]
    return {
        *(
            f"statement:{name}"
            for name in grammar.message_types_by_name
            if name.endswith("Stmt") and name not in SHAPES
        ),
        *(
            f"action:{name}"
            for name in grammar.enum_types_by_name["AlterTableType"].values_by_name.keys() - _COMMANDS.keys()
        ),
        *(f"clause:{words}" for words in _FEATURE_NAMES.values()),
        *(f"object:{name}" for name, kind in BY_SYNTAX.items() if kind.struct is None),
        *(f"type:{row.typname}" for row in types),
        *(f"function:{row.proname}" for row in functions if not is_implemented(row)),
    }
