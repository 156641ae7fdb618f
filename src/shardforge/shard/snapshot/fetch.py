"""The follower's side of a snapshot: pull a leader's pinned state piece by piece into a staged engine."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from shardforge.errors import DatabaseError, StorageError
from shardforge.ids import NodeId, ShardId
from shardforge.ports import Blocking, Clock, Network
from shardforge.rpc.calls import pack
from shardforge.shard.snapshot.transfer import METHOD, PRESENT, Pull, SnapshotCounters, unpack_piece
from shardforge.storage.engine import Engine

TIMEOUT_SECONDS = 5.0
ATTEMPTS = 4
"""The attempts at one piece, with pauses between them. After the last, the leader starts again with a newer state."""
PAUSE_SECONDS = 0.25


class Pace:
    """Bytes a second on average for all who share it, so that copies leave room for clients. Times are monotonic."""

    def __init__(self, bytes_per_second: float) -> None:
        self._rate = bytes_per_second
        self._free = 0.0
        """When what was taken so far is paid for."""

    def wait(self, now: float) -> float:
        """The seconds that the next piece has to wait."""
        return max(0.0, self._free - now)

    def took(self, size: int, now: float) -> None:
        """Count bytes that were taken. What was not used before is not saved up."""
        self._free = max(self._free, now) + size / self._rate


class Fetch:
    """Pulls snapshots for the replicas of one node."""

    def __init__(
        self, network: Network, blocking: Blocking, clock: Clock, counters: SnapshotCounters, pace: Pace
    ) -> None:
        """All its snapshots share the `pace`."""
        self._pace = pace
        self._counters = counters
        self._network = network
        self._blocking = blocking
        self._clock = clock

    async def pull(self, node: NodeId, shard: ShardId, pin: int, staged: Engine) -> None:
        """Fill `staged` with the state that `node` keeps as `pin`. Raises DatabaseError when it could not be had."""
        self._counters.receiving += 1
        after, last = b"", False
        try:
            while not last:
                pairs, last = await self._piece(node, Pull(shard, pin, after))
                if pairs:
                    after = pairs[-1][0]
                    await self._blocking.run(partial(staged.write, pairs))
        finally:
            self._counters.receiving -= 1
        self._counters.received += 1

    async def present(self, nodes: Iterable[NodeId], shard: ShardId, staged: Engine) -> None:
        """Fill `staged` with the present state of a shard on the first of the nodes that has it whole."""
        refusal: DatabaseError = StorageError(f"no other node has shard {shard}", "55000")
        for node in nodes:
            try:
                pin = await self._network.call(node, PRESENT, str(shard).encode(), TIMEOUT_SECONDS)
            except DatabaseError as error:
                refusal = error
            else:
                await self.pull(node, shard, int(pin), staged)
                return
        raise refusal

    async def _piece(self, node: NodeId, pull: Pull) -> tuple[list[tuple[bytes, bytes]], bool]:
        body = pack(pull)
        for attempt in range(ATTEMPTS):
            await self._clock.sleep(self._pace.wait(self._now()))
            try:
                answer = await self._network.call(node, METHOD, body, TIMEOUT_SECONDS)
                self._counters.received_bytes += len(answer)
                self._pace.took(len(answer), self._now())
                return unpack_piece(answer)
            except DatabaseError as error:
                if error.sqlstate == "55000" or attempt + 1 == ATTEMPTS:
                    raise
                await self._clock.sleep(PAUSE_SECONDS)
        raise AssertionError("the last attempt returns or raises")

    def _now(self) -> float:
        return self._clock.monotonic_ns() / 1e9
