"""The interface of a transaction's scans, and the first rows of many spans at once."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeAlias

from shardforge.txn.reads import CHUNK_MAX, Chunk

if TYPE_CHECKING:
    from shardforge.txn.remote_filter import RemoteFilter
    from shardforge.txn.transaction import Transaction

Span: TypeAlias = tuple[bytes, bytes]

UNLIMITED: Final = 1 << 50
HEADS_BYTES: Final = 16 << 20
"""No further span is read for `heads` after so many bytes."""


class Scan(ABC):
    """The rows of one span after the other, each in key order or against it, and `most` of each at most.

    Once it has been asked for rows, it has to be closed.
    """

    def __init__(self, spans: list[Span], most: int, reverse: bool) -> None:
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

    def behind(self, number: int, key: bytes) -> Span:
        """The part of a span that comes after a key."""
        start, end = self.spans[number]
        return (start, key) if self.reverse else (key + b"\x00", end)


class Head:
    """The first pairs of a span, and the part of it that may have more; None: there are no more."""

    def __init__(self) -> None:
        self.pairs: Chunk = []
        self.rest: Span | None = None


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


class ChunkScan(Scan):
    """A scan by a transaction's chunks."""

    def __init__(
        self, transaction: Transaction, spans: list[Span], most: int, reverse: bool, remote_filter: RemoteFilter | None
    ) -> None:
        super().__init__(spans, most, reverse)
        self._transaction = transaction
        self._remote_filter = remote_filter
        self._at = 0
        self._rest = spans[0] if spans else (b"", b"")
        self._left = most
        self._chunks: AsyncGenerator[Chunk, None] | None = None

    async def next(self, goal: int) -> Chunk | None:
        reverse, transaction, sift = self.reverse, self._transaction, self._remote_filter
        while self._chunks is None and self._at < len(self.spans):
            if goal >= CHUNK_MAX and self.most == UNLIMITED:
                spans = [self._rest, *self.spans[self._at + 1 :]]
                self._chunks = transaction.scan_spans(spans, reverse=reverse, remote_filter=sift)
                break
            limit = min(goal, self._left)
            chunks = transaction.scan(*self._rest, reverse=reverse, limit=limit, remote_filter=sift)
            found = [pair async for chunk in chunks for pair in chunk]
            self.numbers = [self._at] * len(found)
            self._left -= len(found)
            if len(found) < limit or not self._left:
                self._next_span()
            else:
                self._rest = self.behind(self._at, found[-1][0])
            if found:
                return found
        chunk = None if self._chunks is None else await anext(self._chunks, None)
        self.numbers = []
        for key, _ in chunk or ():
            while not self._rest[0] <= key < self._rest[1]:
                self._next_span()
            self.numbers.append(self._at)
            self._rest = self.behind(self._at, key)
        return chunk

    def _next_span(self) -> None:
        self._at, self._left = self._at + 1, self.most
        if self._at < len(self.spans):
            self._rest = self.spans[self._at]

    def close(self) -> None:
        if self._chunks is not None:
            with suppress(StopIteration):  # its end waits for nothing
                self._chunks.aclose().send(None)
