"""A plan keeps no catalog, and most plans have no cycle. A server freezes its plans, so a cycle is freed late.

The plans are those of the recorded scripts, and of the routines in them.
"""

from __future__ import annotations

import ast
import asyncio
import gc
import json
import sys
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from types import FunctionType, ModuleType, TracebackType
from typing import Any

import pytest

import hatch_build
from shardforge.adapters.cycles import Marks, components
from shardforge.errors import DatabaseError
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.session.preparing import shared_plans
from shardforge.sql.session.session import Session
from tests.inprocess import run_script, run_text, running_node, session_of

ROOT = Path(hatch_build.__file__).parent
SCRIPTS = sorted([*ROOT.glob("tests/golden/execute/*/*.jsonl"), *ROOT.glob("tests/golden/routines/*/*.jsonl")])
QUICK = {"dml/foreign_keys", "queries/joins", "queries/windows", "routines/plpgsql"}
CYCLIC = {
    "Referencing",  # tables whose foreign keys lead back to them
    "Incoming",  # the actions of a foreign key
    "Triggers",
    "InsertThroughTriggers",
    "UpdateThroughTriggers",
    "PartitionedTarget",
    "Fragment",  # a routine's cursor variable, whose query may name the variables
}
"""The classes of the known cycles. A server frees those only when it searches its frozen objects."""
IN_PLANS = tuple(
    f"shardforge.{package}."
    for package in (
        "encoding",
        "sql.execute",
        "sql.routines",
        "sql.session.plan_cache",
        "sql.session.preparing",
        "storage.rows",
    )
)


async def made_by(statements: list[str], monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """All plans that the statements need, and the caches of a node that has run them."""
    made: list[object] = []
    recorded = shared_plans._recorded

    def keep(*args: Any) -> object:
        made.append(plan := recorded(*args))
        return plan

    with monkeypatch.context() as patch:
        patch.setattr(shared_plans, "_recorded", keep)
        async with running_node() as node:
            session = session_of(node)
            for sql in statements:
                with suppress(DatabaseError):
                    await run_text(session, sql)
            await session.close()
            made += session.instance.plans, session.instance.bodies
    return made


def name_of(one: object) -> str:
    return one.__qualname__ if isinstance(one, FunctionType) else type(one).__name__


def ways_to(kinds: tuple[type, ...], roots: list[object], shared: Sequence[object] = ()) -> set[str]:
    """How the roots reach objects of these kinds, other than through a module, a class or a shared object."""
    seen = {id(getattr(module, "__dict__", None)) for module in sys.modules.values()} | set(map(id, shared))
    found, left = set(), deque((root, ()) for root in roots)
    while left:
        one, way = left.popleft()
        if id(one) not in seen and gc.is_tracked(one) and not isinstance(one, type | ModuleType):
            seen.add(id(one))
            way = (*way[-8:], name_of(one))
            if isinstance(one, kinds):
                found.add(" > ".join(way))
            else:
                left += ((other, way) for other in gc.get_referents(one))
    return found


def cycles_left_by(roots: list[object]) -> set[str]:
    """Empty the list. Returns the cycles that have become garbage by that, each as the names of its members."""
    gc.collect()
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        roots.clear()
        gc.collect()
        garbage = {id(one): one for one in gc.garbage}
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
    marks = Marks()
    marks.add(one for one in gc.get_referents(*garbage.values()) if gc.is_tracked(one) and id(one) not in garbage)
    groups = [group for one in garbage.values() for group in components(one, marks)]
    cycles = [group for group in groups if any(one is group[0] for one in gc.get_referents(*group))]
    return {" ".join(sorted(set(map(name_of, cycle)))) for cycle in cycles}


def named(script: Path) -> Any:
    name = f"{script.parent.name}/{script.stem}"
    return pytest.param(script, id=name, marks=() if name in QUICK else pytest.mark.slow)


@pytest.mark.parametrize("script", list(map(named, SCRIPTS)))
def test_plans_keep_no_catalog_and_leave_no_new_cycle(script: Path, monkeypatch: pytest.MonkeyPatch):
    statements = [json.loads(line)["sql"] for line in script.read_text(encoding="utf-8").splitlines()]
    made = asyncio.run(made_by(statements, monkeypatch))
    assert not ways_to((CatalogSnapshot, Session), made)
    assert not [cycle for cycle in cycles_left_by(made) if CYCLIC.isdisjoint(cycle.split())]


def test_a_cycle_and_a_kept_object_are_noticed():
    cycle: list[object] = [{"key": deque([Marks()])}]
    cycle.append((cycle,))
    roots: list[object] = [cycle]
    del cycle
    assert ways_to((Marks,), roots) == {"list > dict > deque > Marks"}
    assert cycles_left_by(roots) == {"list tuple"}


def test_a_plan_that_fails_keeps_nothing_of_its_runs(monkeypatch: pytest.MonkeyPatch):
    function = "CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS $$ BEGIN RETURN (SELECT 1/0 FROM pg_am); END $$"
    made = asyncio.run(made_by(["SELECT 1/0", "SELECT 1/0", function, "SELECT f()"], monkeypatch))
    assert not ways_to((CatalogSnapshot, Session, TracebackType), made)


async def test_a_closed_session_keeps_no_old_catalog(session):
    """A session has cycles, so a server may free it long after its end."""
    await run_script(session, "CREATE TABLE t (id serial); INSERT INTO t DEFAULT VALUES")
    await run_script(session, "DO $$ BEGIN PERFORM 't'::regclass, pg_typeof(id) FROM t; END $$")
    await run_script(session, "SELECT relname FROM pg_class WHERE oid = 't'::regclass")
    await session.close()
    shared = [session.instance, session.coordinator, session.instance.catalog, session.instance.catalog.locks]
    loop = asyncio.get_running_loop()  # it leads to every task, and to pytest with what other tests have left
    assert not ways_to((CatalogSnapshot,), [session], [*shared, loop])


@pytest.mark.parametrize("module", [name for name in hatch_build.modules() if name.startswith(IN_PLANS)])
def test_compiled_parts_of_plans_define_no_function_within_a_function(module: str):
    """mypyc makes a cycle of such a function and the variables around it. It makes none of a lambda."""
    kinds = ast.FunctionDef | ast.AsyncFunctionDef
    source = ast.parse((ROOT / hatch_build.source_of(module)).read_text(encoding="utf-8"))
    outer = [node for node in ast.walk(source) if isinstance(node, kinds)]
    assert not [node.name for one in outer for node in ast.walk(one) if isinstance(node, kinds) and node is not one]
