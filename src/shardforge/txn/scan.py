"""The interface of a transaction's scans, and the first rows of many spans at once."""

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
"""No further span is read for `heads` after this many bytes."""


class Scan(ABC):
    """The rows of one span after the other, each in key order or against it, and `most` of each at most.

    Once it has been asked for rows, it has to be closed.
    """

    def __init__(self, spans: list[Bounds], most: int, reverse: bool) -> None:
        self.spans = spans
        self.most = most
        self.reverse = reverse
        self.numbers: list[int] = []
        """For each pair of the last chunk, the place of its span."""

    @abstractmethod
    async def next(self, goal: int) -> Chunk | None:
        """About `goal` pairs of key and value, at least one; None at the end."""

    @abstractmethod
    def close(self) -> None:
        """Give back what it holds."""

    def behind(self, number: int, key: bytes) -> Bounds:
        """The part of a span that comes after a key."""
        start, end = self.spans[number]
        return (start, key) if self.reverse else (key + b"\x00", end)


class Head:
    """The first pairs of a span, and the part of it that may have more; None: there are no more."""

    def __init__(self) -> None:
        self.pairs: Chunk = []
        self.rest: Bounds | None = None


async def heads(scan: Scan) -> list[Head]:
    """All that a scan gives, by span. Where rows are large, spans are left for later, but never the first one."""
    found = [Head() for _ in scan.spans]
    size, cut = 0, len(found)
    try:
        while (chunk := await scan.next(CHUNK_MAX)) is not None:
            for number, pair in zip(scan.numbers, chunk, strict=True):
                found[number].pairs.append(pair)
                size += len(pair[1])
            if size > HEADS_BYTES:
                cut = scan.numbers[-1]
                break
    finally:
        scan.close()
    for number, head in enumerate(found):
        if number >= cut or len(head.pairs) == scan.most:
            head.rest = scan.behind(number, head.pairs[-1][0]) if head.pairs else scan.spans[number]
    return found
