"""Maps a key or span to its shard, by binary search over the shards' start keys.

The map changes on every split and leader change, so callers must look up their keys again after waiting.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from typing import Protocol

from shardforge.shard.state.descriptor import ShardDescriptor, tiles


class Routed(Protocol):
    """An entry of the map: any object that represents one shard."""

    @property
    def descriptor(self) -> ShardDescriptor: ...


class Router[R: Routed]:
    """This node's map from keys to shard handles."""

    __slots__ = ("_ends", "_shards", "_starts", "generation")

    def __init__(self, shards: Iterable[R]) -> None:
        self.generation = 0
        """Incremented on every change of the map."""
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
        """Replace the entries that cover the same key range as `shards`, which must be adjacent and in key order."""
        first = bisect_left(self._starts, shards[0].descriptor.span.start)
        stop = bisect_right(self._ends, shards[-1].descriptor.span.end)
        self.generation += 1
        # Build a new list, because callers may be iterating over the old one.
        self._shards = [*self._shards[:first], *shards, *self._shards[stop:]]
        self._starts[first:stop] = [shard.descriptor.span.start for shard in shards]
        self._ends[first:stop] = [shard.descriptor.span.end for shard in shards]

    @property
    def shards(self) -> list[R]:
        """All shards, in key order."""
        return self._shards

    def shard_of(self, key: bytes) -> R:
        """The shard that holds `key`."""
        return self._shards[bisect_right(self._starts, key) - 1]

    def part(self, start: bytes, end: bytes, *, reverse: bool = False) -> tuple[R, bytes, bytes]:
        """Return the first shard that overlaps [start, end), or the last if `reverse`, and the overlap's bounds."""
        starts = self._starts
        position = (bisect_left(starts, end) if reverse else bisect_right(starts, start)) - 1
        return (
            self._shards[position],
            max(start, starts[position]),
            min(end, self._ends[position]),
        )

    def walk(self, start: bytes, end: bytes) -> Iterator[tuple[R, bytes, bytes]]:
        """Like `shards_of`, but lazy: each part is looked up in the map that is current when the part is requested."""
        while start < end:
            found = self.part(start, end)
            start = found[2]
            yield found

    def shards_of(self, start: bytes, end: bytes) -> list[tuple[R, bytes, bytes]]:
        """Return the shards that overlap [start, end), in key order, each with the bounds of the overlap."""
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
