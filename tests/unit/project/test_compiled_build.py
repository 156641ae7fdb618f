"""The compiled build: its lists are true, and what was compiled runs. Every other test tells whether it is right."""

from __future__ import annotations

import ast
import asyncio
import enum
import gc
import importlib.util
import inspect
import os
import pkgutil
import subprocess
import sys
import tracemalloc
from collections import defaultdict
from functools import cache
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

import hatch_build
import shardforge
from scripts import compiled_environment
from shardforge.adapters import alarm
from shardforge.adapters.clock import SystemClock
from shardforge.cli import serve
from shardforge.scheduler import sliced, yielding
from shardforge.storage.rows.rowcodec import RowCodec
from shardforge.telemetry.counters import COMPILED
from tests.inprocess import run, running_node, session_of
from tests.paths import ROOT


def is_native(cls: type) -> bool:
    """Whether mypyc makes the class a struct; the standard library's own kinds of class stay as they are."""
    return not issubclass(cls, (enum.Enum, BaseException, tuple)) and not getattr(cls, "_is_protocol", False)


def test_the_lists_name_modules_of_today() -> None:
    compiled = hatch_build.modules()
    interpreted = [f"{hatch_build.PACKAGE}.{name}" for name in hatch_build.INTERPRETED]
    assert len({*compiled, *interpreted}) == len(compiled) + len(interpreted)
    for module in [*compiled, *interpreted]:
        assert (ROOT / hatch_build.source_of(module)).is_file(), module


@cache
def nodes() -> dict[type[ast.AST], list[tuple[str, Any]]]:
    """The nodes of all compiled modules, by their kind, each with its place."""
    found: dict[type[ast.AST], list[tuple[str, Any]]] = defaultdict(list)
    for module in hatch_build.modules():
        for node in ast.walk(ast.parse((ROOT / hatch_build.source_of(module)).read_text(encoding="utf-8"))):
            found[type(node)].append((f"{module}, line {getattr(node, 'lineno', 0)}", node))
    return found


def test_a_python_for_two_architectures_links_for_the_one_that_was_compiled(monkeypatch: pytest.MonkeyPatch) -> None:
    of_macos = {"CC": "gcc", "LDSHARED": "gcc -bundle -undefined dynamic_lookup -arch arm64 -arch x86_64 -g"}
    monkeypatch.delenv("CC", raising=False)
    monkeypatch.setattr(hatch_build.sysconfig, "get_config_var", of_macos.get)
    assert hatch_build._linker() == ["gcc", "-bundle", "-undefined", "dynamic_lookup", "-g"]


def test_what_mypyc_refuses_stays_out_of_compiled_modules() -> None:
    for place, function in nodes()[ast.AsyncFunctionDef]:
        yields = any(isinstance(node, ast.Yield) for node in ast.walk(function))
        assert not yields, f"{place}: an asynchronous generator belongs into an interpreted module"


def test_compiled_modules_define_no_message() -> None:
    """mypyc drops the arguments of the fields' types. So msgspec would decode lists where tuples are expected."""
    for place, kind in nodes()[ast.ClassDef]:
        assert "msgspec.Struct" not in map(ast.unparse, kind.bases), place


def test_compiled_modules_search_no_tuple_that_is_unpacked_there() -> None:
    """mypyc crashes on `x in (a, *b)`."""
    for place, node in nodes()[ast.Compare]:
        parts = [part for found in node.comparators if isinstance(found, ast.Tuple | ast.List) for part in found.elts]
        assert not any(isinstance(part, ast.Starred) for part in parts), f"{place}: give the tuple a name"


def waits(statements: list[ast.stmt]) -> bool:
    """Whether something is awaited in these statements, functions within them aside."""
    found: list[ast.AST] = list(statements)
    while found:
        node = found.pop()
        if isinstance(node, ast.Await | ast.AsyncFor | ast.AsyncWith):
            return True
        if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
            found += ast.iter_child_nodes(node)
    return False


def test_compiled_modules_wait_for_nothing_while_they_handle_an_exception() -> None:
    """By mypyc all coroutines share what is handled: one raises the exception of another, or none, and Python ends."""
    for place, node in nodes()[ast.Try]:
        assert not waits(node.finalbody), f"{place}: shardforge.scheduler.cleanup.followed_by waits after work"
        for handler in node.handlers:
            assert not waits(handler.body), (
                f"{place}: wait behind the handler, or by shardforge.scheduler.cleanup.undone_by"
            )
    for place, _ in nodes()[ast.AsyncWith]:
        raise AssertionError(f"{place}: shardforge.scheduler.cleanup.followed_by waits after work")


