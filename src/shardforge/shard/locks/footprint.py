"""Computes *footprints*: a few spans that cover the keys of a large commit. PURE.

A leader publishes its in-flight commits to other processes, whose readers must not miss them. For a large commit, it
sends the footprint instead of the keys.

A footprint is a flat sorted list of the spans' start and end keys, so it can be searched in the form in which it is
sent. The bucket numbers of hashed tables are stripped, so that one span covers an index in all its buckets.

Invariant: a footprint covers every key of its commit. It may cover other keys too.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from shardforge import limits
from shardforge.ids import Bounds
from shardforge.scheduler.yielding import yield_point
from shardforge.shard.locks.key_spans import KEYS_A_STEP, KeySpans, bounds_around, bounds_of

SPANS_MAX: Final = limits.declare(__name__, "SPANS_MAX", 256, small=4)

_HASHED: Final = b"h"
"""Keys that sort before this prefix have a shard key (see `keys`)."""
_HASHED_END: Final = b"i"
_BUCKET_END: Final = 3


def footprint_of(keys: Sequence[bytes], spans: Iterable[Bounds]) -> list[bytes]:
    """Return a footprint that covers `spans`, and every key prefixed by one of the sorted `keys`. May yield."""
    found = KeySpans()
    found.widen([_without_bucket(start, end) for start, end in spans])
    for batch in _spans_of(keys):
        found.widen([_without_bucket(start, end) for start, end in batch])
        yield_point()
    found.coarsen(SPANS_MAX)
    return [bound for span in found.bounds for bound in span]


def _spans_of(keys: Sequence[bytes]) -> Iterator[list[Bounds]]:
    """Yield spans that cover the keys. Keys with a shard key are grouped, because a span for each would be slow."""
    count = bisect_left(keys, _HASHED)
    run = count // SPANS_MAX + 1
    yield [bounds_around(keys[at], keys[min(at + run, count) - 1]) for at in range(0, count, run)]
    for at in range(count, len(keys), KEYS_A_STEP):
        yield bounds_of(keys[at : at + KEYS_A_STEP])


def _without_bucket(start: bytes, end: bytes) -> Bounds:
    if end <= _HASHED or start >= _HASHED_END:
        return start, end
    if start[:_BUCKET_END] == end[:_BUCKET_END]:
        return _HASHED + start[_BUCKET_END:], _HASHED + end[_BUCKET_END:]
    return min(start, _HASHED), max(end, _HASHED_END)


def overlaps(footprint: Sequence[bytes], start: bytes, end: bytes) -> bool:
    """Whether a footprint covers any key in [start, end)."""
    low, high = _without_bucket(start, end)
    at = bisect_right(footprint, low)
    return at % 2 == 1 or (at < len(footprint) and footprint[at] < high)
