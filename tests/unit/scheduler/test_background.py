"""Background work gives way to clients, and only to them."""

from __future__ import annotations

import asyncio
from itertools import count

import pytest

from shardforge.scheduler.background import Background


class SteppedClock:
    def __init__(self) -> None:
        self.now_ns = 0
        self.resting = asyncio.Event()

    def monotonic_ns(self) -> int:
        return self.now_ns

    async def sleep(self, seconds: float) -> None:
        self.now_ns += round(seconds * 1e9)
        self.resting.set()
        await asyncio.sleep(0)


async def work_for_a_second(clock: SteppedClock) -> str:
    try:
        for _ in range(500):
            clock.now_ns += 2_000_000
            await asyncio.sleep(0)
    except asyncio.CancelledError:
        return "cancelled"
    return "done"


@pytest.mark.parametrize(("rise", "seconds"), [(0, 1), (1, 5)], ids=["alone", "beside statements"])
async def test_it_rests_only_beside_statements(rise: int, seconds: int) -> None:
    clock = SteppedClock()
    assert await Background(work_for_a_second(clock), clock, count(0, rise).__next__) == "done"
    assert clock.now_ns == seconds * 10**9


async def test_a_cancellation_during_a_rest_reaches_the_work() -> None:
    clock = SteppedClock()
    task = asyncio.ensure_future(Background(work_for_a_second(clock), clock, count().__next__))
    await clock.resting.wait()
    task.cancel()
    assert await task == "cancelled"
