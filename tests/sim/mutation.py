"""Builds a mistake into a function of the product, by replacing a piece of its source."""

from __future__ import annotations

import ast
import inspect
from collections.abc import Iterator
from contextlib import contextmanager
from types import CodeType
from typing import Any


@contextmanager
def mutated(function: Any, *pieces: str) -> Iterator[None]:
    """Replace `old, new, old, new ...` in a function, method or property, for everybody who refers to it.

    Raises LookupError unless each old piece is there exactly once, so a mutant cannot silently fall behind the code.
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
    ast.increment_lineno(tree, original.co_firstlineno - 1 - is_method)
    code = compile(tree, original.co_filename, "exec")
    function.__code__ = _inner(_inner(code, "Owner") if is_method else code, original.co_name)
    try:
        yield
    finally:
        function.__code__ = original


def _inner(code: CodeType, name: str) -> CodeType:
    return next(one for one in code.co_consts if isinstance(one, CodeType) and one.co_name == name)
