"""Gets snapshot timestamps: the controller's last timestamp, read at some point after the statement started.

The *controller*, which is the meta shard's leader, allocates all timestamps. On its machine, the last timestamp is in
shared memory. Elsewhere it takes a request.

A local follower (a *copy*) can serve a timestamp only after applying the log up to a *read index* that the shard's
leader reports. To save a second round trip, the request also fetches the read indexes of the shards that the
controller's process leads.

While several processes of a machine need snapshots, the machine's first process makes the requests for all of them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from functools import partial
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.ids import NodeId, Timestamp
from shardforge.ports import Clock
from shardforge.rpc.calls import Method
from shardforge.scheduler.waiting import settle
from shardforge.shard.calls.copies import AskSnapshot, CopyName, SnapshotTime
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.calls.replies import Later, Reply
from shardforge.shard.client.client import Shard, ShardClient
from shardforge.shard.oracle.client import Oracle
from shardforge.shard.sharing.machine import Machine
from shardforge.shard.sharing.rounds import Rounds
from shardforge.shard.state.descriptor import META_START
from shardforge.shard.transport.wire import decode, decoder_of, encode

SNAPSHOT: Final = Method("copies.snapshot", list[CopyName], SnapshotTime, 0.1)
"""Asks the machine's first process to get a snapshot from the controller."""
CONCURRENT_REQUEST_NS: Final = 5_000_000
"""A process goes through the first process only if another asked within this time. A single client skips that hop."""
AVOIDED_NS: Final = 1_000_000_000
"""A first process that did not respond in time is bypassed for this long."""
SHARDS_MAX: Final = 16
UNREAD_ROUNDS_MAX: Final = 32
"""A shard's read index is no longer fetched with snapshots after this many rounds without a read of its copy."""

_NAMES: Final = decoder_of(list[CopyName])
_TIMES: Final = decoder_of(SnapshotTime)


class _Followed:
    """A copy whose read index is fetched with each snapshot."""

    def __init__(self, shard: Shard) -> None:
        self.shard = shard
        self.reads = 0
        self.unread_rounds = 0


class SnapshotSource:
    """Gets the snapshot timestamps for one process."""

    def __init__(self, client: ShardClient, oracle: Oracle, clock: Clock, machine: Machine | None) -> None:
        self.rounds: Rounds[SnapshotTime] = Rounds(client.host.peers, self._ask)
        self._client = client
        self._oracle = oracle
        self._clock = clock
        self._machine = machine
        self._followed: list[_Followed] = []
        self._for_others: dict[CopyName, None] = {}
        """The copies whose read indexes other processes have requested for the next round."""
        self._bypass_until_ns = 0
        client.network.serve(SNAPSHOT.name, self._on_snapshot_request)

    def try_now(self) -> Timestamp:
        """Return a snapshot timestamp if no message is needed, otherwise 0."""
        allocated = self._oracle.try_next()
        if allocated is not None:
            return allocated
        if self._machine is None:
            return Timestamp(0)
        last = self._machine.first.last_timestamp(self._clock.monotonic_ns() // 1000)
        self._oracle.hear(last)
        return Timestamp(last)

    def follow(self, shard: Shard) -> None:
        """Fetch a copy's read index with future snapshots, if the controller's process leads its shard."""
        if shard.node == self._controller().node and all(one.shard is not shard for one in self._followed):
            self._followed = [*self._followed, _Followed(shard)][-SHARDS_MAX:]

    def _controller(self) -> Shard:
        return self._client.router.shard_of(META_START)

    # ---- a round ---------------------------------------------------------------------------------

    def _ask(self, reply: Reply[SnapshotTime]) -> None:
        names, self._for_others = self._for_others, {}
        shards = self._add_followed_copies(names)
        on_outcome = partial(self._take, shards, reply)
        first = self._first_process()
        if first:
            seconds = SNAPSHOT.seconds + self._client.distance_seconds(self._controller().node)
            future = self._client.network.call(first, SNAPSHOT.name, encode(list(names)), seconds)
            future.add_done_callback(partial(self._on_relay_done, list(names), on_outcome))
        else:
            self._ask_controller(list(names), on_outcome)

    def _add_followed_copies(self, names: dict[CopyName, None]) -> list[Shard]:
        """Add the followed copies to `names`, and return their shards.

        Stop following copies that are not being read.
        """
        still_read: list[_Followed] = []
        for one in self._followed:
            shard, copy = one.shard, one.shard.copy
            if copy is not None:
                one.unread_rounds = one.unread_rounds + 1 if copy.reads == one.reads else 0
                one.reads = copy.reads
                if one.unread_rounds <= UNREAD_ROUNDS_MAX:
                    still_read.append(one)
                    names[CopyName(shard.id, shard.tenure, copy.owner)] = None
        self._followed = still_read
        return [one.shard for one in still_read]

    def _first_process(self) -> NodeId:
        """Publish that this process is asking. Return the first process if the request should go through it, or 0."""
        machine = self._machine
        if machine is None:
            return NodeId(0)
        now_ns = self._clock.monotonic_ns()
        machine.own.post_asked(now_ns)
        if machine.first is machine.own or machine.first.node == self._controller().node:
            return NodeId(0)
        has_concurrent = now_ns - machine.others_asked_ns() < CONCURRENT_REQUEST_NS
        return machine.first.node if has_concurrent and now_ns >= self._bypass_until_ns else NodeId(0)

    def _on_relay_done(self, names: list[CopyName], reply: Reply[SnapshotTime], future: asyncio.Future[bytes]) -> None:
        if future.cancelled() or future.exception() is not None:
            self._bypass_until_ns = self._clock.monotonic_ns() + AVOIDED_NS
            self._ask_controller(names, reply)
        else:
            reply(decode(future.result(), _TIMES))

    def _ask_controller(self, names: list[CopyName], reply: Reply[SnapshotTime]) -> None:
        self._controller().call(AskSnapshot(names), partial(self._answered, names, reply))

    def _answered(
        self, names: list[CopyName], reply: Reply[SnapshotTime], outcome: SnapshotTime | DatabaseError
    ) -> None:
        if isinstance(outcome, MovedError):
            self._ask_controller(names, reply)
        else:
            reply(outcome)

    def _take(self, shards: list[Shard], reply: Reply[SnapshotTime], outcome: SnapshotTime | DatabaseError) -> None:
        if isinstance(outcome, SnapshotTime):
            self._oracle.hear(outcome.timestamp)
            for shard in shards:
                if shard.copy is not None and shard.id in outcome.indexes:
                    tenure, index = outcome.indexes[shard.id]
                    if tenure == shard.tenure:  # another process may have asked under a later tenure, after a split
                        shard.copy.offer(index, self._oracle.hear)
        reply(outcome)

    # ---- the first process's side ----------------------------------------------------------------

    def _on_snapshot_request(self, _sender: NodeId, body: bytes) -> Awaitable[bytes]:
        names: list[CopyName] = decode(body, _NAMES)
        self._for_others.update(dict.fromkeys(names))
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        later: Later[SnapshotTime] = self.rounds.join()
        later.then(partial(_respond, answer))
        return answer


def _respond(answer: asyncio.Future[bytes], outcome: SnapshotTime | DatabaseError) -> None:
    if isinstance(outcome, SnapshotTime):
        settle(answer, encode(outcome))
    elif not answer.done():
        answer.set_exception(outcome)
