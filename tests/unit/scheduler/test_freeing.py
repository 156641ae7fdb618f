"""What is freed little by little may have finalizers that hand over more."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.scheduler.slices import Scheduler, counted_clock

TREES = 50


@pytest.mark.both_builds
def test_what_an_ended_loop_has_left_is_freed_in_the_next() -> None:
    scheduler, freed = Scheduler(counted_clock(0, 9)), []

    class Leaf:
        def __del__(self) -> None:
            freed.append(True)

    class Owner:
        def __del__(self) -> None:
            scheduler.free_tree_later([Leaf()])

    async def leave() -> None:
        for _ in range(TREES):
            scheduler.free_tree_later([Owner()])

    async def go_on() -> None:
        for _ in range(10):
            await scheduler.next_slice()

    for _ in range(20):
        asyncio.run(leave())
        asyncio.run(go_on())
    assert len(freed) == 20 * TREES