def test_compiled_modules_name_exceptions_of_two_types_differently() -> None:
    """mypyc gives the name the type of the first, and the second is a TypeError."""
    for place, function in nodes()[ast.FunctionDef] + nodes()[ast.AsyncFunctionDef]:
        types: dict[str, str] = {}
        for node in ast.walk(function):
            if isinstance(node, ast.ExceptHandler) and node.name and node.type:
                caught = ast.unparse(node.type)
                assert types.setdefault(node.name, caught) == caught, place


def test_errors_of_compiled_modules_have_no_attributes_of_their_class() -> None:
    """mypyc leaves them out, so that instances have those of the base."""
    for place, node in nodes()[ast.ClassDef]:
        if any(ast.unparse(base).endswith(("Error", "Exception")) for base in node.bases):
            assert not any(isinstance(part, ast.Assign | ast.AnnAssign) for part in node.body), f"{place}: {node.name}"


def test_a_compiled_module_that_imports_interruptible_code_bears_the_alarm() -> None:
    """Compiled code has no frames, so the alarm cannot spare it as a caller."""

    def says(module: str, flag: str) -> bool:
        return module in sys.modules and alarm._says(vars(sys.modules[module]), flag)

    for place, node in nodes()[ast.ImportFrom]:
        caller = importlib.import_module(place.partition(",")[0]).__name__
        imported = [node.module, *(f"{node.module}.{alias.name}" for alias in node.names)]
        assert says(caller, "CALLS_MAY_YIELD") or not any(says(one, "INTERRUPTIBLE") for one in imported), place


def test_compiled_modules_name_no_attribute_that_is_a_word_of_c() -> None:
    """mypyc puts an underscore before the name, and `__thread` is a keyword."""
    words = "thread asm inline const signed volatile typeof restrict alignof attribute label real imag complex int128"
    words += " null"
    for place, node in nodes()[ast.Attribute]:
        assert node.attr not in {f"_{word}" for word in words.split()}, place


def test_no_interpreted_class_derives_from_a_compiled_one_that_forbids_it() -> None:
    open_ones = {
        (place.partition(",")[0], node.name)
        for place, node in nodes()[ast.ClassDef]
        if any("allow_interpreted_subclasses=True" in ast.unparse(decorator) for decorator in node.decorator_list)
    }
    compiled = set(hatch_build.modules())
    for found in pkgutil.walk_packages(shardforge.__path__, "shardforge."):
        if found.name == "shardforge.__main__":
            continue
        for name, cls in inspect.getmembers(importlib.import_module(found.name), inspect.isclass):
            if cls.__module__ == found.name and found.name not in compiled:
                natives = [b for b in cls.__mro__ if b.__module__ in compiled and is_native(b)]
                natives = [base for base in natives if (base.__module__, base.__name__) not in open_ones]
                assert not natives, f"{found.name}.{name} needs its module compiled"


