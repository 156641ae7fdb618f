"""Stores the cached parts of one index as disjoint spans, each with all of its rows. PURE.

A page lists every row of its span, so it also proves that the other keys of the span are absent.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from typing import Final

from shardforge import limits
from shardforge.ids import Bounds
from shardforge.storage.newest_cache import Entry
from shardforge.txn.scan import Chunk

VALUE_BYTES_MAX: Final = limits.declare(__name__, "VALUE_BYTES_MAX", 1 << 18, small=60)
"""A larger value is not cached, so that one row cannot evict all others."""
PAGE_OVERHEAD: Final = 500
ROW_OVERHEAD: Final = 100
"""The memory of a row apart from its key and value: two bytes objects, and their slots in the lists."""


class Page:
    """All rows of the span [start, end)."""

    def __init__(self, start: bytes, end: bytes, rows: Chunk) -> None:
        """`rows` are in key order."""
        self.start = start
        self.end = end
        self._keys: list[bytes] = [row[0] for row in rows]
        self._values: list[bytes | None] = [row[1] if len(row[1]) <= VALUE_BYTES_MAX else None for row in rows]
        """None stands for a value that is too large. Its key stays, so that reading it starts no further fill."""
        held = sum([len(key) for key in self._keys]) + sum([len(value or b"") for value in self._values])
        self.size: int = PAGE_OVERHEAD + len(start) + len(end) + ROW_OVERHEAD * len(rows) + held
        self.is_used = True
        """Whether the page was read since eviction last considered it."""

    def entry(self, key: bytes) -> Entry | None:
        """Return the row of a key in the span, without its timestamp. Return None if the value is not cached."""
        position: int = bisect_left(self._keys, key)
        if position == len(self._keys) or self._keys[position] != key:
            return 0, None
        value = self._values[position]
        return None if value is None else (0, value)

    def rows(self, low: bytes, high: bytes, count: int, reverse: bool) -> tuple[Chunk, bytes] | None:
        """Return up to `count` rows from the beginning of a scan of [low, high), and the bound that they reach.

        Return None if the first value is not cached.
        """
        first: int = bisect_left(self._keys, low)
        behind: int = bisect_left(self._keys, high)
        found: Chunk = []
        for step in range(behind - first):
            position = behind - 1 - step if reverse else first + step
            value = self._values[position]
            if value is None or step >= count:
                return (found, found[-1][0] if reverse else found[-1][0] + b"\x00") if found else None
            found.append((self._keys[position], value))
        return found, max(low, self.start) if reverse else min(high, self.end)


class Pages:
    """The pages within the span [start, end), in key order.

    A *position* is where a scan begins: a key, or in reverse the point just below a bound.
    """

    def __init__(self, start: bytes, end: bytes) -> None:
        self.start = start
        self.end = end
        self.all: list[Page] = []
        self._starts: list[bytes] = []

    def _count_before(self, position: bytes, reverse: bool) -> int:
        count: int = bisect_left(self._starts, position) if reverse else bisect_right(self._starts, position)
        return count

    def at(self, position: bytes, reverse: bool) -> Page | None:
        """Return the page that covers a position."""
        count = self._count_before(position, reverse)
        if not count:
            return None
        page = self.all[count - 1]
        return page if position < page.end or (reverse and position == page.end) else None

    def gap(self, position: bytes, reverse: bool) -> Bounds:
        """Return the span to fill for a position without a page: from there to the next page in scan order.

        The first fill starts at the edge of the index instead, so that a small index needs no other.
        """
        if not self.all:
            return self.start, self.end
        count = self._count_before(position, reverse)
        if reverse:
            return self.all[count - 1].end if count else self.start, position
        return position, self._starts[count] if count < len(self._starts) else self.end

    def add(self, page: Page) -> None:
        """Insert a page that lies within a gap."""
        count = self._count_before(page.start, False)
        assert not count or self.all[count - 1].end <= page.start, "pages do not overlap"
        assert count == len(self._starts) or page.end <= self._starts[count], "pages do not overlap"
        self.all.insert(count, page)
        self._starts.insert(count, page.start)

    def remove(self, page: Page) -> None:
        """Remove one of the pages."""
        count = self._count_before(page.start, True)
        del self.all[count]
        del self._starts[count]

    def take_all(self) -> list[Page]:
        """Remove all pages, and return them."""
        pages = self.all
        self.all, self._starts = [], []
        return pages
