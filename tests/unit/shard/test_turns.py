"""The replicas of a node make their entries together, and wait for company only while commands come."""

from __future__ import annotations

import asyncio

from shardforge.shard.turns import QUIET_ITERATIONS, WAIT_NS, WAIT_NS_MAX, Turns

ITERATION_NS = 100_000


class Clock:
    now = 0

    def monotonic_ns(self) -> int:
        return self.now


async def iterations_until_turn(replicas: int, commands: int) -> int:
    """With a new command in each of the first iterations of the loop."""
    clock = Clock()
    turns = Turns(clock)
    waiters = [turns.next() for _ in range(replicas)]
    begun, count = asyncio.Event(), 0
    turns.on_turn = begun.set
    while not begun.is_set():
        count += 1
        clock.now += ITERATION_NS
        if count <= commands:
            turns.note_command()
        await asyncio.sleep(0)
    await asyncio.sleep(0)
    assert all(waiter.done() for waiter in waiters)
    return count


async def test_a_lone_command_waits_for_a_few_iterations() -> None:
    assert await iterations_until_turn(replicas=1, commands=0) == QUIET_ITERATIONS


async def test_a_turn_waits_while_commands_come() -> None:
    assert await iterations_until_turn(replicas=1, commands=10) == 9 + QUIET_ITERATIONS


async def test_a_turn_of_more_entries_waits_longer_but_not_for_ever() -> None:
    waits = [await iterations_until_turn(replicas, commands=1000) * ITERATION_NS for replicas in (1, 3, 100)]
    assert waits == [WAIT_NS, 3 * WAIT_NS, WAIT_NS_MAX]


async def test_a_replica_that_is_stopped_keeps_no_other_from_its_turn() -> None:
    turns = Turns(Clock())
    stopped, other = turns.next(), turns.next()
    stopped.cancel()
    assert await asyncio.wait_for(other, 10) is None
