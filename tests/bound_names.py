"""A plugin of pytest that fails a test whose patch the compiled build would ignore.

mypyc binds calls of compiled functions and methods, and the values of Final constants, while it compiles. A test that
replaces one of these could pass without having tested anything. It needs the mark `interpreted`.
"""

from __future__ import annotations

import inspect
import pkgutil
import re
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest import mock

import pytest

import shardforge
from shardforge.telemetry.counters import COMPILED

PACKAGE = Path(shardforge.__file__).parent


def is_compiled(module_name: str) -> bool:
    return module_name.startswith("shardforge.") and sys.modules[module_name].__file__.endswith(".so")


def source_beside(path: str) -> str:
    """The source of a module's file. The compiled build has the sources too."""
    file = Path(path)
    return file.with_name(file.name.partition(".")[0] + ".py").read_text(encoding="utf-8")


@cache
def constants_in_compiled_code() -> set[str]:
    """Those that it names with their module, such as `sliced.PIECE`."""
    libraries = [file for file in PACKAGE.rglob("*.so") if "__mypyc" not in file.name]
    return {name for library in libraries for name in re.findall(r"\b\w+\.[A-Z_]+\b", source_beside(str(library)))}


@cache
def is_final(module_name: str, name: str) -> bool:
    """Whether a constant of the module is declared as Final, there or in the module from which it is imported."""
    source = source_beside(sys.modules[module_name].__file__)
    imported = re.search(rf"^from (shardforge[\w.]*) import (\([^)]*|.*)\b{name}\b", source, re.MULTILINE)
    return is_final(imported[1], name) if imported else re.search(rf"^{name}: Final", source, re.MULTILINE) is not None


def is_bound(owner: object, name: str) -> bool:
    """Whether compiled code would go on using the present value of `owner.name`."""
    if inspect.isclass(owner):
        return is_compiled(owner.__module__)
    if not isinstance(owner, ModuleType) or not owner.__name__.startswith("shardforge."):
        return False
    if is_final(owner.__name__, name):
        stem = owner.__name__.rpartition(".")[2]
        return is_compiled(owner.__name__) or f"{stem}.{name}" in constants_in_compiled_code()
    value = getattr(owner, name, None)
    return is_compiled(owner.__name__) and callable(value) and is_compiled(getattr(value, "__module__", None) or "")


def refuse_bound(owner: object, name: str) -> None:
    if is_bound(owner, name):
        pytest.fail(f"the compiled build ignores a patch of {owner.__name__}.{name}: mark the test as interpreted")


@pytest.fixture(autouse=COMPILED, scope="session")
def patches_take_effect() -> Iterator[None]:
    set_attribute, enter = pytest.MonkeyPatch.setattr, mock._patch.__enter__

    def checked_set(patches: pytest.MonkeyPatch, target: Any, *others: Any, **options: Any) -> None:
        if isinstance(target, str):
            owner, _, name = target.rpartition(".")
            refuse_bound(pkgutil.resolve_name(owner), name)
        else:
            refuse_bound(target, others[0])
        set_attribute(patches, target, *others, **options)

    def checked_enter(patcher: Any) -> Any:
        refuse_bound(patcher.getter(), patcher.attribute)
        return enter(patcher)

    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(mock._patch, "__enter__", checked_enter)
        patches.setattr(pytest.MonkeyPatch, "setattr", checked_set)
        yield
