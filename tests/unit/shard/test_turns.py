"""The replicas of a node make their entries together, and wait for company only while that pays."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.shard.replica.pacing import STEP_NS, TICK_NS, next_gap_ns
from shardforge.shard.replica.turns import PATIENCE_NS, Turns

pytestmark = pytest.mark.interpreted

ITERATION_NS = 100_000


class Clock:
    now = 0

    def monotonic_ns(self) -> int:
        return self.now


class Replica:
    turns = 0

    def take_turn(self) -> None:
        self.turns += 1


@pytest.mark.parametrize(("commands", "iterations"), [(1, 2), (10, 11), (1000, PATIENCE_NS // ITERATION_NS)])
async def test_a_turn_waits_while_each_iteration_brings_a_command(commands: int, iterations: int) -> None:
    clock, first, other = Clock(), Replica(), Replica()
    turns = Turns(clock, lambda: None)
    turns.join(first)
    while not first.turns:
        clock.now += ITERATION_NS
        if clock.now <= commands * ITERATION_NS:
            turns.join(other)
        await asyncio.sleep(0)
    assert (clock.now // ITERATION_NS, first.turns, other.turns) == (iterations, 1, 1)


def test_commands_whose_timestamps_have_come_need_no_further_turn() -> None:
    turns, replica = Turns(Clock(), lambda: None), Replica()
    turns.reopen()
    turns.join(replica)  # asking for a turn would fail here, without an event loop
    turns.release()
    assert replica.turns == 1


@pytest.mark.parametrize(
    ("gap", "ticks", "share", "company", "after"),
    [
        (0, 1, 0.86, True, 1),
        (3, 5, 1.0, True, 4),
        (12, 1, 1.0, True, 12),
        (3, 1, 0.8, True, 3),
        (3, 1, 0.74, True, 2),
        (3, 1, 1.0, False, 2),
        (8, 100, 0.1, True, 0),
    ],
)
def test_the_gap_follows_the_busy_share(gap: int, ticks: int, share: float, company: bool, after: int) -> None:
    assert next_gap_ns(gap * STEP_NS, ticks * TICK_NS, share, late_company=company) == after * STEP_NS
