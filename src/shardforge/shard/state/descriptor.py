"""Defines a shard's descriptor: its key span, epoch and replicas.

Spans are half-open and never empty. The shards of a store partition the key space, so every key that `keys` can produce
belongs to exactly one of them. The epoch increases whenever a split or a merge changes the span. A request with an
older epoch was routed by a stale map.

PURE.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from shardforge.encoding.keys import BUCKETS, bucket_boundary
from shardforge.ids import META_SHARD, NodeId, ShardId

KEY_SPACE_START = b""
KEY_SPACE_END = b"t"
"""Every key starts with a letter below this one (see `keys`). The meta shard is the last shard."""

META_START = b"s"


class Span(msgspec.Struct, frozen=True, array_like=True, order=True):
    """The keys from `start` up to, but not including, `end`."""

    start: bytes
    end: bytes

    def __contains__(self, key: bytes) -> bool:
        return self.start <= key < self.end

    @property
    def bounds(self) -> tuple[bytes, bytes]:
        """The start and the end."""
        return self.start, self.end

    def divide(self, at: bytes) -> tuple[Span, Span]:
        """Split the span into the keys below `at` and the rest."""
        assert self.start < at < self.end, "both parts must be able to hold keys"
        return Span(self.start, at), Span(at, self.end)

    def joined(self, right: Span) -> Span:
        """Return the union of this span and its right neighbour."""
        assert self.end == right.start, "they are neighbours"
        return Span(self.start, right.end)

    def overlaps(self, start: bytes, end: bytes) -> bool:
        """Whether the span overlaps [start, end)."""
        return start < self.end and self.start < end


class ShardDescriptor(msgspec.Struct, frozen=True):
    """One shard, as of one epoch."""

    id: ShardId
    span: Span
    epoch: int = 1
    voters: tuple[NodeId, ...] = ()
    absorbed: tuple[ShardId, ...] = ()
    """The shards that were most recently merged into this one."""


def initial_shards(count: int, voters: Sequence[NodeId]) -> list[ShardDescriptor]:
    """Return the meta shard, and `count` data shards that divide the hash buckets evenly.

    Colocated (`g`) keys start out in the first data shard and range (`r`) keys in the last, because both sort outside
    the hash buckets and all initial boundaries are inside them.
    """
    assert 1 <= count <= BUCKETS, "a shard needs at least one bucket"
    starts = [KEY_SPACE_START]
    starts += [bucket_boundary(number * BUCKETS // count) for number in range(1, count)]
    ends = [*starts[1:], META_START]
    members = tuple(voters)
    meta = ShardDescriptor(META_SHARD, Span(META_START, KEY_SPACE_END), voters=members)
    return [meta] + [
        ShardDescriptor(ShardId(number), Span(start, end), voters=members)
        for number, (start, end) in enumerate(zip(starts, ends, strict=True), start=1)
    ]


def tiles(shards: Iterable[ShardDescriptor]) -> bool:
    """Whether the shards partition the key space: no gaps, no overlaps and no empty spans."""
    at = KEY_SPACE_START
    for span in sorted(shard.span for shard in shards):
        if not at == span.start < span.end:
            return False
        at = span.end
    return at == KEY_SPACE_END
