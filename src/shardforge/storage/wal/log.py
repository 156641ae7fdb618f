"""Implements one shard's Raft log on disk, which is the only write-ahead log.

`append`, `set_hard_state`, `truncate_suffix` and `reset` change the log in memory, without I/O. `sync` makes all
earlier changes durable with one write and one fdatasync, and should run on a thread. `try_write` performs a small write
inline, and leaves the fdatasync to its caller, which reports the result with `synced`. Only one write runs at a time.
Changes made meanwhile go into the next one.

    wal/0000000000000001.log ...     segments; see `wal.format`
    wal/mark                         the durable end, rewritten in place after each fdatasync, not synced

Opening replays the files (`wal.recovery`), truncates a torn tail, and rewrites everything after the mark into a synced
segment, because after a failed fsync the page cache may hold data that never reached the disk. A failed write or sync
is never retried: the log is unusable until it is reopened. A full disk is not such a failure, because space is
allocated before anything is written, and the pending changes wait for the next call.

Invariant: whatever `sync` has reported as durable is returned by every later `open`, or `open` raises XX001.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from shardforge.errors import StorageError
from shardforge.storage.checks import Check
from shardforge.storage.damage import DamageError, unreadable
from shardforge.storage.files import OS_FILES, Files, NoSpaceError, failure, is_full, matching, repeatable
from shardforge.storage.wal.format import (
    BASE,
    CUT,
    ENTRY,
    FRAME_SIZE,
    HARD,
    HEADER_SIZE,
    START,
    HardState,
    Header,
    Mark,
    pack_entry,
    pack_hard,
    pack_header,
    pack_index,
    pack_mark,
    pack_position,
    pack_record,
    pack_record_head,
    records,
    unpack_entry,
    unpack_header,
    unpack_record,
)
from shardforge.storage.wal.index import LogIndex, RecordLocation, read_range_at
from shardforge.storage.wal.recovery import MARK_NAME, Recovered, recover, segment_name

SEGMENT_SIZE: Final = 64 << 20
_RESERVE_SIZE: Final = 1 << 20
"""Space preallocated past the end. An fdatasync within it took 88 us, and one that grew the file took 135 us."""
_INLINE_WRITE_MAX: Final = 64 << 10
"""Writing this many bytes to preallocated space takes about as long as handing the write to a thread."""
_UNWRITTEN: Final = RecordLocation(0, 0, 0)

Entry = tuple[int, int, bytes]
"""(index, term, data)"""


class _Change:
    """A record that has not been written yet. `entry` is the entry's index, or 0 for other kinds of record."""

    def __init__(self, kind: bytes, payload: bytes, entry: int = 0, body: bytes = b"") -> None:
        self.kind = kind
        self.payload = payload
        self.entry = entry
        self.body = body
        """The rest of the payload, if it is too large to copy on the event loop."""
        self.size = FRAME_SIZE + len(payload) + len(body)


class _Position(NamedTuple):
    """The state of the preceding log that a new segment must record."""

    last: tuple[int, int]
    base: tuple[int, int]
    hard: HardState


