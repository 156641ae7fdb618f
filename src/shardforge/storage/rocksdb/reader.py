"""Implements reads from a RocksDB instance, for both engines and mirrors (read-only secondary instances).

A very large value is stored in pieces, with a short *stub* under its own key (`large_values`). Most methods resolve
stubs.

rocksdict 0.3.29 has these pitfalls, which tests cover:
- Its item iterators end silently at a corrupt block. So whenever one ends by itself, rather than at a key past the
  span, the end is confirmed by checking the status of a plain iterator.
- Iterators over its snapshots see later writes. So a snapshot here is an open iterator.
- It treats a lower bound as an upper bound, so reverse iterators cannot be bounded.

Forward iterators are given the end of their span. Otherwise one that finds nothing there would step over all the
tombstones that follow (after dropping a table of 2,000 rows: 1.7 ms instead of 2.4 us for each lookup of a new key).

Iterators are also pooled. A pooled iterator is dropped at the next write, because it shows an earlier state, and soon
after a flush, because it pins memory. It cannot have a bound, so it is made to *give up* after a few tombstones, and
the read is then repeated with a bounded iterator. Keys under a range tombstone do not count towards that limit, and the
iterator steps through them if they are in the same memtable. So the pool is not used between `delete_span` and the end
of the next flush.

Measured with 100-byte values on one core: get takes 2.4 us in the memtable and 4 us in an SST, a snapshot 0.4 us, and a
four-key batch 3.9 us. A chunked scan reads 2 million pairs/s. Multi-get saves at most 1 us per key over single gets.
Over 500,000 keys, `first` takes 9.4 us with a new iterator and 5.0 us with a pooled one.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, Final

import rocksdict

from shardforge.errors import StorageError
from shardforge.scheduler.slices import DeclinedError
from shardforge.scheduler.yielding import unbroken
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import EngineClosedError, Pair
from shardforge.storage.files import no_space
from shardforge.storage.rocksdb.errors import failure, is_cancelled
from shardforge.storage.rocksdb.large_values import (
    STUB_BYTES,
    LargeValues,
    MissingPieceError,
    is_stub,
    resolved,
)
from shardforge.storage.rocksdb.options import until
from shardforge.storage.rocksdb.piece_files import PIECES, PIECES_END, PieceFiles, PieceReader
from shardforge.storage.rocksdb.snapshot import CHUNK_MAX, RocksSnapshot, backwards, forwards, in_batches, some
from shardforge.storage.rocksdb.sparse import SparseScans
from shardforge.storage.rocksdb.walk import RocksWalk

_SKIPPED_TOMBSTONES_MAX: Final = 16
"""A pooled iterator gives up after this many tombstones, since more would cost as much as a new iterator."""


def closed_get(_: bytes | list[bytes]) -> Any:
    raise EngineClosedError


class RocksReader:
    """The read methods of one RocksDB instance."""

    def __init__(self, path: Path, database: rocksdict.Rdict) -> None:
        self.path = path
        self.damage: DamageError | None = None
        """The first corruption that any reader has detected."""
        self._database = database
        self._get: Any = database.get  # saves an attribute lookup on the hottest call
        self._brief = rocksdict.ReadOptions()
        self._brief.set_max_skippable_internal_keys(_SKIPPED_TOMBSTONES_MAX)
        self._cursors: list[Any] = []
        """The pool of iterators over the current state, for `first` and `walk`.

        A write replaces the list with a new one. Borrowers return iterators to the list that they came from, so a stale
        iterator never re-enters the pool, whichever thread has it.
        """
        self._is_writing = False
        """Whether a write is in progress. Other threads may already see it, but pooled iterators would not."""
        self._cleared = 0
        """The number of range deletions so far. `_flushed` is its value at the last flush."""
        self._flushed = 0
        self._retired = False
        self._large = LargeValues((), (), whole=False)
        self._pieces = PieceFiles(path)

    @property
    def has_large_values(self) -> bool:
        """Whether any value may be stored in pieces."""
        return bool(self._large)

    def _failure(self, error: Exception, doing: str, database: Any = None) -> StorageError:
        """Return the error to raise. `database` is the instance that failed, if it may have been replaced since."""
        found = failure(error, doing)
        replaced = database is not None and database is not self._database
        if replaced and isinstance(found, EngineClosedError):
            return DamageError("data was corrupt, and has since been rebuilt")
        if is_cancelled(error) and self._get is not closed_get:
            return no_space()  # it was retired meanwhile, and retired engines raise this
        if self.damage is None and isinstance(found, DamageError) and not replaced:
            if self._retired:  # it can no longer open its files
                return EngineClosedError()
            # Store a copy: a raised error's traceback pins iterators and files.
            self.damage = DamageError(found.message)
        return found

    def get(self, key: bytes) -> bytes | None:
        """Return the value stored under exactly `key`, or None."""
        try:
            value: bytes | None = self._get(key)
        except EngineClosedError:
            raise
        except Exception as error:
            raise self._failure(error, "read data") from error
        large = value is not None and len(value) == STUB_BYTES and is_stub(value)
        return self.snapshot(yields=False).get(key) if large else value

    def first(self, start: bytes, end: bytes) -> Pair | None:
        """Return the first pair in the span."""
        found = self.first_stub(start, end)
        large = found is not None and len(found[1]) == STUB_BYTES and is_stub(found[1])
        return self.snapshot(yields=False).first(start, end) if large else found

    def first_stub(self, start: bytes, end: bytes) -> Pair | None:
        """Like `first`, but return the stub of a large value."""
        if self._cleared != self._flushed:
            return self._first_bounded(start, end)
        cursors = self._cursors
        cursor = self._brief_cursor(cursors)
        cursor.seek(start)
        found = None
        key: bytes | None = cursor.key()
        if key is not None:
            if key < end:
                found = (key, cursor.value())
        else:
            try:
                cursor.status()
            except Exception:  # noqa: BLE001 - it gave up, or the bounded iterator will report the error
                return self._first_bounded(start, end)
        cursors.append(cursor)
        return found

    def _brief_cursor(self, pool: list[Any]) -> Any:
        if self._is_writing or pool is not self._cursors:
            return self.iterator(self._brief)
        try:
            return pool.pop()
        except IndexError:
            return self.iterator(self._brief)

    def _first_bounded(self, start: bytes, end: bytes) -> Pair | None:
        cursor = self.iterator(until(end))
        cursor.seek(start)
        return self.pair_below(cursor, end)

    def pair_below(self, cursor: Any, end: bytes, database: Any = None) -> Pair | None:
        """Return the cursor's current pair, or None if it is past `end`.

        `database` is the instance that the cursor reads, if the engine may have switched to another instance since.
        """
        if not cursor.valid():
            self.check(cursor, database)
            return None
        key: bytes = cursor.key()
        return (key, cursor.value()) if key < end else None

    def check(self, cursor: Any, database: Any = None) -> None:
        """Raise if a cursor ended because of an error. `database` is as in `pair_below`."""
        try:
            cursor.status()
        except Exception as error:
            if self._get is closed_get:  # its files may be gone
                raise EngineClosedError from error
            raise self._failure(error, "read data", database) from error

    def whole(self, cursor: Any, pairs: list[Pair], database: Any, files: PieceReader, *, yields: bool) -> list[Pair]:
        """Replace the stubs in pairs from a cursor's view by their large values."""
        try:
            return resolved(cursor, pairs, files.read) if yields else unbroken(resolved, cursor, pairs, files.read)
        except MissingPieceError as missing:
            found = DamageError(f"data is corrupt: {missing}")
            if database is self._database:
                self.damage = self.damage or DamageError(found.message)
            raise found from missing
        except DeclinedError:
            raise
        except Exception as error:
            raise self._failure(error, "read data", database) from error

    def iterator(self, options: rocksdict.ReadOptions | None = None, database: Any = None) -> Any:
        """Open a rocksdict cursor. `database` is as in `pair_below`."""
        try:
            return (database or self._database).iter(options)
        except Exception as error:
            raise self._failure(error, "read data", database) from error

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """Iterate over the span's pairs in forward or reverse key order, as of the time of this call."""
        scan = self.snapshot(yields=False).scan if self._may_have_stubs(start, end) else self.scan_stubs
        return scan(start, end, reverse=reverse)

    def _may_have_stubs(self, start: bytes, end: bytes) -> bool:
        return self.has_large_values or (start < PIECES_END and end > PIECES)

    def scan_stubs(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """Like `scan`, but return the stubs of large values."""
        database = self._database
        try:
            if reverse:
                return backwards(self, start, end, database, database.items(backwards=True, from_key=end))
            return forwards(self, start, end, database, database.items(from_key=start, read_opt=until(end)))
        except Exception as error:  # closed meanwhile
            raise self._failure(error, "read data") from error

    def scan_sparse(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """Scan a span with many tombstones. This may yield, so concurrent writes may be visible."""
        scans = SparseScans(self.iterator, self.check)
        return scans.backwards(start, end) if reverse else scans.forwards(start, end)

    def few_keys(self, spans: Sequence[tuple[bytes, bytes]], count_max: int) -> list[bytes] | None:
        """Return all keys in the spans if that is quick, and None otherwise."""
        if self._cleared != self._flushed or self.has_large_values:  # iterators would not give up, or stubs hide sizes
            return None
        return SparseScans(self.iterator, self.check).few_keys(spans, count_max)

    def keys(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """Iterate over the span's keys in order, as of the time of this call, without reading their values."""
        database = self._database
        try:
            found = database.keys(from_key=start, read_opt=until(end))
            return chain.from_iterable(in_batches(self, start, end, database, found, CHUNK_MAX))
        except Exception as error:  # closed meanwhile
            raise self._failure(error, "read data") from error

    def batches(self, start: bytes, end: bytes, size: int) -> Iterator[list[Pair]]:
        """Iterate over the span's pairs in key order, `size` at a time, as of the time of this call."""
        if self._may_have_stubs(start, end):
            return iter(partial(some, self.snapshot(yields=False).scan(start, end), size), [])
        database = self._database
        try:
            return in_batches(self, start, end, database, database.items(from_key=start, read_opt=until(end)), size)
        except Exception as error:  # closed meanwhile
            raise self._failure(error, "read data") from error

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the values stored under `keys`, in order."""
        if not keys:
            return []
        try:
            values: list[bytes | None] = self._get(list(keys))
        except EngineClosedError:
            raise
        except Exception as error:
            raise self._failure(error, "read data") from error
        return [self.get(key) if is_stub(value) else value for key, value in zip(keys, values, strict=True)]

    def snapshot(self, *, yields: bool = True) -> RocksSnapshot:
        """Take a snapshot of the current state.

        If `yields` is false, reading it never yields, for callers that need nothing else to run meanwhile.
        """
        pieces = self._pieces.reader  # pin the piece files before opening the iterator
        return RocksSnapshot(self.iterator(), self, self._database, pieces, yields=yields)

    def walk(self, end: bytes, *, thorough: bool = False) -> RocksWalk:
        """Open an iterator on the current state, for keys below `end` at least. With `thorough`, it never gives up."""
        pool = self._cursors
        if thorough or self._cleared != self._flushed:
            bound = None if self.has_large_values else end  # the pieces of large values sort after every span
            return RocksWalk(self, self.iterator(until(end) if bound else None), pool, bound, False)
        return RocksWalk(self, self._brief_cursor(pool), pool, None, True)

    def note_lost_time(self, seconds: float) -> None:
        """Record time that a scan spent skipping tombstones. Only a writable engine can act on this."""

    def _figure(self, name: str) -> int:
        try:
            return self._database.property_int_value(name) or 0
        except Exception as error:
            raise self._failure(error, "read metrics") from error
