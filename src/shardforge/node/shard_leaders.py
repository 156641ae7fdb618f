"""The leading node's requests to a shard's leader (change members, hand over, split), and the answers."""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import islice
from typing import NamedTuple

from shardforge.cluster.goal import nodes_of
from shardforge.cluster.splitpoint import Survey, choose
from shardforge.errors import ConsensusError
from shardforge.ids import NodeId, ShardId
from shardforge.node.calls import NOTHING, Calls, Method
from shardforge.ports import Blocking
from shardforge.raft.confchange import ConfChange
from shardforge.scheduler.yielding import yield_now
from shardforge.shard.command import Outcome, Split
from shardforge.shard.descriptor import ShardDescriptor
from shardforge.shard.host import Host
from shardforge.shard.replica import Replica
from shardforge.storage import mvcc
from shardforge.storage.engine import Pair, Snapshot

SURVEY_PAIRS = 3_000
"""The number of pairs that are examined on a thread at a time."""
BEHIND_MAX = 1_000
"""A follower may lag by this many entries when a shard is split: it makes the child by itself only from the log."""
DEAD_SHARE = 0.4
"""A shard is compacted when a survey finds that so much of its files holds nothing that counts."""


class Balance(NamedTuple):
    """Bytes of a shard's versions, and the key at which it is best cut; none where there is no such key."""

    total: int
    at: bytes


CHANGE = Method("change-members", tuple[ShardId, ConfChange], bool, 2.0)
HAND_OVER = Method("hand-over", tuple[ShardId, NodeId], NOTHING, 2.0)
SPARE = Method("spare-replica", tuple[ShardId, NodeId], int, 2.0)
SURVEY = Method("survey", ShardId, Balance, 60.0)
READY = Method("ready-to-split", ShardId, NOTHING, 60.0)
CUT = Method("cut", tuple[ShardId, int, bytes, ShardId, int], ShardDescriptor, 10.0)