class RaftLog:
    """One shard's Raft log, created by `open`."""

    def __init__(self, folder: Path, files: Files, segment_size: int) -> None:
        self._folder = folder
        self._files = files
        self._segment_size = segment_size
        self._index = LogIndex()
        self._pending: list[_Change] = []
        self._unsynced: list[_Change] = []
        """The changes that `try_write` has written and that are not synced yet."""
        self._unwritten: dict[int, _Change] = {}
        self._segments: dict[int, int] = {}
        """Maps each segment's sequence number to the end of its contents. The last segment is open for writing."""
        self._descriptor = -1
        self._reserved_end = 0
        self._mark_descriptor = -1
        self._sequence = 0
        self._durable_index = 0
        self._failed: StorageError | None = None
        self.damage: DamageError | None = None
        """The first corruption that a reader has detected. It does not affect writes."""
        self._state = threading.Lock()
        """Guards the index and the pending changes. Held only briefly."""
        self._write_lock = threading.Lock()
        """Held for the duration of a write and its sync."""
        self.torn_bytes = 0
        """The size of the torn tail that `open` truncated."""
        self.repaired = ""
        """A description of any corruption that `open` repaired without data loss."""
        self.sync_count = 0

    @property
    def folder(self) -> Path:
        """The directory that holds the segments."""
        return self._folder

    # ---- opening ---------------------------------------------------------------------------------

    @classmethod
    def open(cls, folder: Path, files: Files | None = None, *, segment_size: int = SEGMENT_SIZE) -> RaftLog:
        """Open the log in the existing directory `folder`, or create a new log if that is empty. Blocks.

        Raises: StorageError XX001 for a corrupt log, naming the file, the offset and what is lost.
        """
        log = cls(folder, files or OS_FILES, segment_size)
        try:
            log._recover()
        except OSError as error:
            log.close()
            raise repeatable(failure(error, f"open the log {folder}")) from error
        except StorageError as refusal:
            log.close()
            raise repeatable(refusal) from refusal.__cause__
        return log

    def _recover(self) -> None:
        for draft in matching(self._files, self._folder, "*.draft"):
            self._files.remove(draft)
        try:
            found = recover(self._files, self._folder)
        except OSError as error:
            raise unreadable(error, f"read the log {self._folder}") or error from error
        self._index = found.index
        self.torn_bytes, self.repaired = found.torn_bytes, found.repaired
        self._segments = {segment.header.sequence: segment.end for segment in found.segments}
        self._sequence = max([*self._segments, *(int(path.stem) for path in found.leftovers)], default=0)
        self._open_mark()
        last = found.segments[-1] if found.segments else None
        settled = last is not None and found.mark == Mark(last.header.sequence, last.end) and last.header.tells_writes
        if last is None or not settled or found.torn_bytes or found.leftovers:
            self._rewrite_tail(found)
        else:
            self._descriptor = self._files.open(last.path)
        self._durable_index = self._index.last_index

    def _open_mark(self) -> None:
        path = self._folder / MARK_NAME
        try:
            self._mark_descriptor = self._files.open(path)
        except FileNotFoundError:
            self._mark_descriptor = self._files.open(path, create=True)
            self._files.sync_folder(self._folder)

    def _rewrite_tail(self, found: Recovered) -> None:
        """Rewrite everything after the mark into a new synced segment, which replaces the old tail."""
        index = self._index
        mark = found.mark
        first = index.last_index + 1
        while first - 1 > index.base_index and index.place(first - 1)[:2] >= mark:
            first -= 1
        tail = [_Change(ENTRY, pack_entry(*entry), entry[0]) for entry in self.read(first, index.last_index + 1)]
        # The new segment's START record must name an entry of the retained part, even if a reset came later.
        known = found.at_mark if mark.sequence else index
        last = min(first - 1, known.last_index)
        start = last, known.term(last) or 0
        position = _Position(start, (index.base_index, index.base_term), index.hard)
        self._create_segment(mark, position, tail)
        replaced = [s for s in self._segments if mark.sequence < s < self._sequence]
        for sequence in replaced:
            del self._segments[sequence]
        for path in (*map(self._path, replaced), *found.leftovers):
            self._files.remove(path)
        if mark.sequence:
            self._segments[mark.sequence] = mark.offset
        self._files.sync_folder(self._folder)

    def _create_segment(self, previous: Mark, position: _Position, entries: Sequence[_Change] = ()) -> None:
        """Write a complete segment, sync it, and only then rename it to its final name.

        After an OSError, nothing has changed. A StorageError makes the log unusable, because the segment already has
        its final name, so recovery would read the previous segment only up to `previous`.
        """
        files, sequence = self._files, self._sequence + 1
        changes = [
            _Change(START, pack_position(*position.last)),
            _Change(HARD, pack_hard(*position.hard)),
            _Change(BASE, pack_position(*position.base)),
            *entries,
        ]
        header = pack_header(Header(sequence, *previous))
        data = header + _render(sequence, len(header), changes)
        path = self._path(sequence)
        draft = path.with_suffix(".draft")
        descriptor = files.open(draft, create=True)
        try:
            files.write(descriptor, data, 0)
            files.sync(descriptor)
            files.rename(draft, path)
        except OSError:
            files.close(descriptor)
            with contextlib.suppress(OSError):  # otherwise the next `open` removes it
                files.remove(draft)
            raise
        old_descriptor, self._descriptor, self._reserved_end = self._descriptor, descriptor, 0
        try:
            files.sync_folder(self._folder)
            if old_descriptor >= 0:
                files.truncate(old_descriptor, previous.offset)
            files.write(self._mark_descriptor, pack_mark(Mark(sequence, len(data))), 0)
        except OSError as error:
            raise self._mark_failed(error) from error
        finally:
            if old_descriptor >= 0:
                files.close(old_descriptor)
        with self._state:
            self._sequence = sequence
            self._segments[sequence] = len(data)
            offset = len(header)
            for change in changes:
                if change.entry:
                    self._index.placed(change.entry, sequence, offset, change.size)
                offset += change.size

    def close(self) -> None:
        """Close the files, after waiting for any sync in progress. This does not sync."""
        with self._write_lock:
            for descriptor in (self._descriptor, self._mark_descriptor):
                if descriptor >= 0:
                    self._files.close(descriptor)
            self._descriptor = self._mark_descriptor = -1
            self._failed = self._failed or StorageError(f"the log {self._folder} is closed")

    def _path(self, sequence: int) -> Path:
        return self._folder / segment_name(sequence)

    # ---- reading ---------------------------------------------------------------------------------

    @property
    def hard_state(self) -> HardState:
        """The most recently set term, vote and commit index."""
        return self._index.hard

    @property
    def base_index(self) -> int:
        """The index before the first entry, which is 0 if the log was never truncated."""
        return self._index.base_index

    @property
    def last_index(self) -> int:
        """The index of the newest entry, whether durable or not, or the base index if the log is empty."""
        return self._index.last_index

    @property
    def durable_index(self) -> int:
        """The index of the newest entry that has been synced."""
        return self._durable_index

    @property
    def size(self) -> int:
        """The total size of all segments in bytes."""
        with self._state:
            return sum(self._segments.values())

    @property
    def segment_count(self) -> int:
        """The number of segments on disk."""
        return len(self._segments)

    def term(self, index: int) -> int | None:
        """Return the term of an entry or of the base, or None if the index is outside the log."""
        with self._state:
            return self._index.term(index)

    def read(self, low: int, high: int, *, bytes_max: int = 1 << 62) -> list[Entry]:
        """Return the entries with low <= index < high, up to `bytes_max` bytes but at least one.

        Raises: StorageError XX001 if an entry can no longer be read.
        """
        with self._state:
            index = self._index
            assert index.base_index < low, "not in the log any more"
            assert high <= index.last_index + 1, "not in the log yet"
            found = [(at, index.place(at), self._unwritten.get(at)) for at in range(low, high)]
        entries: list[Entry] = []
        size = 0
        chunk, chunk_location = b"", _UNWRITTEN
        for position, (at, location, change) in enumerate(found):
            if change is not None:
                entry = unpack_entry(change.payload + change.body if change.body else change.payload)
            else:
                if not chunk_location.covers(location):
                    chunk_location = read_range_at(found, position)
                    chunk = self._read_file(chunk_location)
                entry = self._entry_in(chunk, chunk_location.offset, at, location)
            size += len(entry[2])
            if entries and size > bytes_max:
                break
            entries.append(entry)
        return entries

    def checks(self) -> Iterator[Check]:
        """Return one check per segment, up to the current durable end."""
        with self._state:
            segments = dict(self._segments)
        for sequence, end in segments.items():
            yield partial(self._check, sequence, end)

    def _check(self, sequence: int, end: int, _: int) -> tuple[int, bool]:
        path = self._path(sequence)
        try:
            data = self._files.read(path, 0, end)
        except OSError as error:
            found = unreadable(error, f"read the log {path}")
            if sequence not in self._segments or found is None:  # it may have been removed meanwhile
                return 0, False
            self.damage = self.damage or found
            raise found from error
        valid_end = HEADER_SIZE
        for record in records(data, sequence):
            valid_end = record.end
        valid_end = valid_end if unpack_header(data) else 0
        if valid_end < end and sequence in self._segments:
            self.damage = DamageError(f"the log is corrupt: {path} at offset {valid_end}: a record cannot be read")
            raise self.damage
        return len(data), False

    def _read_file(self, place: RecordLocation) -> bytes:
        path = self._path(place.sequence)
        try:
            return self._files.read(path, place.offset, place.size)
        except OSError as error:
            found = unreadable(error, f"read the log {path}")
            self.damage = self.damage or found
            raise found or failure(error, f"read the log {path}") from error

    def _entry_in(self, chunk: bytes, chunk_offset: int, index: int, place: RecordLocation) -> Entry:
        record = unpack_record(chunk, place.sequence, place.offset, place.offset - chunk_offset)
        if record is not None and record.kind == ENTRY:
            entry = unpack_entry(record.payload)
            if entry[0] == index:
                return entry
        path = self._path(place.sequence)
        self.damage = DamageError(f"the log is corrupt: {path} at offset {place.offset}: entry {index} cannot be read")
        raise self.damage

    # ---- changes, in memory until the next sync --------------------------------------------------

    def append(self, entries: Iterable[Entry]) -> None:
        """Append entries. An entry with an existing index replaces everything from that index on."""
        with self._state:
            self._check_usable()
            for at, term, data in entries:
                self._append(at, term, _Change(ENTRY, pack_entry(at, term, data), at))

    def append_large(self, index: int, term: int, head: bytes, data: bytes) -> None:
        """Append an entry whose data is `head` + `data`. They are concatenated only on the thread that writes them."""
        with self._state:
            self._check_usable()
            self._append(index, term, _Change(ENTRY, pack_entry(index, term, head), index, data))

    def _append(self, at: int, term: int, change: _Change) -> None:
        index = self._index
        if at <= index.last_index:
            self._forget_from(at)
        index.append(at, term, _UNWRITTEN)
        self._unwritten[at] = change
        self._pending.append(change)

    def set_hard_state(self, term: int, vote: int, commit: int) -> None:
        """Set the state that a Raft voter must persist."""
        with self._state:
            self._check_usable()
            self._index.hard = HardState(term, vote, commit)
            self._pending.append(_Change(HARD, pack_hard(term, vote, commit), 0))

    def truncate_suffix(self, index: int) -> None:
        """Discard the entries from `index` on."""
        with self._state:
            self._check_usable()
            self._forget_from(index)
            self._index.cut(index)
            self._pending.append(_Change(CUT, pack_index(index), 0))

    def reset(self, index: int, term: int) -> None:
        """Drop all entries that are covered by, or conflict with, an installed snapshot that ends at this entry."""
        with self._state:
            self._check_usable()
            self._rebase(index, term)
            self._durable_index = max(min(self._durable_index, self._index.last_index), index)

    def _rebase(self, index: int, term: int) -> None:
        self._index.rebase(index, term)
        last = self._index.last_index
        for at in [at for at in self._unwritten if not index < at <= last]:
            del self._unwritten[at]
        self._pending.append(_Change(BASE, pack_position(index, term), 0))

    def _forget_from(self, index: int) -> None:
        self._durable_index = min(self._durable_index, index - 1)
        for at in range(index, self._index.last_index + 1):
            self._unwritten.pop(at, None)

    def _check_usable(self) -> None:
        if self._failed is not None:
            raise StorageError(
                f"the log {self._folder} is unusable after an error: {self._failed.message}",
                self._failed.sqlstate,
                hint="Restart the node.",
            )

    # ---- durability ------------------------------------------------------------------------------

    def sync(self) -> int:
        """Make all earlier changes durable, and return the index of the newest durable entry. Blocks.

        Raises: NoSpaceError, after which it can be retried. Any other StorageError makes the log unusable.
        """
        with self._write_lock:
            with self._state:
                self._check_usable()
                pending, self._pending = self._pending, []
                position = self._position()
            if pending:
                try:
                    self._write(pending, position)
                except NoSpaceError:
                    with self._state:
                        self._pending = pending + self._pending
                    raise
                except OSError as error:
                    raise self._mark_failed(error) from error
            return self._durable_index

    def try_write(self) -> int | None:
        """Write small pending changes into preallocated space. Return the descriptor to sync, or None to use `sync`.

        No other write runs concurrently, so this needs no lock. Raises the same errors as `sync`.
        """
        self._check_usable()
        assert not self._unsynced, "a write begins when the one before it is synced"
        pending, offset = self._pending, self._segments[self._sequence]
        size = sum(change.size for change in pending)
        if not pending or size > _INLINE_WRITE_MAX or offset + size >= min(self._reserved_end, self._segment_size):
            return None
        try:
            self._files.write(self._descriptor, _render(self._sequence, offset, pending), offset)
        except OSError as error:
            if is_full(error):
                return None  # `sync` will find out whether there is space
            raise self._mark_failed(error) from error
        self._unsynced, self._pending = pending, []
        return self._descriptor

    def synced(self, error: OSError | None) -> None:
        """Report the result of the sync that followed `try_write`. A StorageError makes the log unusable."""
        written, self._unsynced = self._unsynced, []
        if error is not None:
            raise self._mark_failed(error) from error
        try:
            self._written(written)
        except OSError as failed:
            raise self._mark_failed(failed) from failed

    def _mark_failed(self, error: OSError) -> StorageError:
        """Stop all writing, and return the error to raise."""
        self._failed = failure(error, f"write the log {self._folder}")
        return self._failed

    def _position(self) -> _Position:
        index = self._index
        last = index.last_index, index.term(index.last_index) or 0
        return _Position(last, (index.base_index, index.base_term), index.hard)

    def _write(self, pending: list[_Change], position: _Position) -> None:
        """Write and sync. A full segment is rolled over only afterwards, so that it has no unsynced tail."""
        files, sequence = self._files, self._sequence
        offset = self._segments[sequence]
        data = _render(sequence, offset, pending)
        end = offset + len(data)
        if end > self._reserved_end:
            self.take_room(len(data))
        try:
            files.write(self._descriptor, data, offset)
        except OSError as error:
            raise self._no_space() if is_full(error) else error from error
        files.sync(self._descriptor)
        self._written(pending)
        if end >= self._segment_size or (position.last[0] == position.base[0] and end > _RESERVE_SIZE):
            try:
                self._create_segment(Mark(sequence, end), position)
            except OSError as error:
                if not is_full(error):  # on a full disk, keep using this segment
                    raise

    @property
    def room(self) -> int:
        """The bytes preallocated past the log's end, which no other program can take."""
        return max(0, self._reserved_end - self._segments[self._sequence])

    def take_room(self, size: int) -> None:
        """Preallocate `size` bytes past the end, and more if possible. Blocks. Raises NoSpaceError."""
        offset = self._segments[self._sequence]
        for wanted in (size + _RESERVE_SIZE, size):
            try:
                self._files.reserve(self._descriptor, offset, wanted)
            except OSError as error:
                if is_full(error):
                    continue  # any other error means that preallocation is unsupported, so proceed without it
            self._reserved_end = max(self._reserved_end, offset + wanted)
            return
        raise self._no_space()

    def _no_space(self) -> NoSpaceError:
        """Return the error for a full disk. The next attempt overwrites any bytes past the durable end."""
        return NoSpaceError(f"could not write the log {self._folder}: No space left on device")

    def _written(self, changes: list[_Change]) -> None:
        """Record that these changes are now durable at the end of the segment."""
        sequence, offset = self._sequence, self._segments[self._sequence]
        size = sum(change.size for change in changes)
        self._files.write(self._mark_descriptor, pack_mark((sequence, offset + size)), 0)
        self.sync_count += 1
        with self._state:
            self._segments[sequence] = offset + size
            for change in changes:
                if self._unwritten.get(change.entry) is change:  # it may have been replaced or dropped meanwhile
                    self._index.placed(change.entry, sequence, offset, change.size)
                    del self._unwritten[change.entry]
                    if change.entry == self._durable_index + 1:
                        self._durable_index = change.entry
                offset += change.size

    def begin_segment(self) -> None:
        """Make everything durable, and start a new segment. Blocks. The log must not be changed meanwhile."""
        self.sync()
        with self._write_lock:
            self._create_segment(Mark(self._sequence, self._segments[self._sequence]), self._position())

    def truncate_prefix(self, index: int) -> None:
        """Drop the durable entries up to `index`, and remove the segments that hold no other entries. Blocks."""
        with self._state:
            self._check_usable()
            if index > self._index.base_index:  # false on a retry after a full disk failed the sync below
                assert index <= self._durable_index, "only durable entries may be dropped"
                self._rebase(index, self._index.term(index) or 0)
        self.sync()
        with self._write_lock:
            with self._state:
                first = self._index.base_index + 1
                oldest = self._sequence
                if first <= self._index.last_index:
                    oldest = self._index.place(first).sequence or oldest
                obsolete = [sequence for sequence in self._segments if sequence < oldest]
            try:
                for sequence in sorted(obsolete):
                    self._files.discard(self._path(sequence))  # freeing the space inline would block commits
                    with self._state:
                        del self._segments[sequence]
                if obsolete:
                    self._files.sync_folder(self._folder)
            except OSError as error:
                self._failed = failure(error, f"truncate the log {self._folder}")
                raise self._failed from error


def _render(sequence: int, offset: int, changes: list[_Change]) -> bytes:
    """Encode the records of one write, starting at `offset`."""
    parts: list[bytes] = []
    for change in changes:
        begins = not parts
        if change.body:
            head = pack_record_head(sequence, offset, change.kind, change.payload, change.body, begins=begins)
            parts += [head, change.body]
        else:
            parts.append(pack_record(sequence, offset, change.kind, change.payload, begins=begins))
        offset += change.size
    return b"".join(parts)
