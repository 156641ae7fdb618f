"""How much shards and processes are used: the nodes' measurements, and the controller's smoothed memory of them.

A shard's metrics outlive a change of its leader, which has measured nothing at first.
PURE: the caller tells the time.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import NamedTuple

from shardforge.ids import NodeId, ShardId

BUSY = 0.7
"""A process is busy if it is idle for less than the rest of its time."""
LOAD_MIN = 50.0
"""Fewer requests a second are too few to compare shards by, and make nobody a shard's user."""
SMOOTHING_SECONDS = 3.0
STEADY_SHARE = 0.25
"""The load is steady while its measurements are within this share of its smoothed metrics."""
USER_SECONDS = 30.0
"""A node becomes a shard's user by sending most of its requests for so long."""


class ProcessUse(NamedTuple):
    """Shares of the time of a process's event loop."""

    running: float = 0.0
    busy: float = 0.0
    """Running or waiting for a core: a process that shares its core is as full as one that has its own."""


class ShardUse(NamedTuple):
    """The requests of a shard."""

    rate: float = 0.0
    own_share: float = 0.0
    """The share that the leader's own clients sent."""
    sender: NodeId | None = None
    """The node that sent more than half."""


class Usage:
    """The controller's metrics."""

    def __init__(self, now: float) -> None:
        self.processes: dict[NodeId, ProcessUse] = {}
        self.shards: dict[ShardId, ShardUse] = {}
        self._sender_since: dict[ShardId, float] = {}
        self._now = now
        self.steady = True
        """Whether shards can be compared. While the load rises or falls, they differ by when they were measured."""

    def note(
        self, processes: Mapping[NodeId, ProcessUse], shards: Mapping[ShardId, ShardUse | None], now: float
    ) -> None:
        """Take in the latest measurements. A shard that has none keeps its metrics."""
        pull, self._now = 1 - math.exp((self._now - now) / SMOOTHING_SECONDS), now

        def smooth(old: float, new: float) -> float:
            return old + pull * (new - old)

        self.processes = {
            node: ProcessUse(*map(smooth, self.processes.get(node, ProcessUse()), use))
            for node, use in processes.items()
        }
        for shard, use in shards.items():
            if use is not None:
                old = self.shards.get(shard, ShardUse())
                if use.sender != old.sender or use.rate < LOAD_MIN:
                    self._sender_since[shard] = now
                self.shards[shard] = use._replace(rate=smooth(old.rate, use.rate))
        measured = {shard: use.rate for shard, use in shards.items() if use is not None}
        smoothed = sum(self.shards[shard].rate for shard in measured)
        self.steady = abs(sum(measured.values()) - smoothed) <= STEADY_SHARE * smoothed + LOAD_MIN

    def user(self, shard: ShardId) -> NodeId | None:
        """The node that has sent most of a shard's requests for a while."""
        steady = self._now - self._sender_since.get(shard, self._now) >= USER_SECONDS
        return self.shards[shard].sender if steady else None

    def divide(self, parent: ShardId, child: ShardId) -> None:
        """A shard was split. Each part counts for half until it is measured."""
        self.shards[parent] = self.shards[child] = ShardUse(self.shards.get(parent, ShardUse()).rate / 2)

    def forget(self, shard: ShardId) -> None:
        """A shard has ended."""
        self.shards.pop(shard, None)
        self._sender_since.pop(shard, None)
