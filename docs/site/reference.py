"""Writes the references of the commands and of the Python API from the code: `make reference`."""

from __future__ import annotations

import ast
import inspect
import pkgutil
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import chain, groupby
from pathlib import Path
from typing import Any

import typer

import shardforge.client
from docs.site.sentences import formatted
from shardforge.cli.main import app

MADE = "<!-- `make reference` writes this page from the code. Change the code, not the page. -->"
SHARED = "Server"
"""The panel of `--help` with the options that all commands for a running cluster have."""

API = {
    "shardforge": ["connect"],
    "shardforge.client": sorted(shardforge.client.__all__, key=lambda name: (name[0].isupper(), name != "Client")),
    "shardforge.errors": [
        "DatabaseError",
        "QueryError",
        "TransactionError",
        "NetworkError",
        "ConsensusError",
        "StorageError",
        "Reaction",
    ],
    "shardforge.pool": ["use_tenant"],
    "shardforge.pool.psycopg": ["TenantPool", "AsyncTenantPool"],
    "shardforge.pool.sqlalchemy": ["TenantQueuePool", "AsyncTenantQueuePool"],
    "shardforge.testing": ["cluster", "Cluster"],
    "shardforge.testing.plugin": ["shardforge_cluster", "shardforge_db", "shardforge_url"],
}
TWINS = {"AsyncClient": "Client", "AsyncTenantPool": "TenantPool"}
"""Classes that repeat the methods of another one as coroutines. Those methods are shown once."""
INTERNAL = {"Client.operate", "AsyncClient.call", "TenantQueuePool.connect"}
"""Methods that only ShardForge's own commands call. They are not part of the public API."""
WIDTH = 88


def _prose(text: str | None) -> str:
    """A docstring as Markdown. Only its indented examples keep their lines."""
    paragraphs = inspect.cleandoc(text or "").split("\n\n")
    return "\n\n".join(
        f"```python\n{inspect.cleandoc(chr(10) + one)}\n```" if one.startswith(("    ", "with ")) else _line(one)
        for one in paragraphs
    )


def _line(text: str) -> str:
    """Text on one line, in which nothing outside code is taken for HTML or emphasis."""
    return re.sub(r"(`[^`]*`)|([<*])", lambda found: found[1] or "\\" + found[2], " ".join(text.split()))


def _commands(group: Any, name: str) -> Iterator[tuple[str, Any]]:
    for word, command in sorted(group.commands.items()):
        if hasattr(command, "commands"):
            yield from _commands(command, f"{name} {word}")
        elif not command.hidden:
            yield f"{name} {word}", command


def _name(parameter: Any) -> str:
    return f"`{parameter.name.upper() if parameter.param_type_name == 'argument' else parameter.opts[0]}`"


def _row(parameter: Any) -> str:
    meaning = _line(parameter.help or "")
    if parameter.param_type_name == "argument":
        names = _name(parameter)
    else:
        value = "" if parameter.is_flag else " VALUE"
        names = ", ".join(f"`{option}{value}`" for option in (*parameter.opts, *parameter.secondary_opts))
    if parameter.required:
        meaning += " Required."
    elif parameter.default is not None and parameter.default is not False and parameter.default != "":
        meaning += f" Default: `{parameter.default}`."
    if (parameter.multiple or parameter.nargs == -1) and "repeated" not in meaning:
        meaning += " May be repeated."
    return "| {} | {} |".format(names, meaning.strip().replace("|", "\\|"))


def _table(rows: Iterable[str]) -> str:
    return "\n".join(["| Parameter | Meaning |", "|---|---|", *rows])


def _common_rows(parameters: list[Any]) -> list[str]:
    """The rows that several commands share. Only the most frequent meaning of each name qualifies."""
    common: dict[str, str] = {}
    for (name, row), count in Counter((_name(one), _row(one)) for one in parameters).most_common():
        if count > 1:
            common.setdefault(name, row)
    return sorted(common.values())