class ShardLeaders:
    """Asks the leader of a shard, which may be this node. All methods raise DatabaseError."""

    def __init__(self, host: Host, calls: Calls, blocking: Blocking) -> None:
        self._host = host
        self._calls = calls
        self._blocking = blocking
        calls.answer(CHANGE, self._change)
        calls.answer(HAND_OVER, self._hand_over)
        calls.answer(SPARE, self._spare)
        calls.answer(SURVEY, self._survey)
        calls.answer(READY, self._ready)
        calls.answer(CUT, self._cut)

    async def change(self, leader: NodeId, shard: ShardId, change: ConfChange) -> bool:
        """Have a membership change proposed; whether it was. An error means that this is not known."""
        return await self._calls.to(leader, CHANGE, (shard, change))

    async def hand_over(self, leader: NodeId, shard: ShardId, to: NodeId) -> None:
        """Let another node lead, once that has caught up."""
        await self._calls.to(leader, HAND_OVER, (shard, to))

    async def spare(self, leader: NodeId, shard: ShardId, node: NodeId) -> int:
        """The entry as of which a node is no member. An error means that it is, or may be.

        What a report said will not do: a member that was added since may have acknowledged what it has from the leader,
        and must not forget it.
        """
        return await self._calls.to(leader, SPARE, (shard, node))

    async def survey(self, leader: NodeId, shard: ShardId) -> Balance:
        """Where the bytes of a shard are, by the sizes of its files."""
        return await self._calls.to(leader, SURVEY, shard)

    async def ready(self, leader: NodeId, shard: ShardId) -> None:
        """Return when the shard can be split quickly. An error means that it cannot be now."""
        await self._calls.to(leader, READY, shard)

    async def cut(
        self, leader: NodeId, shard: ShardId, serving_term: int, at: bytes, child: ShardId, epoch: int
    ) -> ShardDescriptor:
        """Split; what the shard is then. An error may mean that it is not known whether it is split."""
        return await self._calls.to(leader, CUT, (shard, serving_term, at, child, epoch))

    # ---- the leader's part -----------------------------------------------------------------------

    def _led(self, shard: ShardId, *, serving: bool = True) -> Replica:
        """A shard that is led here; if `serving`, one whose leader has applied an entry of its own term."""
        replica = self._host.find(shard)
        if replica is None or not (replica.led_term if serving else replica.is_leader):
            raise ConsensusError(f"shard {shard} is not led by this node", hint="Try again.")
        return replica

    async def _change(self, asked: tuple[ShardId, ConfChange]) -> bool:
        return self._led(asked[0], serving=False).change_members(asked[1])

    async def _hand_over(self, asked: tuple[ShardId, NodeId]) -> None:
        self._led(asked[0], serving=False).hand_over(asked[1])

    async def _spare(self, asked: tuple[ShardId, NodeId]) -> int:
        shard, node = asked
        replica = self._led(shard)
        if replica.changing_members:
            raise ConsensusError(f"the members of shard {shard} are changing", hint="Try again.")
        if node in nodes_of(replica.members):
            raise ConsensusError(f"node {node} is a member of shard {shard}", "55000")
        return replica.applied

    async def _survey(self, shard: ShardId) -> Balance:
        replica = self._led(shard)
        span = replica.descriptor.span
        start, end = mvcc.versions_of(span.start, span.end)
        await replica.flush()
        size = replica.size_bytes
        survey = Survey(size)
        weights = await self._blocking.run(partial(replica.engine.weights, start, end))
        if weights is None:
            await self._survey_pairs(replica, survey)
        for key, weight in weights or ():
            survey.add(mvcc.key_of(key), weight)
        if weights is not None and survey.total < size * (1 - DEAD_SHARE):
            replica.tidy([(b"", b"\xff")])
        return Balance(survey.total, choose(survey.candidates, survey.total, span.start, span.end) or b"")

    async def _survey_pairs(self, replica: Replica, survey: Survey) -> None:
        """Show every version of a small shard to the survey."""
        span = replica.descriptor.span
        state = replica.engine.snapshot()
        try:
            place, end = mvcc.versions_of(span.start, span.end)
            while pairs := await self._blocking.run(partial(_pairs, state, place, end)):
                for key, value in pairs:
                    survey.add(mvcc.key_of(key), len(key) + len(value))
                place = pairs[-1][0] + b"\x00"
                await yield_now()
        finally:
            state.close()

    async def _ready(self, shard: ShardId) -> None:
        """A majority of the voters must have about all of the log: these make the child by themselves."""
        replica = self._led(shard)
        if replica.changing_members:
            raise ConsensusError(f"the members of shard {shard} are changing", hint="Try again.")
        if self._host.lacks_space():  # until they are compacted, both halves hold all files
            raise ConsensusError(f"the leader of shard {shard} has too little room on its disk", hint="Try again.")
        voters, match = replica.members.voters, replica.followers()
        fit = sum(match.get(NodeId(node), 0) >= replica.last_index - BEHIND_MAX for node in voters)
        if 2 * fit <= len(voters):
            raise ConsensusError(f"too few replicas of shard {shard} have caught up", hint="Try again.")
        await replica.flush()

    async def _cut(self, asked: tuple[ShardId, int, bytes, ShardId, int]) -> ShardDescriptor:
        shard, serving_term, at, child, epoch = asked
        replica = self._led(shard)
        command = Split(child, at, epoch, self._host.node, replica.led_term, serving_term)
        outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        replica.propose(command, lambda o: None if outcome.done() else outcome.set_result(o))
        if await asyncio.shield(outcome) is Outcome.UNKNOWN:
            raise ConsensusError(f"shard {shard} is not led here any more")
        return replica.descriptor


def _pairs(state: Snapshot, start: bytes, end: bytes) -> list[Pair]:
    return list(islice(state.scan(start, end), SURVEY_PAIRS))
