"""Implements snapshots of a RocksDB instance, and helpers that read rocksdict's iterators in chunks."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from shardforge import limits
from shardforge.storage.engine import Pair
from shardforge.storage.rocksdb.large_values import is_stub
from shardforge.storage.rocksdb.options import until
from shardforge.storage.rocksdb.piece_files import PieceReader

if TYPE_CHECKING:
    from shardforge.storage.rocksdb.reader import RocksReader

CHUNK_MIN: Final = 2
CHUNK_MAX: Final = limits.declare(__name__, "CHUNK_MAX", 512, small=4)
_CHUNK_BYTES: Final = 1 << 20
"""A chunk ends with the pair that takes it past this size, so multi-megabyte values are returned one at a time."""


def taken(items: Iterator[Pair], size: int) -> tuple[list[Pair], bool]:
    """Take at most `size` pairs, and not much more than `_CHUNK_BYTES`. Also return whether there may be more."""
    chunk: list[Pair] = []
    bytes_left = _CHUNK_BYTES
    for pair in items:
        chunk.append(pair)
        bytes_left -= len(pair[1])
        if bytes_left < 0 or len(chunk) == size:
            return chunk, True
    return chunk, False


def some(pairs: Iterator[Pair], size: int) -> list[Pair]:
    """Like `taken`, but return only the pairs."""
    return taken(pairs, size)[0]


def in_batches(
    engine: RocksReader, start: bytes, end: bytes, database: Any, items: Any, size: int
) -> Iterator[list[Any]]:
    """Iterate over the pairs or keys of a rocksdict iterator in batches."""
    while batch := list(islice(items, size)):
        yield batch
        start = batch[-1] if isinstance(batch[-1], bytes) else batch[-1][0]
    _check_end(engine, start, database, until(end), reverse=False)


def forwards(engine: RocksReader, start: bytes, end: bytes, database: Any, items: Any) -> Iterator[Pair]:
    """Iterate over a span's pairs, reading a rocksdict iterator in growing chunks."""
    size = CHUNK_MIN
    while True:
        chunk, more = taken(items, size)
        yield from chunk
        if chunk:
            start = chunk[-1][0] + b"\x00"  # start after the last pair, to avoid rereading a large block
        if not more:
            _check_end(engine, start, database, until(end), reverse=False)
            return
        size = min(size * 4, CHUNK_MAX)


def backwards(engine: RocksReader, start: bytes, end: bytes, database: Any, items: Any) -> Iterator[Pair]:
    """Iterate over a span's pairs in reverse key order."""
    size = CHUNK_MIN
    at = end
    while True:
        chunk, more = taken(items, size)
        if not more and (not chunk or chunk[-1][0] >= start):
            last = chunk[-1][0] if chunk else at
            _check_end(engine, last, database, None, reverse=True)
        for pair in chunk:
            if pair[0] < start:
                return
            if pair[0] < end:  # RocksDB's start key is inclusive
                yield pair
        if not chunk:
            return
        at = chunk[-1][0]
        size = min(size * 4, CHUNK_MAX)


def _check_end(engine: RocksReader, last: bytes, database: Any, options: Any, *, reverse: bool) -> None:
    """Raise if a scan of `database` ended after `last` because of an unreadable block."""
    iterator = engine.iterator(options, database)
    if reverse:
        iterator.seek_for_prev(last)
    else:
        iterator.seek(last)
    while iterator.valid():  # at most the pair at `last`, and any written since
        iterator.prev() if reverse else iterator.next()
    engine.check(iterator, database)


class RocksSnapshot:
    """A point-in-time view of the engine, implemented as an iterator that stays open.

    rocksdict's own snapshots work for single gets, but their iterators see later writes. This class is not thread-safe,
    but several scans may be in progress on it. It should be short-lived, because it pins memtables and files.
    """

    __slots__ = ("_cursor", "_database", "_engine", "_pieces", "_yields")

    def __init__(self, cursor: Any, engine: RocksReader, database: Any, pieces: PieceReader, *, yields: bool) -> None:
        """With `yields`, reading a large value lets other tasks run between its pieces."""
        self._cursor = cursor
        self._engine = engine
        self._database = database
        """The instance that the cursor reads. The engine may have switched to another one since."""
        self._pieces: PieceReader | None = pieces
        self._yields = yields

    def get(self, key: bytes) -> bytes | None:
        """Return the value stored under exactly `key`, or None."""
        found = self.first(key, key + b"\x00")
        return None if found is None else found[1]

    def first(self, start: bytes, end: bytes) -> Pair | None:
        """Return the first pair in the span."""
        cursor = self._cursor
        cursor.seek(start)
        found = self._engine.pair_below(cursor, end, self._database)
        return found if found is None or not is_stub(found[1]) else self._resolve_stubs([found])[0]

    def _resolve_stubs(self, pairs: list[Pair]) -> list[Pair]:
        """Replace the stubs in the pairs by their large values."""
        assert self._pieces is not None, "it is open"
        return self._engine.whole(self._cursor, pairs, self._database, self._pieces, yields=self._yields)

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """Iterate over the span's pairs in forward or reverse key order."""
        take = self._take_backwards if reverse else self._take_forwards
        size = CHUNK_MIN
        more = True
        while more:
            chunk, more = take(start, end, size)
            if not chunk:
                return
            yield from self._resolve_stubs(chunk) if is_stub(chunk[-1][1]) else chunk
            if reverse:
                end = chunk[-1][0]
            else:
                start = chunk[-1][0] + b"\x00"
            size = min(size * 4, CHUNK_MAX)

    def _take_forwards(self, start: bytes, end: bytes, size: int) -> tuple[list[Pair], bool]:
        cursor = self._cursor
        chunk: list[Pair] = []
        bytes_left = _CHUNK_BYTES
        cursor.seek(start)
        while pair := self._engine.pair_below(cursor, end, self._database):
            chunk.append(pair)
            bytes_left -= len(pair[1])
            if len(chunk) == size or bytes_left < 0 or is_stub(pair[1]):  # the next chunk seeks its first pair
                return chunk, True
            cursor.next()
        return chunk, False

    def _take_backwards(self, start: bytes, end: bytes, size: int) -> tuple[list[Pair], bool]:
        cursor = self._cursor
        chunk: list[Pair] = []
        bytes_left = _CHUNK_BYTES
        cursor.seek_for_prev(end)
        if cursor.valid() and cursor.key() == end:
            cursor.prev()
        while cursor.valid():
            key = cursor.key()
            if key < start:
                return chunk, False
            value = cursor.value()
            chunk.append((key, value))
            bytes_left -= len(value)
            if len(chunk) == size or bytes_left < 0 or is_stub(value):
                return chunk, True
            cursor.prev()
        self._engine.check(cursor, self._database)
        return chunk, False

    def close(self) -> None:
        """Release the iterator, so that RocksDB can free the state."""
        self._cursor = self._pieces = None
