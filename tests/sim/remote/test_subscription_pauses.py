"""A subscription that says twice that it is at a position has had the source's rows of that position in between."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from shardforge.scheduler.cleanup import followed_by
from shardforge.sim.clients import rows_of
from shardforge.sim.run import simulate
from shardforge.sim.workloads.replicated import Subscriber
from shardforge.sql.replication import pauses
from shardforge.sql.session.session import Session
from shardforge.sql.subscriptions.applier import Applier
from tests.sim.mutation import mutated
from tests.sim.seeds import assert_noticed

MOVES = "SELECT name FROM sent_moves ORDER BY 1"


async def snapshot_of(source):
    await source.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    position = await source.coordinator.oracle.next()
    await source.transaction().read_at(position)
    return position, await rows_of(source, MOVES)


@pytest.fixture
def compared(monkeypatch):
    """Lets the workload compare snapshots whenever it looks at the subscriber, and gives their positions."""
    positions, look = [], Subscriber._look

    async def compare(workload, session):
        pause = partial(pauses.pause, session, "sent")
        await pause(0)
        await asyncio.sleep(0.2)
        source = Session(session.instance, user=session.user, database="shardforge")
        position, there = await followed_by(snapshot_of(source), source.close)
        for _ in range(10):
            await asyncio.sleep(0.2)
            if await pause(position) == "at":
                here = await rows_of(session, MOVES)
                if await pause(position) == "at":
                    positions.append(position)
                    workload.wrong += [f"the snapshots at {position} differ"] * (here != there)
                return

    async def look_and_compare(workload, session):
        await look(workload, session)
        if await rows_of(session, "SELECT FROM pg_subscription_rel WHERE srsubstate = 'r'"):
            await followed_by(compare(workload, session), partial(pauses.resume, session, "sent"))

    monkeypatch.setattr(Subscriber, "_look", look_and_compare)
    return positions


@pytest.mark.slow
@pytest.mark.interpreted
def test_the_snapshots_are_equal_while_nodes_crash(compared):
    for seed in range(3):
        assert not simulate(seed, minutes=0.15, workload="subscriber", faults=("crash",)).violations
    assert compared


@pytest.mark.mutant
def test_a_pause_that_leaves_earlier_transactions_open_is_noticed(compared):
    with mutated(Applier._pause_before, "if self._opened_ns:", "if False:"):
        assert_noticed(minutes=0.08, workload="subscriber", faults=(), by="the snapshots at")
