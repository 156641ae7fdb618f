"""Implements the RocksDB engine, with one instance and one column family per shard. `reader` has the read methods.

All instances of a node share the block cache and the memtable memory (`SharedMemory`). A crash loses unflushed writes,
which are then replayed from the shard's Raft log. RocksDB's own WAL is written only for *mirrors*, the read-only
instances through which other processes follow this one. That WAL is never synced, and is deleted before the engine is
opened.

Two kinds of value are replaced by a short *stub* when they are written: very large values, which are stored as pieces
under other keys (`large_values`), and the pieces of a sorted file that is waiting to be ingested (`piece_files`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from threading import Lock
from typing import Final

import rocksdict

from shardforge.errors import StorageError
from shardforge.scheduler import sliced
from shardforge.storage.batches import Batch, Versions, pairs_of, size_of
from shardforge.storage.checks import Check
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Compression, DataFile, EngineError, Removals, Write
from shardforge.storage.files import FULL_SYNC, OS_FILES, matching, no_space
from shardforge.storage.rocksdb import erasure, waits
from shardforge.storage.rocksdb.checks import FileChecks
from shardforge.storage.rocksdb.engine_folders import link_flushed, new_anchor, remove_anchor, remove_logs
from shardforge.storage.rocksdb.errors import failure
from shardforge.storage.rocksdb.file_tally import FileTally
from shardforge.storage.rocksdb.flush_cost import FLUSH_SECONDS_MIN, REMOVED_KEYS_MIN, flush_seconds
from shardforge.storage.rocksdb.large_values import (
    AHEAD,
    AHEAD_END,
    STUBS,
    STUBS_END,
    LargeValues,
    Stub,
    pieces_of,
    pieces_span,
    stub_in_steps,
)
from shardforge.storage.rocksdb.memory import ROOMY, SharedMemory
from shardforge.storage.rocksdb.native_batch import NativeBatch
from shardforge.storage.rocksdb.options import PROPERTIES, options_of
from shardforge.storage.rocksdb.piece_files import PIECES, PIECES_END
from shardforge.storage.rocksdb.reader import RocksReader, closed_get
from shardforge.storage.rocksdb.sizes import FileSizes
from shardforge.storage.space import file_size
from shardforge.storage.sst.writer import link_file, link_table
from shardforge.storage.tally import RecentWrites, Tally

_FLUSH_OVERHEAD: Final = 32 << 10
"""Bytes that a flush writes in addition to the pairs. One that starts a new MANIFEST needs more, and may still fail."""


def _write_options(*, logged: bool) -> rocksdict.WriteOptions:
    options = rocksdict.WriteOptions()
    options.disable_wal = not logged  # type: ignore[assignment, method-assign]  # a property, despite the stub
    return options


_LOGGED: Final = _write_options(logged=True)
_UNLOGGED: Final = _write_options(logged=False)


def _is_plain(batch: Batch) -> bool:
    """Whether a batch has no large value and no piece of a file."""
    for part in batch:
        if not isinstance(part, Versions) and part[0].startswith(PIECES):
            return False
    return size_of(batch) <= sliced.PIECE


class RocksEngine(RocksReader):
    """One shard's RocksDB instance.

    After `close`, the files are released once no snapshot or unfinished scan of this engine is referenced.
    """

    def __init__(
        self,
        path: Path,
        shared: SharedMemory,
        compression: Compression = "lz4",
        *,
        damaged: bool = False,
        roomy: bool = False,
    ) -> None:
        """Open the instance.

        With `damaged`, it opens even though some files are corrupt; see `options_of`. Pass `roomy` when reopening after
        a flush has run out of disk space. It enlarges the memtable, so that RocksDB does not start another flush soon.
        """
        self._shared = shared
        memory = shared.write_buffer_size * (ROOMY if roomy else 1)
        try:
            tables, has_current = len(matching(OS_FILES, path, "*.sst")), OS_FILES.exists(path / "CURRENT")
        except OSError as list_error:
            raise failure(list_error, f"open {path}") from list_error
        if tables and not has_current:  # otherwise RocksDB would start empty and delete them
            raise DamageError(f'data is corrupt: "{path / "CURRENT"}" is missing')
        self._reserved_files = shared.files.reserve_for_shard(tables)
        try:
            self._anchor = new_anchor(path)
            remove_logs(path)
            size, open_files = file_size(OS_FILES.measure(path).total), shared.files.data_files + self._reserved_files
            options = options_of(shared, memory, compression, size, open_files, damaged=damaged)
            # Without the column family options, an existing database would get its original options and a small cache.
            database = rocksdict.Rdict(f"{self._anchor}/..", options, {"default": options})
        except Exception as error:
            shared.files.give_back(self._reserved_files)
            raise failure(error, f"open {path}") from error
        super().__init__(path, database)
        self._uses_wal = False
        """Whether writes also go to RocksDB's own WAL, from which mirrors read them."""
        self._errors = 0
        """The number of background errors that are known to be resolved."""
        self._recent = RecentWrites()
        self._skip_seconds = 0.0
        """The time that scans have spent skipping tombstones since a flush was last considered."""
        self._flush_lock = Lock()
        self._file_tally = FileTally()
        shared.add(self)
        try:
            self._large = LargeValues(self.scan_stubs(STUBS, STUBS_END), self.scan_stubs(AHEAD, AHEAD_END))
        except DamageError:
            if not damaged:
                self.close()
                raise

    def write(self, batch: Batch) -> None:
        """Apply `batch` in order and atomically."""
        if not self._large and not self._large.ahead and _is_plain(batch):
            self._write(NativeBatch(batch))
            return
        for _ in self.write_in_steps(batch):
            pass

    def write_in_steps(self, batch: Batch) -> Iterator[None]:
        """Like `write`, but with one step per piece of a large value, and a pause before a large final write."""
        pairs = pairs_of(batch)
        if not any(key.startswith(PIECES) for key, _ in pairs):
            return self._steps(pairs)
        return self._steps_with_pieces(pairs)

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
        for index, (key, value) in enumerate(batch):
            if value is None:
                continue
            if len(value) <= sliced.PIECE:
                size += len(value)
                continue
            stub = stubs[index] = yield from stub_in_steps(value)
            for piece in pieces_of(key, value, stub):
                self._write(NativeBatch([piece]))
                yield
        if self._large.ahead:
            stubs.update(self._large.stubs_ahead(batch))
        if stubs or self._large:
            batch = self._large.batch(batch, stubs)
        native = NativeBatch(batch)
        if size > sliced.PIECE:
            yield
        self._write(native)

    def write_ahead(self, key: bytes, number: int, data: bytes) -> None:
        """Store in advance a piece of the large value that `key` will get. It is not visible yet."""
        self._write(NativeBatch(self._large.piece_ahead(key, number, data)))

    def written_ahead(self, key: bytes, pieces: int) -> bytes | None:
        """Return the stub that represents the large value of `key` in a batch, or None if pieces are missing."""
        stub = self._large.ahead.get(key)
        return stub.encoded() if stub is not None and stub.pieces == pieces else None

    def end_ahead(self, key: bytes | None) -> None:
        """Delete the pieces that have not become the value of `key`, or of any key if `key` is None."""
        for ended in [one for one in self._large.ahead if key in (one, None)]:
            native = NativeBatch([(AHEAD + ended, None)])
            unused = self._large.end_ahead(ended)
            if unused is not None:
                native.writes.delete_range(*unused)
                self._cleared += 1
            self._write(native)

    def delete_span(self, start: bytes, end: bytes) -> None:
        """Delete every key in the span with one range tombstone."""
        native = NativeBatch([])
        native.writes.delete_range(start, end)
        if self._large or self._large.ahead:
            for span in self._large.forget(start, end):
                native.writes.delete_range(*span)
        self._cleared += 1
        self._write(native)
        self._recent.note_removed_span()

    def _write(self, native: NativeBatch) -> None:
        self._is_writing = True
        try:
            self._database.write(native.writes, _LOGGED if self._uses_wal else _UNLOGGED)
        except Exception as error:
            if self._uses_wal:  # a failed WAL write stops RocksDB but is not counted, so `write_rate` must probe
                self._uses_wal, self._errors = False, -1
            raise self._failure(error, "write data") from error
        finally:
            self._cursors = []
            self._is_writing = False
        # Record this only after the write, or a flush on another thread might appear to cover it.
        if self._recent.note(native.sizes, native.count):
            self._recent.close_segment(self._unflushed_entries())
        self._shared.relieve()

    def begin_showing(self) -> str:
        """Start writing the WAL, and return the directory in which other processes can open a `RocksMirror`."""
        self._uses_wal = True
        return str(self.path.absolute())

    @property
    def is_showing(self) -> bool:
        """Whether every write since `begin_showing` has gone to the WAL."""
        return self._uses_wal

    def end_showing(self) -> None:
        """Stop writing the WAL."""
        self._uses_wal = False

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
        """Return the bytes per second that RocksDB currently accepts without stalling the writer, which holds the GIL.

        Raises: StorageError if RocksDB rejects all writes until it is reopened, and NoSpaceError after a flush that ran
        out of space. RocksDB itself would resume only once the free space reached a memtable's size limit.
        """
        if self._retired:
            raise DamageError(self.damage.message) if self.damage else no_space()
        errors = self._database.property_int_value("rocksdb.background-errors") or 0
        if errors != self._errors:  # also detects a stopped instance, which may never recover
            try:
                waits.try_writing(self._database)
            except Exception as error:
                raise self._failure(error, "write data") from error
            self._errors = errors
        return waits.write_rate(self._database)

    def memtable_bytes(self) -> int:
        """Return the bytes that a flush would write now."""
        return 0 if self._get is closed_get else self._figure("rocksdb.cur-size-active-mem-table")

    @property
    def flushing(self) -> bool:
        """Whether any memtables are waiting to be flushed."""
        return self._get is not closed_get and bool(self._figure("rocksdb.num-immutable-mem-table"))

    def can_flush(self) -> bool:
        """Whether the disk has room for the memtable."""
        try:
            return not self._retired and OS_FILES.measure(self.path).free > self.memtable_bytes() + _FLUSH_OVERHEAD
        except OSError:
            return True  # the flush will report the error

    def begin_flush(self) -> None:
        """Start a flush in the background."""
        waits.begin_flush(self._database)

    def note_lost_time(self, seconds: float) -> None:
        """Record time that a scan spent skipping tombstones, and start a flush once the total exceeds a flush's cost.

        Tombstones are slowest to skip while they are in the memtable.
        """
        self._skip_seconds += seconds
        if self._skip_seconds < FLUSH_SECONDS_MIN or self._get is closed_get or self.damage is not None:
            return
        entries = self._figure("rocksdb.num-entries-active-mem-table")
        if self._skip_seconds >= flush_seconds(entries, self._figure(PROPERTIES["sst_bytes"])):
            self._skip_seconds = 0.0
            if self._figure("rocksdb.num-deletes-active-mem-table") >= REMOVED_KEYS_MIN and self.can_flush():
                self.begin_flush()

    def flush(self) -> None:
        """Flush all earlier writes to synced files. Blocks."""
        if not self.can_flush():
            raise no_space()
        cleared, database, pieces, recent = self._cleared, self._database, self._pieces, self._recent
        with self._flush_lock:
            covered = recent.begin_flush()
        unused = pieces.unused(partial(self.scan_stubs, PIECES, PIECES_END))
        try:
            database.flush(wait=True)
            if FULL_SYNC is not None:  # RocksDB's own syncs may leave data in the drive's cache
                OS_FILES.sync_folder(self.path)
            pieces.remove(unused)
        except Exception as error:
            raise self._failure(error, "flush data", database) from error
        with self._flush_lock:
            recent.end_flush(covered)
        self._flushed = max(self._flushed, cleared)
        self._cursors = []

    def checkpoint(self, path: Path, accounts: Collection[bytes] = ()) -> None:
        """Create a checkpoint from hard links. This flushes first, unless the tables in `accounts` are already flushed.

        The flush is needed because there is no WAL. Avoiding it matters: each flush creates a file that overlaps the
        earlier files, and every fourth flush causes a compaction.
        """
        if accounts and self._recent.are_flushed(accounts) and self._link_flushed(path):
            return
        self.flush()
        state = self.snapshot()  # this pins the piece files
        try:
            rocksdict.Checkpoint(self._database).create_checkpoint(str(path))
            self._pieces.link_into(path)
            state.close()
        except Exception as error:
            raise self._failure(error, f"make a checkpoint in {path}") from error

    def _link_flushed(self, path: Path) -> bool:
        database = self._database
        try:
            return link_flushed(
                self.path,
                path,
                lambda: database is self._database and not self._retired and self._get is not closed_get,
            )
        except OSError as error:
            raise self._failure(error, f"make a checkpoint in {path}") from error

    def compact(self, start: bytes, end: bytes) -> None:
        """Compact the span's files to drop deleted data. Blocks."""
        self.flush()  # RocksDB would flush anyway, even without space
        self._compact(start, end, False)

    def _compact(self, start: bytes, end: bytes, rewrites_last_level: bool) -> None:
        database, options = self._database, rocksdict.CompactOptions()
        if rewrites_last_level:
            options.set_bottommost_level_compaction(rocksdict.BottommostLevelCompaction.force_optimized())
        errors = self._figure(PROPERTIES["background_errors"])
        try:
            database.compact_range(start, end, options)
            database.compact_range(*pieces_span(start, end))
        except Exception as error:
            raise self._failure(error, "compact data", database) from error
        self._cursors = []
        if self._figure(PROPERTIES["background_errors"]) != errors:  # rocksdict does not return the status
            try:
                self.write_rate()
            except DamageError, EngineError:
                return  # the next write reports it
            # After a failed compaction, RocksDB waits for as much free space as it reads, however little it writes.
            self.retire()
            raise no_space()

    def erase_in_steps(self, spans: Sequence[tuple[bytes, bytes]]) -> Iterator[bool]:
        """Compact the spans, and replace the MANIFEST and the info logs, which quote keys."""
        self.flush()
        database = self._database
        try:
            for is_held in erasure.erase_in_steps(database, self.path, spans, self._compact, self._flush_padding):
                self._cursors = []  # they would keep replaced files alive
                yield is_held
        except StorageError:
            raise
        except Exception as error:
            raise self._failure(error, "erase data", database) from error

    def _flush_padding(self) -> None:
        """Write a tombstone that changes no contents, and so needs none of the bookkeeping of `_write`."""
        try:
            self._database.write(
                NativeBatch([(erasure.PADDING, None)]).writes, _LOGGED if self._uses_wal else _UNLOGGED
            )
        except Exception as error:
            raise self._failure(error, "write data") from error
        self.flush()

    def dead_bytes(self, spans: Sequence[tuple[bytes, bytes]]) -> list[int]:
        """Flush, and estimate how many bytes the files still hold for each of these deleted spans. Blocks."""
        self.flush()
        return self._sizes().bytes_of(spans)

    def data_files(self) -> list[DataFile]:
        """Flush, and list the data files. Blocks."""
        self.flush()
        return self._sizes().listed()

    def dead_spans(self) -> list[tuple[bytes, bytes]]:
        """Return the spans of files that contain no live data. Blocks."""
        return self._sizes().dead_spans()

    def removals(self) -> Removals:
        """Return the uncompacted deletions, from file metadata. Blocks."""
        return self._sizes().removals()

    def weights(self, start: bytes, end: bytes) -> list[tuple[bytes, int]] | None:
        """Sample a few hundred keys of a span, each with the file bytes up to the next one. Blocks."""
        return self._sizes().weights(start, end)

    def tally(self, accounts: Sequence[bytes], start: bytes, end: bytes) -> Tally:
        """Estimate the bytes that the versions of each account take within a span of user keys. Blocks."""
        recent = self._recent.sizes(self._unflushed_entries())  # read first, so that a concurrent flush hides no writes
        try:
            files = self._database.live_files()
        except Exception as error:
            raise self._failure(error, "read metrics") from error
        stored, complete = self._file_tally.of(self.path, files, (start, end))
        return Tally([stored.get(account, 0) + recent.get(account, 0) for account in accounts], complete)

    def _unflushed_entries(self) -> int:
        active = self._figure("rocksdb.num-entries-active-mem-table")
        return active + self._figure("rocksdb.num-entries-imm-mem-tables")

    def share_before(self, key: bytes) -> float:
        """Estimate the fraction of the stored data that has smaller keys, from 0 to 1."""
        return self._sizes().share_before(key)

    def _sizes(self) -> FileSizes:
        try:
            return FileSizes(self.path, self._database.live_files(), self.iterator)
        except Exception as error:
            raise self._failure(error, "read metrics") from error

    def keep_files(self) -> None:
        """Disable compactions, because RocksDB rejects all writes once a compaction has hit corruption."""
        self._database.set_options({"disable_auto_compactions": "true"})

    def retire(self) -> None:
        """Stop modifying files, so that another engine can open the directory. Reads still work. Blocks."""
        if not self._retired:
            waits.stop_background(self._database)
            for file in self._database.live_files():  # afterwards it can read only files that are already open
                self.iterator(self._brief).seek(file["start_key"])
            self._retired = True
            remove_anchor(self._anchor)

    def exchange(self, other: RocksEngine) -> None:
        """Swap the underlying database with that of another engine."""
        self.path, other.path = other.path, self.path
        self._anchor, other._anchor = other._anchor, self._anchor
        self._reserved_files, other._reserved_files = other._reserved_files, self._reserved_files
        self._retired, other._retired = other._retired, self._retired
        self._database, other._database = other._database, self._database
        self._get, other._get = other._get, self._get
        self._large, other._large = other._large, self._large
        self._pieces, other._pieces = other._pieces, self._pieces
        self._recent, other._recent = other._recent, self._recent
        self._file_tally, other._file_tally = other._file_tally, self._file_tally
        self.damage, other.damage = other.damage, self.damage
        self._cleared, self._flushed, self._errors = other._cleared, other._flushed, other._errors
        self._cursors, other._cursors = [], []
        self._uses_wal = other._uses_wal = False
        for engine in (self, other):
            self._shared.remove(engine) if engine._get is closed_get else self._shared.add(engine)

    def checks(self) -> Iterator[Check]:
        """Return checks that together read all data in the files, bypassing the engine's caches."""
        database = self._database
        return iter(FileChecks(database, self.path, lambda error: self._failure(error, "read data", database)))

    def approximate_size(self) -> int:
        """Return the size of the SST files and memtables, in bytes."""
        return self._figure(PROPERTIES["sst_bytes"]) + self._figure(PROPERTIES["memtable_bytes"])

    def statistics(self) -> dict[str, int]:
        """Return RocksDB's properties, for metrics."""
        return {name: self._figure(key) for name, key in PROPERTIES.items()}

    def figure(self, name: str) -> int:
        """Return one of the `statistics`, or 0."""
        return self._figure(PROPERTIES[name]) if name in PROPERTIES else 0

    def close(self) -> None:
        """Stop all writes. Files and memory are released once the last reader is gone."""
        if self._get is closed_get:
            return
        self._get = closed_get
        self._cursors = []
        self._shared.remove(self)
        waits.close(self._database)
        self._shared.files.give_back(self._reserved_files)
        remove_anchor(self._anchor)
