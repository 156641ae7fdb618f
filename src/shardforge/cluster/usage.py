"""Holds the load measurements of shards and processes, and the controller's moving averages of them.

A shard's averages survive a leader change, because the new leader has no measurements at first.

PURE: the caller passes in the time.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import NamedTuple

from shardforge.ids import NodeId, ShardId

BUSY = 0.7
"""A process counts as busy from this utilization upward."""
LOAD_MIN = 50.0
"""Below this many requests per second, shards are not compared by load and no node becomes a shard's user."""
SMOOTHING_SECONDS = 3.0
STEADY_SHARE = 0.25
"""The load is steady while the measurements are within this fraction of the moving averages."""
USER_SECONDS = 30.0
"""A node becomes a shard's "user", and so its preferred leader, by sending most of its requests for this long."""


class ProcessUse(NamedTuple):
    """The utilization of a process's event loop, as fractions of elapsed time."""

    running: float = 0.0
    busy: float = 0.0
    """Running or waiting for a core, so that a process that shares its core can also count as saturated."""


class ShardUse(NamedTuple):
    """The request rate of a shard, and where the requests come from."""

    rate: float = 0.0
    own_share: float = 0.0
    """The fraction that the leader's own clients sent."""
    sender: NodeId | None = None
    """The node that sent more than half."""


class Usage:
    """The controller's moving averages of process and shard load."""

    def __init__(self, now: float) -> None:
        self.processes: dict[NodeId, ProcessUse] = {}
        self.shards: dict[ShardId, ShardUse] = {}
        self._sender_since: dict[ShardId, float] = {}
        self._now = now
        self.steady = True
        """Whether the total load is steady. While it changes, shards' rates differ by when they were measured."""

    def note(
        self, processes: Mapping[NodeId, ProcessUse], shards: Mapping[ShardId, ShardUse | None], now: float
    ) -> None:
        """Add the latest measurements. A shard without one keeps its averages."""
        alpha, self._now = 1 - math.exp((self._now - now) / SMOOTHING_SECONDS), now

        def smooth(old: float, new: float) -> float:
            return old + alpha * (new - old)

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
        """The node that has sent most of a shard's requests for at least `USER_SECONDS`."""
        steady = self._now - self._sender_since.get(shard, self._now) >= USER_SECONDS
        return self.shards[shard].sender if steady else None

    def divide(self, parent: ShardId, child: ShardId) -> None:
        """Record a split. Each part is assumed to have half the load until it is measured."""
        self.shards[parent] = self.shards[child] = ShardUse(self.shards.get(parent, ShardUse()).rate / 2)

    def forget(self, shard: ShardId) -> None:
        """Forget a shard that no longer exists."""
        self.shards.pop(shard, None)
        self._sender_since.pop(shard, None)
