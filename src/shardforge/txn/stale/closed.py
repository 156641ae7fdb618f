"""Closed timestamps: earlier states that no commit can change any more, for nodes that do not lead.

Each leader says of a timestamp that every commit at or below it is applied in its shard up to some entry. Whoever holds
all shards and has applied these entries can answer reads at the oldest of these timestamps without asking anybody. It
stays below every commit under way, so such a reader never meets one. Kept in memory only.
Source: CockroachDB's closed timestamps.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from shardforge.ids import ShardId, Timestamp
from shardforge.shard.calls.reads import Close
from shardforge.shard.services import ShardServices
from shardforge.shard.state.descriptor import KEY_SPACE_END, KEY_SPACE_START
from shardforge.shard.timeline.timeline import Timeline

OFFERS_MAX = 64


class Closed(msgspec.Struct, frozen=True, array_like=True):
    """Every commit at or below `timestamp` is in the shards' states at these applied entries."""

    timestamp: Timestamp
    """0: nothing is closed."""
    applied: dict[ShardId, int]
    last: Timestamp
    """The newest that was given at that moment: what was committed before it is at or below this one."""


async def closed_now(services: ShardServices) -> Closed:
    """Have the leaders of all shards close what they can. Raises 57P03."""
    last = await services.oracle.refresh()
    answers = await services.client.ask_over([(KEY_SPACE_START, KEY_SPACE_END)], Close(last, wait=False))
    timestamp = min(closed.timestamp for _, closed in answers)
    return Closed(timestamp, {shard.id: closed.index for shard, closed in answers}, last)


class _Heard(NamedTuple):
    last: Timestamp
    asked_us: int


class ClosedTimestamps:
    """The offers that a node has heard, and the newest that its replicas can serve."""

    def __init__(self) -> None:
        self._offers: list[Closed] = []
        self._heard: list[_Heard] = []
        self._usable = Timestamp(0)
        self.timeline = Timeline()
        """It dates the offers."""
        self.asked_us = 0
        """A moment of this node's monotonic clock: what was committed before it is in the newest usable state."""

    def offer(self, closed: Closed, asked_us: int) -> None:
        """The leaders have closed a timestamp, in answer to a question of that moment."""
        if closed.timestamp:
            self._offers = [*_thinned(self._offers), closed]
            self._heard = [*_thinned(self._heard), _Heard(closed.last, asked_us)]

    @property
    def waiting(self) -> bool:
        """Whether `usable` may have something new to say."""
        return bool(self._offers)

    def usable(self, applied: Mapping[ShardId, int]) -> Timestamp:
        """The newest closed timestamp whose state is here; 0 when there is none."""
        for position in range(len(self._offers) - 1, -1, -1):
            if _holds(applied, self._offers[position]):
                found = self._offers[: position + 1]
                self._usable = max(self._usable, *(closed.timestamp for closed in found))
                del self._offers[: position + 1]
                break
        for heard in [heard for heard in self._heard if heard.last <= self._usable]:
            self.asked_us = max(self.asked_us, heard.asked_us)
            self._heard.remove(heard)
        return self._usable


def _thinned[T](kept: list[T]) -> list[T]:
    """Every second one once there are many: a node that is far behind still finds what it can serve."""
    return kept[1::2] if len(kept) >= OFFERS_MAX else kept


def _holds(applied: Mapping[ShardId, int], closed: Closed) -> bool:
    return all(applied.get(shard, -1) >= index for shard, index in closed.applied.items())
