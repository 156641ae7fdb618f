"""Fetches the read index for a follower on this machine, and waits until the follower has applied it.

A *read index* is the log index that a follower must apply before it can serve reads at a timestamp. Only the process
that owns the follower asks the leader. The other processes ask the owner, so a machine shares one request. Concurrent
readers in a process also share a request, which is called a *round*.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from shardforge.errors import ConsensusError, DatabaseError
from shardforge.ids import ShardId, Timestamp
from shardforge.ports import Clock
from shardforge.rpc.calls import NOTHING, Calls, Method
from shardforge.scheduler.waiting import Signal, Tasks
from shardforge.shard.calls.copies import AskReadIndex, ReadIndex
from shardforge.shard.calls.messages import DONE, Done
from shardforge.shard.calls.replies import Later, Reply
from shardforge.shard.client.client import Shard, ShardClient
from shardforge.shard.copies.copy import Copy, OwnCopy
from shardforge.shard.oracle.client import Oracle
from shardforge.shard.replica.machine import StateMachine
from shardforge.shard.sharing.rounds import Rounds

APPLY_SECONDS: Final = 0.02
"""How long readers wait for a follower to apply an entry. It may have to sync its log first."""
OWNER_SECONDS: Final = 0.1
"""How long readers wait for another process of their machine."""
AVOIDED_NS: Final = 1_000_000_000
"""After a wait fails, the readers of a copy call the leader directly for this long."""

READ_INDEX: Final = Method("copies.read_index", tuple[bytes, int, int], ReadIndex, OWNER_SECONDS)
"""Asks an owner for a read index that it has applied, given the shard's first key, the tenure and the timestamp."""
APPLIED: Final = Method("copies.applied", tuple[int, int], NOTHING, OWNER_SECONDS)
"""Asks an owner to respond once its replica of a shard has applied an entry."""


def _lagging_error() -> ConsensusError:
    return ConsensusError("the replica on this machine lags behind its leader")


class _Questions:
    """The read index requests for one shard.

    This object does not reference the shard's copy, because that would keep the files of a closed mirror open.
    """

    def __init__(self, owner: ReadIndexes, shard: Shard) -> None:
        self.rounds: Rounds[Done] = Rounds(owner.client.host.peers, partial(owner.begin_round, shard, self))
        self.wanted = 0
        """The newest timestamp that a reader is waiting for."""
        self.asked = 0
        """The timestamp that the latest round will make readable."""
        self.avoided_until_ns = 0


class ReadIndexes:
    """Fetches read indexes for one process."""

    def __init__(self, client: ShardClient, oracle: Oracle, calls: Calls, clock: Clock, tasks: Tasks) -> None:
        self.client = client
        self._oracle = oracle
        self._calls = calls
        self._clock = clock
        self._tasks = tasks
        self._requests: dict[Shard, _Questions] = {}
        calls.answer(READ_INDEX, self._on_read_index)
        calls.answer(APPLIED, self._on_applied)

    def own_copy(self, shard: Shard) -> OwnCopy | None:
        """Return the reader for this process's follower of a shard, creating it if the follower matches the handle."""
        if isinstance(shard.copy, OwnCopy) and shard.copy.is_usable:
            return shard.copy
        host = self.client.host
        replica = host.find(shard.id)
        if replica is None or not replica.is_whole or replica.descriptor.epoch != shard.descriptor.epoch:
            return None
        if shard.retired or shard.leader is not None or (shard.copy is not None and shard.copy.is_usable):
            return None
        copy = shard.copy = OwnCopy(host.node, replica)
        return copy

    def fetch(self, shard: Shard, timestamp: int) -> Later[Done] | None:
        """Try to make a shard's copy readable at a timestamp. Return a future, or None after a recent failure."""
        requests = self._requests.get(shard)
        if requests is None:
            shard.listeners.append(partial(self._forget, shard))
            requests = self._requests[shard] = _Questions(self, shard)
        if self._clock.monotonic_ns() < requests.avoided_until_ns:
            return None
        requests.wanted = max(requests.wanted, timestamp)
        return requests.rounds.join_last() if timestamp <= requests.asked else requests.rounds.join()

    def _forget(self, shard: Shard) -> None:
        del self._requests[shard]

    def begin_round(self, shard: Shard, requests: _Questions, reply: Reply[Done]) -> None:
        """Start one round for all waiters. If a read index came with their snapshot, just wait for its entry."""
        copy = shard.copy
        if copy is None or not copy.is_behind_read_index(requests.wanted):
            reply(DONE)
            return
        offer = copy.read_index_for(requests.wanted)
        requests.asked = self._oracle.last if offer is None else offer.timestamp
        ended: Later[Done] = Later()
        ended.settle_by(self._tasks.spawn(self._round(shard, copy, requests, Timestamp(requests.asked), offer)))
        ended.then(lambda _: reply(DONE))  # after a failure, the readers' own calls to the leader report the cause

    async def _round(
        self, shard: Shard, copy: Copy, requests: _Questions, timestamp: Timestamp, offer: ReadIndex | None
    ) -> Done:
        try:
            if isinstance(copy, OwnCopy):
                offer = offer or await shard.ask(AskReadIndex(timestamp, copy.owner))
                copy.offer(offer, self._oracle.hear)
                await _wait_applied(copy.machine, offer.index)
            elif offer is None:
                request = shard.descriptor.span.start, shard.tenure, timestamp
                method = READ_INDEX._replace(seconds=OWNER_SECONDS + self.client.distance_seconds(shard.node))
                offer = await self._calls.to(copy.owner, method, request)
                copy.offer(offer, self._oracle.hear)
            else:
                await self._calls.to(copy.owner, APPLIED, (shard.id, offer.index))
        except DatabaseError:
            requests.avoided_until_ns = self._clock.monotonic_ns() + AVOIDED_NS
            raise
        return DONE

    # ---- the owner's side ------------------------------------------------------------------------

    async def _on_read_index(self, request: tuple[bytes, int, int]) -> ReadIndex:
        start, tenure, timestamp = request
        self._oracle.hear(timestamp)
        shard = self.client.router.shard_of(start)
        copy = self.own_copy(shard) if shard.tenure == tenure else None
        if copy is None:
            raise _lagging_error()
        copy.note_miss(self._clock.monotonic_ns())
        if copy.is_behind_read_index(timestamp) and (attempt := self.fetch(shard, timestamp)):
            await attempt.wait()
        if copy.is_behind_read_index(timestamp) or copy.reached is None:
            raise _lagging_error()
        return copy.reached

    async def _on_applied(self, request: tuple[int, int]) -> None:
        replica = self.client.host.find(ShardId(request[0]))
        if replica is None:
            raise _lagging_error()
        await _wait_applied(replica.machine, request[1])


async def _wait_applied(machine: StateMachine, index: int) -> None:
    """Wait until a replica has applied an entry. Raises ConsensusError on timeout."""
    applied = Signal()
    if machine.when_applied(index, applied.send) and not await applied.wait(APPLY_SECONDS):
        raise _lagging_error()
