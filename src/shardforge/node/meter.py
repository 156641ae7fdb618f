"""Measures this process's utilization and its shards' request rates, for the node's reports."""

from __future__ import annotations

from collections.abc import Mapping

from shardforge.cluster.usage import ProcessUse, ShardUse
from shardforge.ids import NodeId, ShardId
from shardforge.ports import Clock
from shardforge.shard.leader.request_rate import RequestRate

WINDOW_NS = 900_000_000
UNUSED = ShardUse()


class Meter:
    """The measurements of the last time window. A window ends at the first report after `WINDOW_NS` has elapsed."""

    def __init__(self, node: NodeId, clock: Clock) -> None:
        self.process = ProcessUse()
        self.shards: dict[ShardId, ShardUse] = {}
        """The load of each shard that this node has led without interruption for the whole window."""
        self._node = node
        self._clock = clock
        self._since, self._busy = clock.monotonic_ns(), clock.busy_ns()
        self._loads: Mapping[ShardId, RequestRate] = {}

    def read(self, loads: Mapping[ShardId, RequestRate]) -> None:
        """Update the measurements from the request counters of the shards that this node leads."""
        lasting = {shard: load for shard, load in loads.items() if self._loads.get(shard) is load}
        passed = self._clock.monotonic_ns() - self._since
        if passed < WINDOW_NS:
            self.shards = {shard: use for shard, use in self.shards.items() if shard in lasting}
            return
        self._end_window(passed)
        self.shards = {shard: self._use(load, passed / 1e9) for shard, load in lasting.items()}
        self._loads = loads
        for load in loads.values():
            load.restart()

    def read_one(self, shard: ShardId) -> None:
        """Like `read`, but update only one shard.

        Requires: no leadership has changed, and no other shard had a request.
        """
        passed = self._clock.monotonic_ns() - self._since
        if passed >= WINDOW_NS:
            self._end_window(passed)
            if (load := self._loads.get(shard)) is not None:
                self.shards[shard] = self._use(load, passed / 1e9)
                load.restart()

    def _end_window(self, passed: int) -> None:
        busy = self._clock.busy_ns()
        ran, waited = (max(0, now - before) / passed for now, before in zip(busy, self._busy, strict=True))
        self.process = ProcessUse(ran, min(1.0, ran + waited))
        self._since, self._busy = self._since + passed, busy

    def _use(self, load: RequestRate, seconds: float) -> ShardUse:
        if not load.requests and not load.callers:
            return UNUSED
        remote = sum(load.callers.values())
        total = max(load.requests, remote)  # requests are sampled, and not all calls have a key
        senders = {**load.callers, self._node: total - remote}
        most = next((node for node, count in senders.items() if 2 * count > total), None)
        return ShardUse(total / seconds, (total - remote) / max(1, total), most)
