"""A long turn of the event loop is counted and logged with its cause, and many of them do not flood the log."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from shardforge.adapters import long_turns
from shardforge.adapters.collector import CollectionTimes
from shardforge.adapters.long_turns import BURST_LINES, LINE_SECONDS, Lines, LongTurns, Turn, Work
from shardforge.adapters.metrics import metrics_text
from shardforge.server.calls import Call
from tests.inprocess import running_node, session_of

A_TASK = Work("task", "controller", "plan_of (plan.py:7)")


@pytest.mark.parametrize(
    ("seconds", "ran", "collected", "cause"),
    [
        (0.3, 0.29, 0.01, "task"),
        (0.3, 0.29, 0.2, "collection"),
        (7.6, 1.9, 1.9, "collection"),  # on a crowded machine
        (7.6, 1.9, 0.1, "task"),
        (0.4, 0.01, 0.35, "collection"),  # on another thread
        (9.0, 0.1, 0.08, "not_running"),
        (0.3, 0.0, 0.0, "not_running"),
    ],
)
def test_the_processor_times_tell_the_cause(seconds: float, ran: float, collected: float, cause: str):
    assert Turn(seconds, ran, collected, A_TASK).cause == cause


def test_a_flood_of_turns_gets_few_lines_which_leave_none_out():
    lines, written = Lines(), []
    for second in range(1000, 1100):
        lines.add(Turn(9.0 if second == 1055 else 0.3, 0.0, 0.0, Work()))
        written += filter(None, [lines.take(second)])
    written += filter(None, [lines.take(1100 + LINE_SECONDS)])
    assert len(written) == BURST_LINES + 100 // LINE_SECONDS
    assert sum(int(line.split()[-3]) if "longest of" in line else 1 for line in written) == 100
    assert sum("blocked for 9000 ms" in line for line in written) == 1
    assert not lines.take(5000.0)


class Watched:
    """A watch whose clocks move only when the test says so."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now, self.ran, self.times = 100.0, 0.0, CollectionTimes()
        self.lines: asyncio.Queue[str] = asyncio.Queue()
        clocks = SimpleNamespace(monotonic=lambda: self.now, thread_time=lambda: self.ran, time_ns=lambda: 0)
        monkeypatch.setattr(long_turns, "time", clocks)
        monkeypatch.setattr(long_turns, "RING_SECONDS", 0.001)
        monkeypatch.setattr(long_turns, "OVERDUE_SECONDS", 0.002)
        monkeypatch.setattr(long_turns, "counts", dict.fromkeys(long_turns.counts, 0))
        monkeypatch.setattr(long_turns, "log", SimpleNamespace(warning=lambda _, line: self.lines.put_nowait(line)))

    def hold_the_loop(self, watch: LongTurns, seconds: float, ran: float) -> None:
        """Let time pass, and return when the thread has looked at the loop."""
        rang = watch._last[0]
        self.now, self.ran = self.now + seconds, self.ran + ran
        while watch._seen[0] != rang:
            pass


@pytest.fixture
def watched(monkeypatch: pytest.MonkeyPatch) -> Watched:
    return Watched(monkeypatch)


async def test_each_long_turn_names_what_has_held_the_loop(watched: Watched):
    statement = ""
    watch = LongTurns(watched.times, lambda: statement)

    async def plan_moves() -> None:
        watched.hold_the_loop(watch, 0.5, 0.5)

    with watch:
        await asyncio.create_task(plan_moves(), name="controller")
        line = await watched.lines.get()
        assert "blocked for 500 ms, 500 on a processor: it was running a task (controller: " in line
        assert "plan_moves) in Watched.hold_the_loop (test_long_turns.py:" in line

        asyncio.get_running_loop().call_soon(watched.hold_the_loop, watch, 0.5, 0.5)
        assert "it was running a callback in Watched.hold_the_loop" in await watched.lines.get()

        statement = "process 7: 'SELECT f(?)'"
        watched.hold_the_loop(watch, 0.5, 0.5)
        assert "it was running a statement (process 7: 'SELECT f(?)')" in await watched.lines.get()

        watched.hold_the_loop(watch, 2.0, 0.0)
        assert "was not running, or was in a blocking call, during a statement (process 7" in await watched.lines.get()

        watched.times.total += 0.75
        watched.hold_the_loop(watch, 1.0, 1.0)
        assert "garbage collection took 750 ms" in await watched.lines.get()

        watched.hold_the_loop(watch, 0.125, 0.125)
        await asyncio.sleep(2 * long_turns.RING_SECONDS)  # this timer comes after the next ring
        assert watch._last[0] == watched.now
    assert watched.lines.empty()
    assert set(long_turns.counts.values()) == {1}


async def test_the_statement_of_a_running_task_is_named_without_its_constants():
    async with running_node() as node:
        session = session_of(node)
        session.begin_statement("SELECT 'secret'")
        call = Call(node.sessions, session)
        assert node.sessions.running_statement() == f"process {session.process_id}: 'SELECT ?'"

        async def another_task() -> str:
            return node.sessions.running_statement()

        assert await asyncio.create_task(another_task()) == ""
        call.end()
        text = metrics_text(node.telemetry, node.metrics)
    assert 'shardforge_long_turns_total{cause="not_running"} 0.0' in text
    assert "shardforge_longest_collection_seconds 0.0" in text
