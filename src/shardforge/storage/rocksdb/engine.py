"""The RocksDB engine: one instance per shard, its own log off, one column family.

Block cache and memtable memory are shared by all instances of a node
(`SharedMemory`). A crash loses what no flush has covered; the shard's Raft log brings it back.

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

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, Final

import rocksdict

from shardforge.errors import StorageError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import DeclinedError, unbroken
from shardforge.storage.checks import Check
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Compression, EngineClosedError, EngineError, Pair, Write
from shardforge.storage.files import FULL_SYNC, OsFiles, no_space
from shardforge.storage.rocksdb import waits
from shardforge.storage.rocksdb.checks import FileChecks
from shardforge.storage.rocksdb.engine_folders import new_anchor, remove_anchor
from shardforge.storage.rocksdb.errors import failure, is_cancelled
from shardforge.storage.rocksdb.large_values import (
    AHEAD,
    AHEAD_END,
    STUB_BYTES,
    STUBS,
    STUBS_END,
    LargeValues,
    MissingPieceError,
    Stub,
    is_stub,
    pieces_of,
    pieces_span,
    resolved,
    stub_in_steps,
)
from shardforge.storage.rocksdb.memory import ROOMY, SharedMemory
from shardforge.storage.rocksdb.options import PROPERTIES, options_of, until
from shardforge.storage.rocksdb.piece_files import PIECES, PIECES_END, PieceFiles, PieceReader
from shardforge.storage.rocksdb.sizes import FileSizes
from shardforge.storage.rocksdb.snapshot import CHUNK_MAX, RocksSnapshot, backwards, forwards, in_batches, some
from shardforge.storage.rocksdb.sparse import SparseScans
from shardforge.storage.rocksdb.walk import RocksWalk
from shardforge.storage.space import file_size, measure
from shardforge.storage.sst.writer import link_file, link_table

_REMOVED_MAX: Final = 16
"""A kept iterator walks over this many removed keys: more cost as much as another iterator."""

_FLUSH_OVERHEAD: Final = 32 << 10
"""Bytes that a flush writes besides the pairs."""


def _closed_get(_: bytes | list[bytes]) -> Any:
    raise EngineClosedError


class RocksEngine:
    """One shard's RocksDB instance.

    `close` releases the files once no snapshot and no unfinished scan of this engine is referenced.
    """

    __slots__ = (
        "_anchor",
        "_brief",
        "_cleared",
        "_cursors",
        "_database",
        "_errors",
        "_flushed",
        "_get",
        "_large",
        "_pieces",
        "_retired",
        "_shared",
        "_unlogged",
        "damage",
        "path",
    )

    def __init__(
        self,
        path: Path,
        shared: SharedMemory,
        compression: Compression = "lz4",
        *,
        damaged: bool = False,
        roomy: bool = False,
    ) -> None:
        """`damaged`: files of it are, and it is opened all the same; see `options_of`.

        `roomy`: a flush has found no room, so RocksDB is not to begin one by itself soon.
        """
        self.path = path
        self.damage: DamageError | None = None
        """The first damage that anybody met here."""
        self._shared = shared
        memory = shared.write_buffer_size * (ROOMY if roomy else 1)
        if not (path / "CURRENT").exists() and any(path.glob("*.sst")):  # else RocksDB starts empty, and deletes them
            raise DamageError(f'data is damaged: "{path / "CURRENT"}" is missing')
        try:
            self._anchor = new_anchor(path)
            files = file_size(measure(path).total)
            options = options_of(shared, memory, compression, files, damaged=damaged)
            # Without the second mention an existing database gets the options of its first day, and a small cache.
            self._database = rocksdict.Rdict(f"{self._anchor}/..", options, {"default": options})
        except Exception as error:
            raise failure(error, f"open {path}") from error
        self._get: Any = self._database.get  # one attribute look-up less on the hottest call
        self._unlogged = rocksdict.WriteOptions()
        # A property, whatever rocksdict's stub says.
        self._unlogged.disable_wal = True  # type: ignore[assignment, method-assign]
        self._brief = rocksdict.ReadOptions()
        self._brief.set_max_skippable_internal_keys(_REMOVED_MAX)
        self._cursors: list[Any] = []
        """Iterators over the present state for `first` and `walk`, which put them back. A write leaves the list to
        whoever has it and begins another: so one of an older state never comes back, whatever thread has it."""
        self._cleared = 0
        """How many spans were removed, and how many of them before the last flush began."""
        self._flushed = 0
        self._retired = False
        self._errors = 0
        """How many failures in the background are known to be over."""
        self._large = LargeValues((), (), whole=False)
        self._pieces = PieceFiles(path)
        shared.add(self)
        try:
            self._large = LargeValues(self.scan_stubs(STUBS, STUBS_END), self.scan_stubs(AHEAD, AHEAD_END))
        except DamageError:
            if not damaged:
                self.close()
                raise

    def _failure(self, error: Exception, doing: str, database: Any = None) -> StorageError:
        """The error to raise. `database`: the one that failed, where another may have taken its place since."""
        found = failure(error, doing)
        replaced = database is not None and database is not self._database
        if replaced and isinstance(found, EngineClosedError):
            return DamageError("data was damaged, and has been made anew since")
        if is_cancelled(error) and self._get is not _closed_get:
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
            if self._get is _closed_get:  # its files may be gone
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
        return bool(self._large) or (start < PIECES_END and end > PIECES)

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

    def write(self, batch: Sequence[Write]) -> None:
        """Apply all of `batch`, in order, at once."""
        for _ in self.write_in_steps(batch):
            pass

    @property
    def has_large_values(self) -> bool:
        """Whether a value lies in pieces."""
        return bool(self._large)

    def write_in_steps(self, batch: Sequence[Write]) -> Iterator[None]:
        """Like `write`, with a step for each piece of a large value, and one before the last."""
        if not any(key.startswith(PIECES) for key, _ in batch):
            return self._steps(batch)
        return self._steps_with_pieces(batch)

    def _steps_with_pieces(self, batch: Sequence[Write]) -> Iterator[None]:
        pieces = self._pieces
        try:
            kept = [(key, pieces.kept(key, data) if data and key.startswith(PIECES) else data) for key, data in batch]
            yield from self._steps(kept)
        except OSError as error:
            raise self._failure(error, "write data") from error
        finally:
            pieces.written()

    def _steps(self, batch: Sequence[Write]) -> Iterator[None]:
        stubs: dict[int, Stub] = {}
        size = 0
        for place, (key, value) in enumerate(batch):
            if value is None:
                continue
            if len(value) <= sliced.PIECE:
                size += len(value)
                continue
            stub = stubs[place] = yield from stub_in_steps(value)
            for piece in pieces_of(key, value, stub):
                self._write(self._prepared([piece]))
                yield
        if self._large.ahead:
            stubs.update(self._large.stubs_ahead(batch))
        if stubs or self._large:
            batch = self._large.batch(batch, stubs)
        writes = self._prepared(batch)
        if size > sliced.PIECE:
            yield
        self._write(writes)

    def write_ahead(self, key: bytes, number: int, data: bytes) -> None:
        """Write a piece of the large value that `key` is about to get. Nobody sees it yet."""
        self._write(self._prepared(self._large.piece_ahead(key, number, data)))

    def written_ahead(self, key: bytes, pieces: int) -> bytes | None:
        """Return the stub that stands for the large value of `key` in a batch, or None if pieces are missing."""
        stub = self._large.ahead.get(key)
        return stub.encoded() if stub is not None and stub.pieces == pieces else None

    def end_ahead(self, key: bytes | None) -> None:
        """Remove the pieces that have not become the value of `key`, or of any key if that is None."""
        for ended in [one for one in self._large.ahead if key in (one, None)]:
            writes = self._prepared([(AHEAD + ended, None)])
            unused = self._large.end_ahead(ended)
            if unused is not None:
                writes.delete_range(*unused)
                self._cleared += 1
            self._write(writes)

    def _prepared(self, batch: Sequence[Write]) -> rocksdict.WriteBatch:
        """RocksDB's copy of a batch."""
        writes = rocksdict.WriteBatch(raw_mode=True)
        put, delete = writes.put, writes.delete
        for key, value in batch:
            if value is None:
                delete(key)
            else:
                put(key, value)
        return writes

    def delete_span(self, start: bytes, end: bytes) -> None:
        """Remove every key of the span, by one range tombstone."""
        writes = rocksdict.WriteBatch(raw_mode=True)
        writes.delete_range(start, end)
        if self._large or self._large.ahead:
            for span in self._large.forget(start, end):
                writes.delete_range(*span)
        self._cleared += 1
        self._write(writes)

    def _write(self, writes: rocksdict.WriteBatch) -> None:
        try:
            self._database.write(writes, self._unlogged)
        except Exception as error:
            raise self._failure(error, "write data") from error
        self._cursors = []
        self._shared.relieve()

    def ingest(self, pieces: Iterable[bytes]) -> None:
        """Link a sorted file into the database."""
        if self._retired:
            raise no_space()
        try:
            link_table(self._database, self.path, pieces)
        except Exception as error:
            raise self._failure(error, "link a file") from error
        self._cursors = []

    def link(self, keys: Sequence[bytes]) -> None:
        """Ingest the file whose pieces are the values under these keys."""
        try:
            file = self._pieces.whole_file([self._get(key) for key in keys])
            linked = file is not None and not self._retired and link_file(self._database, self.path, file)
        except Exception as error:
            raise self._failure(error, "link a file") from error
        self._cursors = []
        if not linked:
            self.ingest([piece for piece in self.get_many(keys) if piece is not None])

    def write_rate(self) -> float:
        """Bytes a second that RocksDB takes now without making the writer, and with it the interpreter, wait.

        Raises: StorageError when it takes nothing any more until it is opened again; NoSpaceError after a flush that
        found no room. RocksDB would go on only when a whole memtable's limit is free.
        """
        if self._retired:
            raise DamageError(self.damage.message) if self.damage else no_space()
        errors = self._database.property_int_value("rocksdb.background-errors") or 0
        if errors != self._errors:  # also of one that is stopped, which it may stay for ever
            try:
                waits.try_writing(self._database)
            except Exception as error:
                raise self._failure(error, "write data") from error
            self._errors = errors
        return waits.write_rate(self._database)

    def memtable_bytes(self) -> int:
        """The bytes that a flush begun now would write."""
        return 0 if self._get is _closed_get else self._figure("rocksdb.cur-size-active-mem-table")

    @property
    def flushing(self) -> bool:
        """Whether memtables wait to be written."""
        return self._get is not _closed_get and bool(self._figure("rocksdb.num-immutable-mem-table"))

    def can_flush(self) -> bool:
        """Whether the disk has room for the memtable."""
        try:
            return not self._retired and measure(self.path).free > self.memtable_bytes() + _FLUSH_OVERHEAD
        except OSError:
            return True  # the flush will say what is wrong

    def begin_flush(self) -> None:
        """Have what is in memory written behind the caller's back."""
        waits.begin_flush(self._database)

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
            bound = None if self._large else end  # the pieces of large values lie behind every span
            return RocksWalk(self, self.iterator(until(end) if bound else None), kept, bound, False)
        return RocksWalk(self, self._brief_cursor(kept), kept, None, True)

    def flush(self) -> None:
        """Return once every write made before the call is in synced files; blocks."""
        if not self.can_flush():
            raise no_space()
        cleared, database, pieces = self._cleared, self._database, self._pieces
        unused = pieces.unused(partial(self.scan_stubs, PIECES, PIECES_END))
        try:
            database.flush(wait=True)
            if FULL_SYNC is not None:  # RocksDB's own syncs may end in the drive's cache
                OsFiles().sync_folder(self.path)
            pieces.remove(unused)
        except Exception as error:
            raise self._failure(error, "flush data", database) from error
        self._flushed = max(self._flushed, cleared)
        self._cursors = []

    def checkpoint(self, path: Path) -> None:
        """A copy of the present state in hard links; flushes first, since there is no log."""
        self.flush()
        state = self.snapshot()  # it keeps the files of pieces
        try:
            rocksdict.Checkpoint(self._database).create_checkpoint(str(path))
            self._pieces.link_into(path)
            state.close()
        except Exception as error:
            raise self._failure(error, f"make a checkpoint in {path}") from error

    def compact(self, start: bytes, end: bytes) -> None:
        """Rewrite the span's files without what was removed; blocks."""
        self.flush()  # RocksDB would, also without room
        database = self._database
        errors = self._figure(PROPERTIES["background_errors"])
        try:
            database.compact_range(start, end)
            database.compact_range(*pieces_span(start, end))
        except Exception as error:
            raise self._failure(error, "compact data", database) from error
        self._cursors = []
        if self._figure(PROPERTIES["background_errors"]) != errors:  # rocksdict does not pass the status on
            try:
                self.write_rate()
            except (DamageError, EngineError):
                return  # the next writer is told
            # From now on RocksDB would wait for as much free space as a compaction reads, however little it writes.
            self.retire()
            raise no_space()

    def dead_spans(self) -> list[tuple[bytes, bytes]]:
        """Return the spans of files in which nothing counts any more. It blocks."""
        return self._sizes().dead_spans()

    def weights(self, start: bytes, end: bytes) -> list[tuple[bytes, int]] | None:
        """Return a few hundred keys of a span, each with the bytes in files from it to the next. It blocks."""
        return self._sizes().weights(start, end)

    def share_before(self, key: bytes) -> float:
        """Estimate the part of what is stored that has smaller keys, from 0 to 1."""
        return self._sizes().share_before(key)

    def _sizes(self) -> FileSizes:
        try:
            return FileSizes(self.path, self._database.live_files(), self.iterator)
        except Exception as error:
            raise self._failure(error, "read metrics") from error

    def keep_files(self) -> None:
        """Compact no more: RocksDB takes no writes after it met damage in a compaction."""
        self._database.set_options({"disable_auto_compactions": "true"})

    def retire(self) -> None:
        """Change no file any more, so that another engine can open the folder. Reads go on. Blocks."""
        if not self._retired:
            waits.stop_background(self._database)
            for file in self._database.live_files():  # it can read only the files that it has open
                self.iterator(self._brief).seek(file["start_key"])
            self._retired = True
            remove_anchor(self._anchor)

    def exchange(self, other: RocksEngine) -> None:
        """Go on with the database of another engine, which has this one's then."""
        self.path, other.path = other.path, self.path
        self._anchor, other._anchor = other._anchor, self._anchor
        self._retired, other._retired = other._retired, self._retired
        self._database, other._database = other._database, self._database
        self._get, other._get = other._get, self._get
        self._large, other._large = other._large, self._large
        self._pieces, other._pieces = other._pieces, self._pieces
        self.damage, other.damage = other.damage, self.damage
        self._cleared, self._flushed, self._errors = other._cleared, other._flushed, other._errors
        self._cursors, other._cursors = [], []
        for engine in (self, other):
            self._shared.remove(engine) if engine._get is _closed_get else self._shared.add(engine)

    def checks(self) -> Iterator[Check]:
        """Return checks that together read everything that is in files, past the engine's caches."""
        database = self._database
        return iter(FileChecks(database, self.path, lambda error: self._failure(error, "read data", database)))

    def approximate_size(self) -> int:
        """Bytes of SST files and memtables."""
        return self._figure(PROPERTIES["sst_bytes"]) + self._figure(PROPERTIES["memtable_bytes"])

    def statistics(self) -> dict[str, int]:
        """RocksDB's properties, for metrics."""
        return {name: self._figure(key) for name, key in PROPERTIES.items()}

    def _figure(self, name: str) -> int:
        try:
            return self._database.property_int_value(name) or 0
        except Exception as error:
            raise self._failure(error, "read metrics") from error

    def close(self) -> None:
        """Release files and memory, once the last reader has gone; nothing is written any more."""
        if self._get is _closed_get:
            return
        self._get = _closed_get
        self._cursors = []
        self._shared.remove(self)
        waits.close(self._database)
        remove_anchor(self._anchor)
