"""Finds the shard of a key or span, by bisection over the sorted starts of the shards.

The map changes with each split and each new leader, so whoever has waited asks again.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from typing import Protocol

from shardforge.shard.state.descriptor import ShardDescriptor, tiles


class Routed(Protocol):
    """Anything that stands for one shard, and so can be an entry of the map."""

    @property
    def descriptor(self) -> ShardDescriptor: ...


class Router[R: Routed]:
    """The shard map of this node, pointing at the shards' leaders."""

    __slots__ = ("_ends", "_shards", "_starts", "generation")

    def __init__(self, shards: Iterable[R]) -> None:
        self.generation = 0
        """This number grows with every change of the map."""
        self.replace(shards)

    def replace(self, shards: Iterable[R]) -> None:
        """Install a new map."""
        ordered = sorted(shards, key=lambda shard: shard.descriptor.span)
        assert tiles(shard.descriptor for shard in ordered), "each key has one shard"
        self.generation += 1
        self._shards = ordered
        self._starts = [shard.descriptor.span.start for shard in ordered]
        self._ends = [shard.descriptor.span.end for shard in ordered]

    def splice(self, shards: list[R]) -> None:
        """Put neighbours, in key order, in the place of those that have the same keys together."""
        first = bisect_left(self._starts, shards[0].descriptor.span.start)
        behind = bisect_right(self._ends, shards[-1].descriptor.span.end)
        self.generation += 1
        self._shards = [*self._shards[:first], *shards, *self._shards[behind:]]  # callers may be amid the old list
        self._starts[first:behind] = [shard.descriptor.span.start for shard in shards]
        self._ends[first:behind] = [shard.descriptor.span.end for shard in shards]

    @property
    def shards(self) -> list[R]:
        """All shards, in key order."""
        return self._shards

    def shard_of(self, key: bytes) -> R:
        """The shard that holds `key`."""
        return self._shards[bisect_right(self._starts, key) - 1]

    def part(self, start: bytes, end: bytes, *, reverse: bool = False) -> tuple[R, bytes, bytes]:
        """The first shard that [start, end) touches, with its part of it; the last one in reverse."""
        starts = self._starts
        position = (bisect_left(starts, end) if reverse else bisect_right(starts, start)) - 1
        return (
            self._shards[position],
            max(start, starts[position]),
            min(end, self._ends[position]),
        )

    def walk(self, start: bytes, end: bytes) -> Iterator[tuple[R, bytes, bytes]]:
        """Like `shards_of`, but each part is found by the map of the moment at which it is asked for."""
        while start < end:
            found = self.part(start, end)
            start = found[2]
            yield found

    def shards_of(self, start: bytes, end: bytes) -> list[tuple[R, bytes, bytes]]:
        """The shards that [start, end) touches, in key order, each with its part of the span."""
        if start >= end:
            return []
        parts = []
        for position in range(bisect_right(self._starts, start) - 1, len(self._shards)):
            if self._starts[position] >= end:
                break
            parts.append(
                (
                    self._shards[position],
                    max(start, self._starts[position]),
                    min(end, self._ends[position]),
                )
            )
        return parts
