"""A replica that moves between the processes of a machine is taken from that machine."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.node.admin import MOVE
from shardforge.raft.messages import ConfState, Snapshot
from shardforge.shard.replica.staging import stands_for
from shardforge.shard.snapshot.transfer import PRESENT
from shardforge.shard.state.command import Applied, encode_applied
from shardforge.storage import mvcc
from shardforge.storage.memory import MemoryEngine
from tests.sim.copies.stage import ADD, BY_KEY, Stage, play


@pytest.mark.parametrize("neighbour_answers", [True, False])
def test_the_leader_sends_the_state_only_if_the_neighbour_does_not(neighbour_answers: bool) -> None:
    async def scene(s: Stage) -> None:
        if not neighbour_answers:
            s.cluster.hold(PRESENT, count=None)
        move, changes = asyncio.create_task(s.cluster[1].ask(MOVE, (1, 2, 5), 30.0)), 0
        while not move.done():
            await s.writer.run(ADD)
            changes += 1
            await asyncio.sleep(0.05)
        await move
        senders = [node.id for node in s.cluster.nodes if node.host.snapshots.sent]
        assert senders == [2 if neighbour_answers else 1]
        await s.cluster.lead(1, 5)
        assert await (await s.cluster.session(5)).value(BY_KEY) == changes

    play(scene)


@pytest.mark.parametrize(("index", "term", "expected"), [(9, 4, False), (10, 4, True), (11, 5, True), (11, 4, False)])
def test_a_later_state_must_end_in_an_entry_of_the_announcing_leader(index: int, term: int, expected: bool) -> None:
    state = MemoryEngine()
    state.write([mvcc.put_applied(encode_applied(Applied(index, term)))])
    assert stands_for(Snapshot(10, 4, ConfState()), 5, state) == expected
