"""Reads a RocksDB instance. An engine and a mirror both do it in this way.

Traps of rocksdict 0.3.29, held by tests. Its item iterators end silently at a damaged block: so whenever
one ends by itself, rather than at a key past the span, a plain iterator is asked for its status before
"no more" is believed. Its snapshots' iterators show later writes: so a snapshot is an open iterator.

Measured (100-byte values, one core): get 2.4 us in the memtable and 4 us in an SST, snapshot 0.4 us, scan 2 million
pairs/s in chunks, a four-key batch 3.9 us; multi-get saves at most 1 us a key over single gets. `first`, over 500,000
keys, 9.4 us with an iterator of its own and 5.0 with one that is kept: from one write to the next, as it shows an
earlier state, and not for long after a flush, as it pins memory. Iterators are told where their span ends: otherwise
one that finds nothing there walks on through whatever was deleted behind it (a dropped table of 2,000 rows: 1.7 ms
instead of 2.4 us, at each look for a new key). Not backwards: this rocksdict takes a lower bound for an upper one. A
kept iterator cannot be told; it gives up after a few removed keys. It does not count those under a removed span, which
it walks through where they are in the same memtable: so none is used between `delete_span` and the end of a flush.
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

_REMOVED_MAX: Final = 16
"""A kept iterator walks over this many removed keys: more cost as much as another iterator."""


def closed_get(_: bytes | list[bytes]) -> Any:
    raise EngineClosedError


class RocksReader:
    """The reading half of one instance."""

    def __init__(self, path: Path, database: rocksdict.Rdict) -> None:
        self.path = path
        self.damage: DamageError | None = None
        """The first damage that anybody met here."""
        self._database = database
        self._get: Any = database.get  # one attribute look-up less on the hottest call
        self._brief = rocksdict.ReadOptions()
        self._brief.set_max_skippable_internal_keys(_REMOVED_MAX)
        self._cursors: list[Any] = []
        """Iterators over the present state for `first` and `walk`, which put them back. A write leaves the list to
        whoever has it and begins another: so one of an older state never comes back, whatever thread has it."""
        self._is_writing = False
        """Whether a write is under way. Other threads may see it already, but not through a kept iterator."""
        self._cleared = 0
        """How many spans were removed, and how many of them before the last flush began."""
        self._flushed = 0
        self._retired = False
        self._large = LargeValues((), (), whole=False)
        self._pieces = PieceFiles(path)

    @property
    def has_large_values(self) -> bool:
        """Whether a value may lie in pieces."""
        return bool(self._large)

    def _failure(self, error: Exception, doing: str, database: Any = None) -> StorageError:
        """The error to raise. `database`: the one that failed, where another may have taken its place since."""
        found = failure(error, doing)
        replaced = database is not None and database is not self._database
        if replaced and isinstance(found, EngineClosedError):
            return DamageError("data was damaged, and has been made anew since")
        if is_cancelled(error) and self._get is not closed_get:
            return no_space()  # it was retired meanwhile, and this is what a retired engine says
        if self.damage is None and isinstance(found, DamageError) and not replaced:
            if self._retired:  # it cannot open its files any more
                return EngineClosedError()
            self.damage = DamageError(found.message)  # one that is raised holds iterators, and with them the files
        return found

    def get(self, key: bytes) -> bytes | None:
        """The value under exactly `key`."""
        try:
            value: bytes | None = self._get(key)
        except EngineClosedError:
            raise
        except Exception as error:
            raise self._failure(error, "read data") from error
        large = value is not None and len(value) == STUB_BYTES and is_stub(value)
        return self.snapshot(yields=False).get(key) if large else value

    def first(self, start: bytes, end: bytes) -> Pair | None:
        """The first pair of the span."""
        found = self.first_stub(start, end)
        large = found is not None and len(found[1]) == STUB_BYTES and is_stub(found[1])
        return self.snapshot(yields=False).first(start, end) if large else found

    def first_stub(self, start: bytes, end: bytes) -> Pair | None:
        """Like `first`, but with the stub of a large value."""
        if self._cleared != self._flushed:
            return self._first_until(start, end)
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
            except Exception:  # noqa: BLE001 - it gave up, or the other one will say what is wrong
                return self._first_until(start, end)
        cursors.append(cursor)
        return found

    def _brief_cursor(self, kept: list[Any]) -> Any:
        if self._is_writing or kept is not self._cursors:
            return self.iterator(self._brief)
        try:
            return kept.pop()
        except IndexError:
            return self.iterator(self._brief)

    def _first_until(self, start: bytes, end: bytes) -> Pair | None:
        cursor = self.iterator(until(end))
        cursor.seek(start)
        return self.pair_below(cursor, end)

    def pair_below(self, cursor: Any, end: bytes, database: Any = None) -> Pair | None:
        """The pair that a cursor is at, unless it is past the span. `database`: the cursor's, if it is an old one."""
        if not cursor.valid():
            self.check(cursor, database)
            return None
        key: bytes = cursor.key()
        return (key, cursor.value()) if key < end else None

    def check(self, cursor: Any, database: Any = None) -> None:
        """Raise unless a cursor that has ended found all that there is. `database`: as above."""
        try:
            cursor.status()
        except Exception as error:
            if self._get is closed_get:  # its files may be gone
                raise EngineClosedError from error
            raise self._failure(error, "read data", database) from error

    def whole(self, cursor: Any, pairs: list[Pair], database: Any, files: PieceReader, *, yields: bool) -> list[Pair]:
        """Pairs of the state that a cursor shows, with large values in place of their stubs."""
        try:
            return resolved(cursor, pairs, files.read) if yields else unbroken(resolved, cursor, pairs, files.read)
        except MissingPieceError as missing:
            found = DamageError(f"data is damaged: {missing}")
            if database is self._database:
                self.damage = self.damage or DamageError(found.message)
            raise found from missing
        except DeclinedError:
            raise
        except Exception as error:
            raise self._failure(error, "read data", database) from error

    def iterator(self, options: rocksdict.ReadOptions | None = None, database: Any = None) -> Any:
        """A cursor of rocksdict. `database`: as above."""
        try:
            return (database or self._database).iter(options)
        except Exception as error:
            raise self._failure(error, "read data", database) from error

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """The pairs of the span in key order, or against it; the state at this call."""
        scan = self.snapshot(yields=False).scan if self._may_have_stubs(start, end) else self.scan_stubs
        return scan(start, end, reverse=reverse)

    def _may_have_stubs(self, start: bytes, end: bytes) -> bool:
        return self.has_large_values or (start < PIECES_END and end > PIECES)

    def scan_stubs(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """Like `scan`, but with the stubs of large values."""
        database = self._database
        try:
            if reverse:
                return backwards(self, start, end, database, database.items(backwards=True, from_key=end))
            return forwards(self, start, end, database, database.items(from_key=start, read_opt=until(end)))
        except Exception as error:  # closed meanwhile
            raise self._failure(error, "read data") from error

    def scan_sparse(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """Scan a span in which many keys were removed. It yields, so the writes of others may show."""
        scans = SparseScans(self.iterator, self.check)
        return scans.backwards(start, end) if reverse else scans.forwards(start, end)

    def few_keys(self, spans: Sequence[tuple[bytes, bytes]], count_max: int) -> list[bytes] | None:
        """All keys of the spans, if they are found at once."""
        if self._cleared != self._flushed or self.has_large_values:  # no iterator gives up, or a stub hides the size
            return None
        return SparseScans(self.iterator, self.check).few_keys(spans, count_max)

    def keys(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """The keys of the span, in order, without reading their values; the state at this call."""
        database = self._database
        try:
            found = database.keys(from_key=start, read_opt=until(end))
            return chain.from_iterable(in_batches(self, start, end, database, found, CHUNK_MAX))
        except Exception as error:  # closed meanwhile
            raise self._failure(error, "read data") from error

    def batches(self, start: bytes, end: bytes, size: int) -> Iterator[list[Pair]]:
        """The pairs of the span in key order, `size` at a time; the state at this call."""
        if self._may_have_stubs(start, end):
            return iter(partial(some, self.snapshot(yields=False).scan(start, end), size), [])
        database = self._database
        try:
            return in_batches(self, start, end, database, database.items(from_key=start, read_opt=until(end)), size)
        except Exception as error:  # closed meanwhile
            raise self._failure(error, "read data") from error

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The values under `keys`, in their order."""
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
        """The present state.

        Without `yields` it never yields, for callers who need that nothing happens meanwhile.
        """
        pieces = self._pieces.reader  # before the state: no file of that is removed from now on
        return RocksSnapshot(self.iterator(), self, self._database, pieces, yields=yields)

    def walk(self, end: bytes, *, thorough: bool = False) -> RocksWalk:
        """Return a walk over the present state, for keys below `end` at least. A `thorough` one never gives up."""
        kept = self._cursors
        if thorough or self._cleared != self._flushed:
            bound = None if self.has_large_values else end  # the pieces of large values lie behind every span
            return RocksWalk(self, self.iterator(until(end) if bound else None), kept, bound, False)
        return RocksWalk(self, self._brief_cursor(kept), kept, None, True)

    def note_lost_time(self, seconds: float) -> None:
        """A scan has lost time among removed keys. Only the engine that writes can do something about it."""

    def _figure(self, name: str) -> int:
        try:
            return self._database.property_int_value(name) or 0
        except Exception as error:
            raise self._failure(error, "read metrics") from error