@pytest.mark.slow
@pytest.mark.interpreted
def test_types_are_right_where_pip_builds(tmp_path: Path) -> None:
    """That environment has few libraries. An error there makes the build of everybody who installs a plain one."""
    tmp_path.joinpath("msgspec").symlink_to(Path(msgspec.__file__).parent)
    checked = [str(hatch_build.source_of(module)) for module in hatch_build.modules()]
    mypy = [sys.executable, "-m", "mypy", "--no-site-packages", f"--cache-dir={tmp_path / 'cache'}"]
    environment = {**os.environ, "MYPYPATH": str(tmp_path)}
    found = subprocess.run(
        [*mypy, f"--config-file={hatch_build.settings(tmp_path)}", *checked],
        cwd=ROOT,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert found.returncode == 0, found.stdout


@pytest.mark.skipif(Path(sys.prefix).name != ".venv-compiled", reason="about the environment of the compiled build")
def test_the_fast_build_is_compiled_where_there_is_a_compiler() -> None:
    """A build that cannot compile becomes a plain one with a warning, which nobody reads in a log."""
    assert COMPILED or hatch_build.why_no_compiler()


@pytest.mark.skipif(not COMPILED, reason="not the compiled build")
def test_what_was_compiled_runs() -> None:
    for module in hatch_build.modules():
        origin = importlib.import_module(module).__file__
        assert origin is not None
        assert not origin.endswith(".py"), module


@pytest.mark.parametrize("layouts", [1, 2])
def test_the_codec_of_a_plan_is_no_cycle(layouts: int) -> None:
    """A compiled function within a function is one. A cached plan is old, and old cycles are seldom freed."""
    gc.collect()
    codec = RowCodec([[(1, 23), (2, 25)]] * layouts)
    assert codec.decoder([1])(codec.encode((7, "seven"))) == ("seven",)
    del codec
    assert gc.collect() == 0


LONG_TEXTS = {
    "grown": lambda text: sliced.grown([text, text]),
    "changed": lambda text: sliced.changed(text, str.upper),
    "quoted": lambda text: sliced.quoted(text, repr),
    "translated": lambda text: sliced.translated(text, {120: 121}),
    "enclosed": lambda text: sliced.enclosed("(", [text, "y"], text, ")"),
}


@pytest.mark.skipif(not COMPILED, reason="not the compiled build")
@pytest.mark.parametrize("name", LONG_TEXTS)
def test_a_long_text_grows_in_place(name: str) -> None:
    """One that is copied for each piece is there twice for a moment, and takes the square of its length."""
    text = "x" * (16 * sliced.PIECE)
    tracemalloc.start()
    try:
        made = LONG_TEXTS[name](text)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 1.5 * len(made)


@pytest.mark.skipif(not COMPILED, reason="not the compiled build")
def test_a_coroutine_that_is_made_while_another_is_freed_keeps_its_arguments() -> None:
    """mypyc reuses the object of a freed coroutine. A finalizer or another thread may ask for it at any moment."""
    made = []

    class Finalized:
        def __call__(self):
            raise AssertionError("it is never run")

        def __del__(self):
            made.append(yielding._called(str, (7,)))

    yielding._called(Finalized(), ())
    with pytest.raises(StopIteration, match="7"):
        made.pop().send(None)


def test_the_patch_of_throw_fits_the_runtime_of_this_mypyc(tmp_path: Path) -> None:
    runtime = Path(importlib.util.find_spec("mypyc").origin).with_name("lib-rt")
    sources = hatch_build._with_modern_throw([str(file) for file in runtime.glob("*.c")], tmp_path)
    text = "".join(Path(source).read_text(encoding="utf-8") for source in sources)
    assert hatch_build.MODERN_THROW in text
    assert hatch_build.OLD_THROW not in text


@pytest.mark.parametrize("patch", ["_with_modern_throw", "_with_safe_reuse"])
def test_a_failed_patch_fails_our_checks_while_a_user_gets_a_node_that_says_why(patch, tmp_path, monkeypatch) -> None:
    source, wheel = tmp_path / "other.c", {"force_include": {}}
    source.write_text("int other(void) { return 0; }\n", encoding="ascii")
    monkeypatch.setattr(hatch_build, "why_no_compiler", lambda: None)
    monkeypatch.setattr(hatch_build, "compile_modules", lambda _: getattr(hatch_build, patch)([str(source)], tmp_path))
    hatch_build.CompiledBuildHook.initialize(Mock(root=tmp_path), "standard", wheel)

    [(note, name)], installed = wheel["force_include"].items(), tmp_path / "lib/python/site-packages"
    os.renames(note, installed / name)
    monkeypatch.setattr(serve, "resources", Mock(files=installed.joinpath))
    monkeypatch.setattr(serve, "log", Mock())
    serve.say_why_slow()
    assert "mypyc's" in serve.log.warning.call_args.args[-1]
    monkeypatch.setattr(compiled_environment, "FAST", tmp_path)
    with pytest.raises(SystemExit, match="mypyc's"):
        compiled_environment.refuse_failed_build()


def test_an_exception_is_thrown_on_as_one_argument(monkeypatch: pytest.MonkeyPatch) -> None:
    """Three arguments cause a warning."""
    thrown = []

    class Awaited:
        def __await__(self):
            return self

        def __next__(self):
            return None

        def throw(self, *error):
            thrown.append(error)

    monkeypatch.setattr("shardforge.unpatched.sleep", lambda _: Awaited())
    sleeping, cancelled = SystemClock().sleep(1), asyncio.CancelledError()
    sleeping.send(None)
    sleeping.throw(cancelled)
    assert thrown == [(cancelled,)]


@pytest.mark.skipif(not COMPILED, reason="not the compiled build")
def test_a_transaction_of_compiled_modules() -> None:
    async def answer() -> list[tuple[object, ...]]:
        async with running_node() as node:
            session = session_of(node)
            assert not inspect.isfunction(type(session).prepare), "the session is interpreted"
            for text in (
                "CREATE TABLE t (id int PRIMARY KEY, v text)",
                "INSERT INTO t VALUES (1, 'one'), (2, 'two')",
                "UPDATE t SET v = v || '!' WHERE id = 2",
                "DELETE FROM t WHERE id = 1",
            ):
                await run(session, text)
            return await run(session, "SELECT id, v FROM t")

    assert asyncio.run(answer()) == [(2, "two!")]
