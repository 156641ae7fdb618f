"""Scans of RocksDB spans with millions of deleted keys between their pairs (docs/internals/storage-and-repair.md).

An iterator steps over removed keys in one call. These give up after a few hundred, though without saying where. So the
span is halved, and halved again, until an iterator gets through the nearest part. That takes about three times as long,
and it yields meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from shardforge.scheduler.yielding import yield_point
from shardforge.storage.engine import Pair
from shardforge.storage.rocksdb.options import until

REMOVED_MAX: Final = 512
FEW_BYTES: Final = 1 << 20
"""`few_keys` reads no more bytes of values."""
_GAVE_UP: Final = "Too many internal keys skipped"


class SparseScans:
    """The sparse scans of one engine. Each part of a span is read in the state of its own moment."""

    def __init__(self, iterator: Callable[[Any], Any], check: Callable[[Any], None]) -> None:
        """`check`: raises what an iterator that has ended says."""
        self._iterator = iterator
        self._check = check

    def forwards(self, start: bytes, end: bytes) -> Iterator[Pair]:
        """The pairs of the span in key order."""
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
        """The pairs of the span against key order.

        rocksdict's lower bound does not work. So it is asked forwards which part before the last pair is empty.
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
        """All keys of the spans, without yielding. None: they are many or large, or an iterator has not got through."""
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
            except Exception:  # noqa: BLE001 - damage is no error here: a damaged table must be able to go
                return None
        return keys

    def _is_empty(self, start: bytes, end: bytes) -> bool:
        """False where it takes long to tell."""
        cursor = self._cursor(until(end))
        cursor.seek(start)
        return not cursor.valid() and not self._gave_up(cursor)

    def _cursor(self, options: Any) -> Any:
        options.set_max_skippable_internal_keys(REMOVED_MAX)
        return self._iterator(options)

    def _gave_up(self, cursor: Any) -> bool:
        """Why a cursor has ended, unless it could not read. Raises: StorageError."""
        try:
            cursor.status()
        except Exception as error:  # noqa: BLE001 - rocksdict has no other class
            if _GAVE_UP in str(error):
                return True
            self._check(cursor)
        return False


def between(low: bytes, high: bytes) -> bytes:
    """The key in the middle of two, each taken as the digits of a fraction."""
    size = max(len(low), len(high))
    doubled = int.from_bytes(low.ljust(size, b"\x00")) + int.from_bytes(high.ljust(size, b"\x00"))
    return max(low, (doubled << 7).to_bytes(size + 1).rstrip(b"\x00"))
