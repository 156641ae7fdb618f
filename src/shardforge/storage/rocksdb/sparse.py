"""Scans RocksDB spans that have millions of tombstones between their pairs (docs/internals/storage-and-repair.md).

A normal iterator steps over all tombstones in one blocking call. The iterators here give up after a few hundred, but do
not report where they stopped. So the span is halved repeatedly until an iterator gets through the nearest part. This
takes about three times as long, but can yield to the event loop in between.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from shardforge.scheduler.yielding import yield_point
from shardforge.storage.engine import Pair
from shardforge.storage.rocksdb.options import until

REMOVED_MAX: Final = 512
FEW_BYTES: Final = 1 << 20
"""The maximum total size of the values that `few_keys` reads."""
_GAVE_UP: Final = "Too many internal keys skipped"


class SparseScans:
    """Runs sparse scans on one engine. Each part of a span is read as of the time that the scan reaches it."""

    def __init__(self, iterator: Callable[[Any], Any], check: Callable[[Any], None]) -> None:
        """`check` raises the error of an iterator that has ended, if it has one."""
        self._iterator = iterator
        self._check = check

    def forwards(self, start: bytes, end: bytes) -> Iterator[Pair]:
        """Iterate over the span's pairs in key order."""
        ends = [end]
        while ends:
            cursor = self._cursor(until(ends[-1]))
            cursor.seek(start)
            while cursor.valid():
                key: bytes = cursor.key()
                yield key, cursor.value()
                start = key + b"\x00"
                yield_point()
                cursor.next()
            if self._gave_up(cursor):
                ends.append(between(start, ends[-1]))
            else:
                start = ends.pop()
            if ends:
                yield_point()

    def backwards(self, start: bytes, end: bytes) -> Iterator[Pair]:
        """Iterate over the span's pairs in reverse key order.

        rocksdict's lower bound does not work, so forward iterators are used to find the empty part before the last
        pair.
        """
        starts = [start]
        while starts:
            cursor = self._cursor(until(end))
            cursor.seek_to_last()
            while cursor.valid():
                end = cursor.key()
                if end < start:
                    return
                yield end, cursor.value()
                yield_point()
                cursor.prev()
            if not self._gave_up(cursor):
                return
            while starts and starts[-1] >= end:
                starts.pop()
            if starts and self._is_empty(starts[-1], end):
                end = starts.pop()
            elif starts:
                starts.append(between(starts[-1], end))
            yield_point()

    def few_keys(self, spans: Sequence[tuple[bytes, bytes]], count_max: int) -> list[bytes] | None:
        """Return all keys in the spans without yielding, or None if too many, too large or unreadable."""
        keys: list[bytes] = []
        size = 0
        for start, end in spans:
            cursor = self._cursor(until(end))
            cursor.seek(start)
            while cursor.valid():
                keys.append(cursor.key())
                size += len(cursor.value())
                if len(keys) > count_max or size > FEW_BYTES:
                    return None
                cursor.next()
            try:
                cursor.status()
            except Exception:  # noqa: BLE001 - ignore corruption, since a corrupt table must still be droppable
                return None
        return keys

    def _is_empty(self, start: bytes, end: bytes) -> bool:
        """Whether the span is empty. Returns False if finding out would be slow."""
        cursor = self._cursor(until(end))
        cursor.seek(start)
        return not cursor.valid() and not self._gave_up(cursor)

    def _cursor(self, options: Any) -> Any:
        options.set_max_skippable_internal_keys(REMOVED_MAX)
        return self._iterator(options)

    def _gave_up(self, cursor: Any) -> bool:
        """Whether a cursor ended because it hit too many tombstones. Raises StorageError if a read failed."""
        try:
            cursor.status()
        except Exception as error:  # noqa: BLE001 - rocksdict raises bare Exceptions
            if _GAVE_UP in str(error):
                return True
            self._check(cursor)
        return False


def between(low: bytes, high: bytes) -> bytes:
    """Return the key halfway between two keys, treating each as the digits of a fraction."""
    size = max(len(low), len(high))
    doubled = int.from_bytes(low.ljust(size, b"\x00")) + int.from_bytes(high.ljust(size, b"\x00"))
    return max(low, (doubled << 7).to_bytes(size + 1).rstrip(b"\x00"))
