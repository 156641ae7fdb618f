"""Builds a mistake into a function of the product, by replacing a piece of its source."""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterator
from contextlib import contextmanager
from types import CodeType
from typing import Any

_WATCH = f"""
try: ...
except (NameError, AttributeError, TypeError) as _crash:
    __import__("sys").modules["{__name__}"].note_crash(_crash)
    raise
"""
_crashes: list[tuple[str, str]] = []


class CrashedMutantError(Exception):
    """A mutant has a misspelt name or an outdated call, so what noticed it has proved nothing."""


@contextmanager
def mutated(function: Any, *pieces: str) -> Iterator[None]:
    """Replace `old, new, old, new ...` in a function, method or property, for everybody who refers to it.

    Raises LookupError unless each old piece is there exactly once, so a mutant cannot silently fall behind the code.
    Raises CrashedMutantError at the end if a new piece has crashed, whoever caught that.
    """
    function = inspect.unwrap(getattr(function, "fget", None) or getattr(function, "__func__", function))
    original = function.__code__
    source = inspect.getsource(function)
    for old, new in zip(pieces[::2], pieces[1::2], strict=True):
        if source.count(old) != 1:
            raise LookupError(f"{function.__qualname__} has {old!r} {source.count(old)} times")
        source = source.replace(old, new)
    is_method = source.startswith(" ")
    tree = ast.parse("class Owner:\n" * is_method + source)
    _watch(tree)
    ast.increment_lineno(tree, original.co_firstlineno - 1 - is_method)
    code = compile(tree, original.co_filename, "exec")
    function.__code__ = _inner(_inner(code, "Owner") if is_method else code, original.co_name)
    first = len(_crashes)
    try:
        yield
    finally:
        function.__code__ = original
        names = set(re.findall(r"\w+", " ".join(pieces[1::2])))
        if crashes := [message for name, message in _crashes[first:] if name in names]:
            raise CrashedMutantError(f"{function.__qualname__}: {crashes[0]}")


def _watch(tree: ast.AST) -> None:
    """Have each block report its crashes, before a handler or a context manager can swallow them."""
    for node in list(ast.walk(tree)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Try | ast.With):
            [watch] = ast.parse(_WATCH).body
            for part in ast.walk(watch):
                ast.copy_location(part, node)
            watch.body, node.body = node.body, [watch]


def note_crash(error: Exception) -> None:
    """Keep the name that is missing, or that was called with wrong arguments."""
    if named := re.search(r"(?:name|variable|attribute) '(\w+)'|(\w+)(?:\.__init__)?\(\) .*argument", str(error)):
        _crashes.append((named[1] or named[2], repr(error)))


def _inner(code: CodeType, name: str) -> CodeType:
    named = {one.co_name: one for one in code.co_consts if isinstance(one, CodeType)}
    return named.get(name) or _inner(named[f"<generic parameters of {name}>"], name)
