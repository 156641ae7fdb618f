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
        continuously_led = {shard: load for shard, load in loads.items() if self._loads.get(shard) is load}
        elapsed_ns = self._clock.monotonic_ns() - self._since
        if elapsed_ns < WINDOW_NS:
            self.shards = {shard: use for shard, use in self.shards.items() if shard in continuously_led}
            return
        self._end_window(elapsed_ns)
        self.shards = {shard: self._use(load, elapsed_ns / 1e9) for shard, load in continuously_led.items()}
        self._loads = loads
        for load in loads.values():
            load.restart()

    def read_one(self, shard: ShardId) -> None:
        """Like `read`, but update only one shard.

        Requires: no leadership has changed, and no other shard had a request.
        """
        elapsed_ns = self._clock.monotonic_ns() - self._since
        if elapsed_ns >= WINDOW_NS:
            self._end_window(elapsed_ns)
            if (load := self._loads.get(shard)) is not None:
                self.shards[shard] = self._use(load, elapsed_ns / 1e9)
                load.restart()

    def _end_window(self, elapsed_ns: int) -> None:
        busy = self._clock.busy_ns()
        ran, waited = (max(0, now - before) / elapsed_ns for now, before in zip(busy, self._busy, strict=True))
        self.process = ProcessUse(ran, min(1.0, ran + waited))
        self._since, self._busy = self._since + elapsed_ns, busy

    def _use(self, load: RequestRate, seconds: float) -> ShardUse:
        if not load.requests and not load.callers:
            return UNUSED
        remote = sum(load.callers.values())
        total = max(load.requests, remote)  # requests are sampled, and not all calls have a key
        senders = {**load.callers, self._node: total - remote}
        main_sender = next((node for node, count in senders.items() if 2 * count > total), None)
        return ShardUse(total / seconds, (total - remote) / max(1, total), main_sender)
