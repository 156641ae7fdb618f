"""Work that never yields is stopped by the alarm, in the modules and at the places where that does no harm."""

from __future__ import annotations

import asyncio
import re
import signal
import sys
from collections.abc import Iterator
from functools import partial
from time import perf_counter, thread_time

import pytest

from shardforge.adapters import alarm
from shardforge.scheduler import slices, yielding
from tests.inprocess import run, run_script, running_node, session_of

SOURCE = """
def endless(over):
    while not over():
        pass

def calling(function):
    return function()

async def computing(function):
    return function()

async def awaiting(function):
    return await function()
"""
LONG_SECONDS = 10 * (alarm.LOOK_SECONDS + alarm.GRACE_SECONDS)


def module(name):
    names = {"__name__": f"shardforge.{name}"}
    if name == "sql.ddl.excepted":
        names["INTERRUPTIBLE"] = False
    exec(SOURCE, names)
    return names


@pytest.fixture(autouse=True)
def watched() -> Iterator[None]:
    pacer, before = slices.Scheduler(perf_counter), signal.getsignal(signal.SIGALRM)
    yielding.use(pacer)
    with alarm.Alarm(pacer):
        yield
    yielding.use(None)
    signal.signal(signal.SIGALRM, before)


async def test_others_run_beside_a_loop_of_the_planner():
    others = []
    working = asyncio.ensure_future(yielding.run_preemptible(module("sql.plan.x")["endless"], lambda: len(others) > 50))
    while not working.done():
        others.append(await asyncio.sleep(0))
    working.result()


async def test_a_lost_signal_is_followed_by_another():
    ring = signal.signal(signal.SIGALRM, lambda *_: signal.signal(signal.SIGALRM, ring))
    others, until, endless = [], thread_time() + 100 * alarm.REPEAT_SECONDS, module("sql.plan.x")["endless"]
    working = asyncio.ensure_future(yielding.run_preemptible(endless, lambda: others or thread_time() > until))
    others.append(await asyncio.sleep(0))
    assert not working.done()
    await working


async def test_such_a_loop_can_be_cancelled():
    working = asyncio.ensure_future(yielding.run_preemptible(module("sql.ddl.x")["endless"], bool))
    await asyncio.sleep(0)
    working.cancel()
    with pytest.raises(asyncio.CancelledError):
        await working


@pytest.mark.parametrize(
    ("name", "way"),
    [("txn.locks", "plain"), ("sql.ddl.excepted", "plain"), ("sql.plan.x", "unbroken"), ("sql.plan.x", "import")],
)
async def test_nobody_runs_amid_what_relies_on_that(name, way):
    until, endless = thread_time() + LONG_SECONDS, module(name)["endless"]

    def work():
        endless(lambda: thread_time() > until)

    ways = {
        "plain": work,
        "unbroken": lambda: yielding.unbroken(work),
        "import": lambda: exec("work()", {"work": work}),
    }
    working = asyncio.ensure_future(yielding.run_preemptible(ways[way]))
    await asyncio.sleep(0)
    assert working.done()


@pytest.mark.parametrize(("caller", "bears_it"), [("sql.catalog.x", False), ("sql.session.preparing.x", True)])
@pytest.mark.parametrize("how", ["computing", "awaiting"])
async def test_every_caller_has_to_await_or_to_bear_the_stop(caller, bears_it, how):
    planner, stops = module("sql.plan.x"), bears_it or how == "awaiting"
    outer, inner = module(caller)[how], planner["computing" if how == "awaiting" else "calling"]
    for _ in range(100):  # Python replaces the instructions of a function that has run often
        await outer(lambda: inner(bool))
    others, until = [], thread_time() + LONG_SECONDS * (100 if stops else 1)
    work = partial(planner["endless"], lambda: others or thread_time() > until)
    working = asyncio.ensure_future(yielding.preemptible(outer(lambda: inner(work))))
    others.append(await asyncio.sleep(0))
    assert working.done() != stops
    await working


@pytest.mark.interpreted
async def test_no_caller_keeps_the_alarm_from_the_parser_the_binder_or_the_planner():
    script = """CREATE TABLE t (id int PRIMARY KEY, n int CHECK (n > 0)); INSERT INTO t VALUES (1, 2), (3, 4);
        CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS 'BEGIN EXECUTE $$DELETE FROM t$$; RETURN 1 + 1; END';
        CREATE VIEW v AS SELECT n + 1 FROM t WHERE id IN (1, 2); EXPLAIN TABLE v; PREPARE p AS TABLE v; EXECUTE p;
        CREATE TABLE u AS SELECT f(), pg_get_viewdef('v'); DECLARE c CURSOR WITH HOLD FOR TABLE u; COMMIT"""
    found = set()

    def look(frame, *_):
        if re.match(r"shardforge\.sql\.(parse|bind|plan)", frame.f_globals.get("__name__", "")) and yielding.may_wait():
            callers = [one.f_code for one in alarm.objections(frame) if one is not frame]
            if not any(code.co_name in alarm._UNBROKEN for code in (frame.f_code, *callers)):
                found.add(tuple(callers))

    yielding.use(None)
    async with running_node() as node:
        before = sys.gettrace()
        sys.settrace(look)
        try:
            await yielding.preemptible(run_script(session_of(node), script))
        finally:
            sys.settrace(before)
    assert found == {()}


async def test_nobody_runs_amid_cleaning_up():
    until = thread_time() + LONG_SECONDS

    def work():
        try:
            raise KeyError
        finally:
            module("sql.execute.x")["endless"](lambda: thread_time() > until)

    working = asyncio.ensure_future(yielding.run_preemptible(work))
    await asyncio.sleep(0)
    assert isinstance(working.exception(), KeyError)


def test_work_does_not_stop_amid_a_call_that_may_be_of_compiled_code():
    assert not module("sql.bind.x")["calling"](lambda: alarm.can_interrupt(sys._getframe(1)))


@pytest.mark.interpreted
async def test_a_statement_that_is_stopped_at_every_place_has_its_result(monkeypatch):
    monkeypatch.setattr(alarm, "GRACE_SECONDS", alarm.RETRY_SECONDS)
    monkeypatch.setattr(alarm.Alarm._set, "__defaults__", (alarm.RETRY_SECONDS,))
    monkeypatch.setattr(slices, "SLICE_SECONDS", 0.0)
    columns = ", ".join(f"c{n} int DEFAULT {n} CHECK (c{n} >= 0)" for n in range(30))
    total = " + ".join(f"c{n}" for n in range(30))

    async def work(session, name):
        await run(session, f"CREATE TABLE {name} (id int PRIMARY KEY, {columns})")
        await run(session, f"CREATE VIEW {name}_v AS SELECT {total} AS n FROM {name} a NATURAL JOIN {name} b")
        await run(session, f"INSERT INTO {name} (id) VALUES (1)")
        return await run(session, f"SELECT n FROM {name}_v")

    async with running_node() as node:
        found = await asyncio.gather(*[yielding.preemptible(work(session_of(node), f"t{n}")) for n in range(4)])
    assert found == [[(sum(range(30)),)]] * 4
