"""Tracks closed timestamps, at or below which no more commits can occur, so that non-leaders can serve reads.

Each leader reports a timestamp and a log index such that every commit in its shard at or below the timestamp is applied
by that index. The combined report of all leaders is an *offer*. A node that holds all shards and has applied those
entries can serve reads at the oldest of the timestamps without any call. That timestamp is below every commit in
progress, so such a reader never encounters one. Closed timestamps are kept only in memory.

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
    """Every commit at or below `timestamp` is included once each shard has applied the entry in `applied`."""

    timestamp: Timestamp
    """0 if no timestamp is closed."""
    applied: dict[ShardId, int]
    last: Timestamp
    """The newest allocated timestamp at the time of the request. All earlier commits are at or below it."""


async def closed_now(services: ShardServices) -> Closed:
    """Ask the leaders of all shards to close the newest timestamp that they can. Raises 57P03."""
    last = await services.oracle.refresh()
    responses = await services.client.ask_over([(KEY_SPACE_START, KEY_SPACE_END)], Close(last, wait=False))
    timestamp = min(closed.timestamp for _, closed in responses)
    return Closed(timestamp, {shard.id: closed.index for shard, closed in responses}, last)


class _Heard(NamedTuple):
    last: Timestamp
    asked_us: int


class ClosedTimestamps:
    """The offers that a node has received, and the newest closed timestamp that its replicas can serve."""

    def __init__(self) -> None:
        self._offers: list[Closed] = []
        self._requests: list[_Heard] = []
        self._usable = Timestamp(0)
        self.timeline = Timeline()
        """Converts the offers' timestamps to wall-clock times."""
        self.asked_us = 0
        """The latest time, on this node's monotonic clock, before which all commits are visible at the usable
        timestamp.
        """

    def offer(self, closed: Closed, asked_us: int) -> None:
        """Record a timestamp that the leaders closed in response to a request sent at `asked_us`."""
        if closed.timestamp:
            self._offers = [*_thinned(self._offers), closed]
            self._requests = [*_thinned(self._requests), _Heard(closed.last, asked_us)]

    @property
    def waiting(self) -> bool:
        """Whether there are offers that could advance the result of `usable`."""
        return bool(self._offers)

    def usable(self, applied: Mapping[ShardId, int]) -> Timestamp:
        """Return the newest closed timestamp whose entries have been applied here, or 0 if there is none."""
        for position in range(len(self._offers) - 1, -1, -1):
            if _holds(applied, self._offers[position]):
                found = self._offers[: position + 1]
                self._usable = max(self._usable, *(closed.timestamp for closed in found))
                del self._offers[: position + 1]
                break
        for heard in [heard for heard in self._requests if heard.last <= self._usable]:
            self.asked_us = max(self.asked_us, heard.asked_us)
            self._requests.remove(heard)
        return self._usable


def _thinned[T](items: list[T]) -> list[T]:
    """Drop every second item from a full list.

    Dropping the oldest instead could leave a lagging node without any offer that it can serve.
    """
    return items[1::2] if len(items) >= OFFERS_MAX else items


def _holds(applied: Mapping[ShardId, int], closed: Closed) -> bool:
    return all(applied.get(shard, -1) >= index for shard, index in closed.applied.items())
