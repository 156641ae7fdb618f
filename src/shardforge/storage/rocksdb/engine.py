"""The RocksDB engine: one instance per shard, with one column family. `reader` has the half that reads.

Block cache and memtable memory are shared by all instances of a node
(`SharedMemory`). A crash loses what no flush has covered; the shard's Raft log brings it back.
RocksDB's own log is written only for mirrors. It is never synced, and is removed before the engine is opened.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from threading import Lock
from typing import Final

import rocksdict

from shardforge.scheduler import sliced
from shardforge.storage.batches import Batch, Versions, pairs_of, size_of
from shardforge.storage.checks import Check
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Compression, DataFile, EngineError, Removals, Write
from shardforge.storage.files import FULL_SYNC, OS_FILES, matching, no_space
from shardforge.storage.rocksdb import waits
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
"""Bytes that a flush writes besides the pairs. One that begins another MANIFEST needs more, and may still fail."""


def _write_options(*, logged: bool) -> rocksdict.WriteOptions:
    options = rocksdict.WriteOptions()
    options.disable_wal = not logged  # type: ignore[assignment, method-assign]  # a property, whatever the stub says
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

    `close` releases the files once no snapshot and no unfinished scan of this engine is referenced.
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
        """`damaged`: files of it are, and it is opened all the same; see `options_of`.

        `roomy`: a flush has found no room, so RocksDB is not to begin one by itself soon.
        """
        self._shared = shared
        memory = shared.write_buffer_size * (ROOMY if roomy else 1)
        try:
            tables, has_list = len(matching(OS_FILES, path, "*.sst")), OS_FILES.exists(path / "CURRENT")
        except OSError as unlisted:
            raise failure(unlisted, f"open {path}") from unlisted
        if tables and not has_list:  # else RocksDB starts empty, and deletes them
            raise DamageError(f'data is damaged: "{path / "CURRENT"}" is missing')
        self._pooled = shared.files.take_for_shard(tables)
        try:
            self._anchor = new_anchor(path)
            remove_logs(path)
            size, open_files = file_size(OS_FILES.measure(path).total), shared.files.data_files + self._pooled
            options = options_of(shared, memory, compression, size, open_files, damaged=damaged)
            # Without the second mention an existing database gets the options of its first day, and a small cache.
            database = rocksdict.Rdict(f"{self._anchor}/..", options, {"default": options})
        except Exception as error:
            shared.files.give_back(self._pooled)
            raise failure(error, f"open {path}") from error
        super().__init__(path, database)
        self._logged = False
        """Whether writes also go into RocksDB's own log, from which mirrors read them."""
        self._errors = 0
        """How many failures in the background are known to be over."""
        self._recent = RecentWrites()
        self._lost_seconds = 0.0
        """The time that scans have lost among removed keys, since a flush was last considered."""
        self._noting_flush = Lock()
        self._file_tally = FileTally()
        shared.add(self)
        try:
            self._large = LargeValues(self.scan_stubs(STUBS, STUBS_END), self.scan_stubs(AHEAD, AHEAD_END))
        except DamageError:
            if not damaged:
                self.close()
                raise

    def write(self, batch: Batch) -> None:
        """Apply all of `batch`, in order, at once."""
        if not self._large and not self._large.ahead and _is_plain(batch):
            self._write(NativeBatch(batch))
            return
        for _ in self.write_in_steps(batch):
            pass

    def write_in_steps(self, batch: Batch) -> Iterator[None]:
        """Like `write`, with a step for each piece of a large value, and one before the last."""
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
        for place, (key, value) in enumerate(batch):
            if value is None:
                continue
            if len(value) <= sliced.PIECE:
                size += len(value)
                continue
            stub = stubs[place] = yield from stub_in_steps(value)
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
        """Write a piece of the large value that `key` is about to get. Nobody sees it yet."""
        self._write(NativeBatch(self._large.piece_ahead(key, number, data)))

    def written_ahead(self, key: bytes, pieces: int) -> bytes | None:
        """Return the stub that stands for the large value of `key` in a batch, or None if pieces are missing."""
        stub = self._large.ahead.get(key)
        return stub.encoded() if stub is not None and stub.pieces == pieces else None

    def end_ahead(self, key: bytes | None) -> None:
        """Remove the pieces that have not become the value of `key`, or of any key if that is None."""
        for ended in [one for one in self._large.ahead if key in (one, None)]:
            native = NativeBatch([(AHEAD + ended, None)])
            unused = self._large.end_ahead(ended)
            if unused is not None:
                native.writes.delete_range(*unused)
                self._cleared += 1
            self._write(native)

    def delete_span(self, start: bytes, end: bytes) -> None:
        """Remove every key of the span, by one range tombstone."""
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
            self._database.write(native.writes, _LOGGED if self._logged else _UNLOGGED)
        except Exception as error:
            if self._logged:  # a failed write to the log stops RocksDB without being counted, so `write_rate` must ask
                self._logged, self._errors = False, -1
            raise self._failure(error, "write data") from error
        finally:
            self._cursors = []
            self._is_writing = False
        # It is noted only now, or a flush on another thread might seem to cover it.
        if self._recent.note(native.sizes, native.count):
            self._recent.close_segment(self._unflushed_entries())
        self._shared.relieve()

    def begin_showing(self) -> str:
        """Log the writes from now on, and return the folder in which other processes can open a `RocksMirror`."""
        self._logged = True
        return str(self.path.absolute())

    @property
    def is_showing(self) -> bool:
        """Whether every write since `begin_showing` was logged."""
        return self._logged

    def end_showing(self) -> None:
        """Log no more writes."""
        self._logged = False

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
        return 0 if self._get is closed_get else self._figure("rocksdb.cur-size-active-mem-table")

    @property
    def flushing(self) -> bool:
        """Whether memtables wait to be written."""
        return self._get is not closed_get and bool(self._figure("rocksdb.num-immutable-mem-table"))

    def can_flush(self) -> bool:
        """Whether the disk has room for the memtable."""
        try:
            return not self._retired and OS_FILES.measure(self.path).free > self.memtable_bytes() + _FLUSH_OVERHEAD
        except OSError:
            return True  # the flush will say what is wrong

    def begin_flush(self) -> None:
        """Have what is in memory written behind the caller's back."""
        waits.begin_flush(self._database)

    def note_lost_time(self, seconds: float) -> None:
        """Begin a flush once scans have lost as much time as it costs. Removed keys are slowest in the memtable."""
        self._lost_seconds += seconds
        if self._lost_seconds < FLUSH_SECONDS_MIN or self._get is closed_get or self.damage is not None:
            return
        entries = self._figure("rocksdb.num-entries-active-mem-table")
        if self._lost_seconds >= flush_seconds(entries, self._figure(PROPERTIES["sst_bytes"])):
            self._lost_seconds = 0.0
            if self._figure("rocksdb.num-deletes-active-mem-table") >= REMOVED_KEYS_MIN and self.can_flush():
                self.begin_flush()

    def flush(self) -> None:
        """Return once every write made before the call is in synced files; blocks."""
        if not self.can_flush():
            raise no_space()
        cleared, database, pieces, recent = self._cleared, self._database, self._pieces, self._recent
        with self._noting_flush:
            covered = recent.begin_flush()
        unused = pieces.unused(partial(self.scan_stubs, PIECES, PIECES_END))
        try:
            database.flush(wait=True)
            if FULL_SYNC is not None:  # RocksDB's own syncs may end in the drive's cache
                OS_FILES.sync_folder(self.path)
            pieces.remove(unused)
        except Exception as error:
            raise self._failure(error, "flush data", database) from error
        with self._noting_flush:
            recent.end_flush(covered)
        self._flushed = max(self._flushed, cleared)
        self._cursors = []

    def checkpoint(self, path: Path, accounts: Collection[bytes] = ()) -> None:
        """A copy in hard links. There is no log, so it flushes first, unless the files have all of the `accounts`.

        A flush makes a file that overlaps those of all earlier ones, so every fourth leads to a compaction.
        """
        if accounts and self._recent.are_flushed(accounts) and self._link_flushed(path):
            return
        self.flush()
        state = self.snapshot()  # it keeps the files of pieces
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
            except DamageError, EngineError:
                return  # the next writer is told
            # From now on RocksDB would wait for as much free space as a compaction reads, however little it writes.
            self.retire()
            raise no_space()

    def dead_bytes(self, spans: Sequence[tuple[bytes, bytes]]) -> list[int]:
        """Flush, and return about how many bytes the files still hold of each of these emptied spans. It blocks."""
        self.flush()
        return self._sizes().bytes_of(spans)

    def data_files(self) -> list[DataFile]:
        """Flush, and list the files. It blocks."""
        self.flush()
        return self._sizes().listed()

    def dead_spans(self) -> list[tuple[bytes, bytes]]:
        """Return the spans of files in which nothing counts any more. It blocks."""
        return self._sizes().dead_spans()

    def removals(self) -> Removals:
        """Return what the files say was removed since they were compacted. It blocks."""
        return self._sizes().removals()

    def weights(self, start: bytes, end: bytes) -> list[tuple[bytes, int]] | None:
        """Return a few hundred keys of a span, each with the bytes in files from it to the next. It blocks."""
        return self._sizes().weights(start, end)

    def tally(self, accounts: Sequence[bytes], start: bytes, end: bytes) -> Tally:
        """Return about how many bytes the versions of some accounts take, in a span of user keys. It blocks."""
        recent = self._recent.sizes(self._unflushed_entries())  # first: a flush meanwhile hides nothing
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
        self._pooled, other._pooled = other._pooled, self._pooled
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
        self._logged = other._logged = False
        for engine in (self, other):
            self._shared.remove(engine) if engine._get is closed_get else self._shared.add(engine)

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

    def figure(self, name: str) -> int:
        """One of those properties, or 0."""
        return self._figure(PROPERTIES[name]) if name in PROPERTIES else 0

    def close(self) -> None:
        """Release files and memory, once the last reader has gone; nothing is written any more."""
        if self._get is closed_get:
            return
        self._get = closed_get
        self._cursors = []
        self._shared.remove(self)
        waits.close(self._database)
        self._shared.files.give_back(self._pooled)
        remove_anchor(self._anchor)
