"""Which statement ends when the measured memory of a process runs out."""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Iterator
from weakref import WeakSet

import pytest

from shardforge.errors import QueryError
from shardforge.scheduler import metering, sliced
from shardforge.scheduler.budget import Budget
from shardforge.scheduler.metering import Meter, RefusedError, metered
from shardforge.scheduler.slices import DeclinedError
from shardforge.scheduler.yielding import preemptible, run_or_decline, run_preemptible
from shardforge.server.begun import Begun
from shardforge.sql.execute.spilling.accounts import Account, Allowance
from shardforge.storage.spill import SpillSpace
from shardforge.txn.transaction import Transaction
from tests.inprocess import run

MB = 1 << 20
LIMIT_MB = 160


class Megabyte:
    """It counts as long as something refers to it."""


class Process:
    def __init__(self) -> None:
        self.base = self.peak = 20
        self.values: WeakSet[Megabyte] = WeakSet()
        self.meter = Meter(Budget(LIMIT_MB * MB), lambda: (self.base + len(self.values)) * MB)

    async def grow(self, value: list[Megabyte], megabytes: int) -> None:
        for _ in range(megabytes):
            value.append(Megabyte())
            self.values.add(value[-1])
            self.peak = max(self.peak, self.base + len(self.values))
            await asyncio.sleep(0)

    async def statement(self, megabytes: int) -> str:
        try:
            await metered(preemptible(self.grow([], megabytes)))
        except QueryError as error:
            return error.sqlstate
        return "done"

    async def reaches(self, megabytes: int) -> None:
        while self.peak < megabytes:  # noqa: ASYNC110 - each iteration of the loop is one step of the statements
            await asyncio.sleep(0)


@pytest.fixture
def process(monkeypatch: pytest.MonkeyPatch) -> Iterator[Process]:
    """A process without a garbage collector, so that values must be freed by their last reference."""
    made = Process()
    monkeypatch.setattr(metering, "SAMPLE_SECONDS", -1)
    monkeypatch.setattr(metering, "POLL_SECONDS", 0)
    metering.use(made.meter)
    gc.disable()
    yield made
    gc.enable()
    metering.use(None)
    assert (made.meter.watched, made.meter.promised, made.meter.budget.measured_room) == (set(), 0, sys.maxsize)


async def test_a_statement_ends_before_the_limit_and_gives_all_back(process: Process) -> None:
    assert await process.statement(500) == "53200"
    assert not process.values
    assert await process.statement(125) == "done"
    assert process.peak < LIMIT_MB


async def test_the_largest_statement_ends_and_the_others_go_on(process: Process) -> None:
    largest = asyncio.create_task(process.statement(500))
    await process.reaches(130)
    assert process.meter.budget.room <= 22 * MB  # so operators spill
    assert await asyncio.gather(largest, process.statement(40), process.statement(50)) == ["53200", "done", "done"]
    assert process.peak < LIMIT_MB


async def test_a_small_statement_runs_in_a_full_process(process: Process) -> None:
    process.base = LIMIT_MB - 5
    assert [await process.statement(3), await process.statement(10)] == ["done", "53200"]


async def test_statements_get_an_eighth_where_others_have_passed_the_limit(process: Process) -> None:
    process.base = 2 * LIMIT_MB
    assert [await process.statement(18), await process.statement(25)] == ["done", "53200"]


async def test_memory_that_can_be_freed_does_not_raise_the_limit(process, monkeypatch) -> None:
    process.base = LIMIT_MB + 8
    monkeypatch.setattr(metering, "trim", lambda: setattr(process, "base", 20))
    assert await process.statement(15) == "done"
    assert process.peak <= LIMIT_MB + 8 + 6  # a small statement is never held up


async def test_what_a_refused_statement_leaves_does_not_raise_the_eighth_of_the_next(process, monkeypatch) -> None:
    process.base = LIMIT_MB + 10
    monkeypatch.setattr(metering, "trim", lambda: setattr(process, "base", LIMIT_MB + 10))
    assert await process.statement(500) == "53200"
    first = process.base = process.peak  # only a trim gives it back
    assert await process.statement(500) == "53200"
    assert process.peak <= first + 6  # a small statement is never held up


async def test_a_statement_that_waits_for_room_can_be_cancelled(process: Process) -> None:
    waiting = asyncio.create_task(process.statement(500))
    await process.reaches(150)
    await asyncio.sleep(0)
    waiting.cancel()
    await asyncio.wait([waiting])
    assert waiting.cancelled()


async def test_a_statement_that_ignores_refusals_still_ends(process: Process) -> None:
    async def stubborn() -> None:
        value: list[Megabyte] = []
        for _ in range(50):
            try:
                await process.grow(value, 500)
            except RefusedError as refusal:
                if not refusal.may_be_handled:
                    raise
                refusal.handled()

    with pytest.raises(QueryError, match="out of memory"):
        await metered(stubborn())
    assert process.peak == LIMIT_MB + 1


async def test_a_large_copy_is_refused_before_it_is_made(process: Process) -> None:
    process.base = 140
    assert len(await metered(run_preemptible(sliced.joined, [bytes(MB)] * 4))) == 4 * MB
    assert len(await metered(run_preemptible(sliced.grown, ["x" * 4 * MB, "é"]))) == 4 * MB + 1
    for make, pieces in ((sliced.joined, [bytes(MB)] * 11), (sliced.grown, ["x" * 4 * MB, "😀"])):
        with pytest.raises(QueryError, match="out of memory"):
            await metered(run_preemptible(make, pieces))


async def test_a_fast_path_declines_a_large_value_because_nothing_measures_it(process: Process) -> None:
    with pytest.raises(DeclinedError):
        run_or_decline(metering.make_room, 10 * MB)


async def test_a_statement_that_has_begun_before_it_is_metered_is_refused_too(process: Process) -> None:
    begun = Begun(run_preemptible(metering.make_room, LIMIT_MB * MB))
    assert not begun.ended
    with pytest.raises(QueryError, match="out of memory"):
        await metered(begun)


async def test_an_operator_spills_before_it_is_refused_in_a_nearly_full_process(process: Process) -> None:
    async def sort() -> None:
        rows: list[Megabyte] = []
        with Account(Allowance(LIMIT_MB * MB, process.meter.budget, SpillSpace())) as account:
            for _ in range(100):
                await process.grow(rows, 1)
                account.keep_bytes(MB)
                if account.is_full:
                    rows.clear()
                    account.release()

    for process.base in range(130, LIMIT_MB):
        await metered(sort())


@pytest.mark.interpreted
async def test_a_rollback_to_a_savepoint_is_not_refused(
    session, process: Process, monkeypatch: pytest.MonkeyPatch
) -> None:
    undo_writes, sizes = Transaction.undo_writes, [8]

    async def costly(transaction: Transaction, savepoint: int) -> None:
        await process.grow([], sizes.pop() if sizes else 0)
        await undo_writes(transaction, savepoint)

    await run(session, "CREATE TABLE t (a text)")
    monkeypatch.setattr(Transaction, "undo_writes", costly)
    process.base = 148
    block = """DO $$ BEGIN
            INSERT INTO t VALUES ('outer block');
            BEGIN RAISE 'no'; EXCEPTION WHEN raise_exception THEN INSERT INTO t VALUES ('inner handler'); END;
        EXCEPTION WHEN out_of_memory THEN INSERT INTO t VALUES ('outer handler'); END $$"""
    await metered(run(session, block))
    assert await run(session, "SELECT a FROM t ORDER BY a") == [("inner handler",), ("outer block",)]
