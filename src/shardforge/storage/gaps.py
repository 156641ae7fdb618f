"""Remembers spans where scans found nothing but deleted rows, so that the next scans begin behind them.

Deleted rows stay for readers at older timestamps. The first row of a queue, whose jobs are taken from one end, lies
behind all that were deleted there of late. A scan that passed many of them leaves its gap here.

Invariant: nobody who reads at or after a gap's timestamp sees a row in it. Whoever notes one has seen all versions
there so far; every later row makes it smaller.
PURE.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from shardforge.storage import mvcc
from shardforge.storage.engine import Reader

GAPS_MAX: Final = 64


class Gap(NamedTuple):
    """The keys of [start, end) without a row, as of a timestamp."""

    start: bytes
    end: bytes
    timestamp: int


class Gaps:
    """The gaps of one shard, by the edge from which they are scanned, and the direction."""

    __slots__ = ("_found", "_newest")

    def __init__(self) -> None:
        self._found: dict[tuple[bytes, bool], Gap] = {}
        self._newest = 0
        """No row that was written is newer."""

    def scan(
        self, reader: Reader, start: bytes, end: bytes, timestamp: int, *, reverse: bool
    ) -> Iterator[tuple[bytes, int, bytes]]:
        """The rows that `mvcc.scan` gives of the shard's engine, or of a snapshot taken since `timestamp` was given.

        Others may run while it passes many versions.
        """
        low, high = start, end
        gap = self._found.get((end if reverse else start, reverse)) if self._found else None
        if gap is not None and timestamp >= gap.timestamp:
            if reverse:
                high = max(start, gap.start)
            else:
                low = min(end, gap.end)

        def passed(first: bytes | None) -> None:
            if reverse:
                self._note(Gap(start if first is None else first + b"\x00", end, timestamp), reverse=True)
            else:
                self._note(Gap(start, first or end, timestamp), reverse=False)

        return mvcc.scan(reader, low, high, timestamp, reverse=reverse, passed=passed, run_preemptible=True)

    def _note(self, gap: Gap, *, reverse: bool) -> None:
        """Remember a gap that was just found, unless it may have rows that the reader did not see."""
        if gap.timestamp >= self._newest:
            edge = (gap.end if reverse else gap.start, reverse)
            if self._found.pop(edge, None) is None and len(self._found) >= GAPS_MAX:
                del self._found[next(iter(self._found))]
            self._found[edge] = gap

    def wrote(self, versions: Iterable[tuple[bytes, int, bytes | None]]) -> None:
        """Versions (key, timestamp, value) were applied."""
        found = self._found
        keys = []
        for key, timestamp, value in versions:
            if value is not None:
                keys.append(key)
                self._newest = max(self._newest, timestamp)
        if not keys or not found:
            return
        keys.sort()
        for edge, gap in found.items():
            first, behind = bisect_left(keys, gap.start), bisect_left(keys, gap.end)
            if first < behind:
                found[edge] = (
                    gap._replace(start=keys[behind - 1] + b"\x00") if edge[1] else gap._replace(end=keys[first])
                )

    def clear(self) -> None:
        """The engine was replaced, or has keys of another shard now."""
        self._found.clear()
