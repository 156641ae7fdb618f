"""mypy sees through the contexts that the binder, the executor and functions get: nothing in them is `Any`."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import pytest

from tests.paths import ROOT

SQL = ROOT / "src" / "shardforge" / "sql"
CONTEXTS = {
    "ExecContext": "execute/context.py",
    "EvalContext": "functions/context.py",
    "BindEnvironment": "bind/environment.py",
}
HOSTS = ("execute/host.py", "functions/host.py")


def declared(kind: ast.ClassDef) -> Iterator[tuple[str, str]]:
    """The name and type of each annotated field, property and parameter of the constructor."""
    for member in kind.body:
        if isinstance(member, ast.AnnAssign):
            yield ast.unparse(member.target), ast.unparse(member.annotation)
        elif isinstance(member, ast.FunctionDef) and "property" in map(ast.unparse, member.decorator_list):
            yield member.name, ast.unparse(member.returns)
        elif isinstance(member, ast.FunctionDef) and member.name == "__init__":
            for node in ast.walk(member):
                if isinstance(node, ast.arg) and node.annotation is not None:
                    yield node.arg, ast.unparse(node.annotation)
                elif isinstance(node, ast.AnnAssign):
                    yield ast.unparse(node.target), ast.unparse(node.annotation)


def untyped(source: str, only: str | None = None) -> list[str]:
    """The members whose type has `Any` or an alias with it, or is a bare `object`, in one class or in all."""
    module = ast.parse(source)
    vague = {"Any"}
    for node in module.body:
        if isinstance(node, ast.Assign | ast.AnnAssign) and vague & set(re.findall(r"\w+", ast.unparse(node.value))):
            vague.add(ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target))
    kinds = [node for node in module.body if isinstance(node, ast.ClassDef) and only in (None, node.name)]
    assert kinds, "the class is in this file"
    return [
        f"{kind.name}.{name.removeprefix('self.')}"
        for kind in kinds
        for name, annotation in declared(kind)
        if annotation.removesuffix(" | None") == "object" or vague & set(re.findall(r"\w+", annotation))
    ]


@pytest.mark.parametrize("name", CONTEXTS)
def test_no_field_of_a_context_is_any(name: str) -> None:
    assert untyped((SQL / CONTEXTS[name]).read_text(encoding="utf-8"), name) == []


@pytest.mark.parametrize("file", HOSTS)
def test_no_part_of_a_host_is_any(file: str) -> None:
    assert untyped((SQL / file).read_text(encoding="utf-8")) == []


def test_a_hidden_any_is_found() -> None:
    source = """
Loose = Any
class Context:
    settings: list[Any] | None
    def __init__(self, session: Loose, size: int) -> None:
        self.catalog: object = None
    @property
    def routines(self) -> Any: ...
"""
    assert sorted(untyped(source)) == ["Context.catalog", "Context.routines", "Context.session", "Context.settings"]
