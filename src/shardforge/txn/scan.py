"""Defines the interface of a transaction's scans, and `heads`, which reads the first rows of many spans at once."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Final

from shardforge import limits
from shardforge.ids import Bounds

CHUNK_MAX: Final = limits.declare(__name__, "CHUNK_MAX", 1024, small=8)
CHUNK_MIN: Final = max(2, CHUNK_MAX // 16)

type Chunk = list[tuple[bytes, bytes]]

UNLIMITED: Final = 1 << 50
HEADS_BYTES: Final = limits.declare(__name__, "HEADS_BYTES", 16 << 20, small=400)
"""`heads` stops reading once it has collected this many bytes."""


class Scan(ABC):
    """Reads spans one after another, each in forward or reverse key order, and at most `most` rows of each.

    A scan must be closed once `next` has been called.
    """

    def __init__(self, spans: list[Bounds], most: int, reverse: bool) -> None:
        self.spans = spans
        self.most = most
        self.reverse = reverse
        self.numbers: list[int] = []
        """For each pair in the last chunk, the index of its span."""

    @abstractmethod
    async def next(self, goal: int) -> Chunk | None:
        """Return about `goal` key-value pairs, and at least one. Return None at the end."""

    @abstractmethod
    def close(self) -> None:
        """Release the scan's resources."""

    def behind(self, number: int, key: bytes) -> Bounds:
        """Return the part of span `number` that follows `key` in scan order."""
        start, end = self.spans[number]
        return (start, key) if self.reverse else (key + b"\x00", end)


class Head:
    """The first pairs of a span. `rest` is the part that may have more, or None if the span is exhausted."""

    def __init__(self) -> None:
        self.pairs: Chunk = []
        self.rest: Bounds | None = None


async def heads(scan: Scan) -> list[Head]:
    """Run a scan to its end, and return its rows grouped by span.

    If the rows exceed `HEADS_BYTES`, the later spans are left unread. The first span is always read at least in part.
    """
    found = [Head() for _ in scan.spans]
    size, first_unread = 0, len(found)
    try:
        while (chunk := await scan.next(CHUNK_MAX)) is not None:
            for number, pair in zip(scan.numbers, chunk, strict=True):
                found[number].pairs.append(pair)
                size += len(pair[1])
            if size > HEADS_BYTES:
                first_unread = scan.numbers[-1]
                break
    finally:
        scan.close()
    for number, head in enumerate(found):
        if number >= first_unread or len(head.pairs) == scan.most:
            head.rest = scan.behind(number, head.pairs[-1][0]) if head.pairs else scan.spans[number]
    return found