def commands() -> str:
    """The page of the commands."""
    lead = "Many commands also take the [options that name a server](#options-that-name-a-server)."
    parts = ["# Commands", MADE, f"This page lists every command with its parameters, as `--help` does. {lead}"]
    found = dict(_commands(typer.main.get_command(app), "shardforge"))
    shown = {name: [one for one in command.params if not one.hidden] for name, command in found.items()}
    own = {name: [one for one in shown[name] if one.rich_help_panel != SHARED] for name in found}
    common = _common_rows([*chain(*own.values())])
    for name, command in found.items():
        parts += [f"## {name}", _prose(command.help)]
        if rows := [row for row in map(_row, own[name]) if row not in common]:
            parts.append(_table(rows))
        if names := [_name(one) for one in own[name] if _row(one) in common]:
            parts.append(f"[Common parameters](#common-parameters): {', '.join(names)}.")
    takers = [name for name in found if own[name] != shown[name]]
    shared = [one for one in shown[takers[0]] if one.rich_help_panel == SHARED]
    parts += ["## Common parameters", _table(common)]
    parts += ["## Options that name a server", _takers(takers), _table(map(_row, shared))]
    return formatted("\n\n".join(parts) + "\n")


def _takers(names: list[str]) -> str:
    """The commands that have the shared options, a group on each line."""
    lines = []
    for group, found in groupby(names, lambda name: name.split()[1]):
        words = [f"`{word}`" for name in found for word in name.split()[2:]]
        lines.append(f"- `{group}`: {', '.join(words)}" if words else f"- `{group}`")
    return "These commands take them:\n\n" + "\n".join(lines)


def _signature(function: ast.FunctionDef | ast.AsyncFunctionDef) -> str:
    decorators = [name for name in map(ast.unparse, function.decorator_list) if name in ("property", "contextmanager")]
    head = "".join(f"@{name}\n" for name in decorators)
    name = f"{'async ' * isinstance(function, ast.AsyncFunctionDef)}def {function.name}"
    parameters, result = ast.unparse(function.args), f" -> {ast.unparse(function.returns)}" if function.returns else ""
    parameters = parameters.replace("=", " = ")
    if len(name + parameters + result) > WIDTH:
        parameters = "".join(f"\n    {one}," for one in re.split(r", (?![^\[]*\])", parameters)) + "\n"
    return f"```python\n{head}{name}({parameters}){result}\n```"


def _is_public(member: ast.stmt) -> bool:
    return isinstance(member, ast.FunctionDef | ast.AsyncFunctionDef) and not member.name.startswith("_")


def _definition(module: str, name: str) -> Iterator[str]:
    """The source is read, because it has the annotations as they were written, with any version of Python."""
    thing = inspect.unwrap(pkgutil.resolve_name(f"{module}:{name}"))
    yield f"### {name}"
    if not (inspect.isclass(thing) or inspect.isfunction(thing)):
        yield f"```python\n{name} = {str(thing).replace('collections.abc.', '')}\n```"
        return
    [node] = ast.parse(inspect.getsource(thing)).body
    if isinstance(node, ast.FunctionDef):
        yield from (_signature(node), _prose(ast.get_docstring(node)))
        return
    assert isinstance(node, ast.ClassDef)
    bases = f"({', '.join(map(ast.unparse, node.bases))})" if node.bases else ""
    lines = [ast.unparse(one) for one in node.body if isinstance(one, ast.Assign | ast.AnnAssign)]
    fields = [f"\n    {line}" for line in lines if not line.startswith("_")]
    yield f"```python\nclass {name}{bases}{':' * bool(fields)}{''.join(fields)}\n```"
    yield _prose(ast.get_docstring(node))
    methods = [one for one in filter(_is_public, node.body) if f"{name}.{one.name}" not in INTERNAL]
    if name in TWINS:
        [twin] = ast.parse(inspect.getsource(pkgutil.resolve_name(f"{module}:{TWINS[name]}"))).body
        known = {(one.name, ast.unparse(one.args)) for one in filter(_is_public, twin.body)}
        same = [one for one in methods if (one.name, ast.unparse(one.args)) in known]
        yield f"It has these methods of `{TWINS[name]}` as coroutines: {', '.join(f'`{one.name}`' for one in same)}."
        methods = [one for one in methods if one not in same]
    for method in methods:
        yield from (f"#### {name}.{method.name}", _signature(method), _prose(ast.get_docstring(method)))


def api() -> str:
    """The page of the Python API."""
    parts = [
        "# Python API",
        MADE,
        "This page lists the functions and classes. [Python](../guides/python.md) shows how to use them.",
    ]
    for module, names in API.items():
        parts.append(f"## {module}")
        for name in names:
            parts += _definition(module, name)
    return formatted("\n\n".join(filter(None, parts)) + "\n")


PAGES = {"reference/commands.md": commands, "reference/api.md": api}

if __name__ == "__main__":
    for page, write in PAGES.items():
        (Path(__file__).parents[1] / page).write_text(write(), encoding="utf-8")
