"""One shard's Raft log on disk: the only write-ahead log there is.

`append`, `set_hard_state`, `truncate_suffix` and `reset` change the log in memory and cost no I/O; `sync` makes
everything up to its call durable with one write and one fdatasync, and belongs on a thread; `try_write` makes a
small write at once, and leaves the fdatasync to its caller, who reports it by `synced`. One write at a time; the others
may be called meanwhile and go with the next one.

    wal/0000000000000001.log ...     segments; see `wal.format`
    wal/mark                         the durable end, rewritten in place after each fdatasync, not synced

Opening replays the files (`wal.recovery`), cuts a torn tail, and rewrites what lies after the mark into a synced
segment: after a failed fsync the page cache may show what the disk never got. After any failed write or sync nothing is
retried: the log refuses further use until it is opened again. A full disk is no failure: room is taken before anything
is written, and what is pending waits for the next call. Invariant: what `sync` reported durable is returned by every
later `open`, or `open` raises XX001.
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
from shardforge.storage.wal.index import LogIndex, Place, run_at
from shardforge.storage.wal.recovery import MARK_NAME, Recovered, recover, segment_name

SEGMENT_SIZE: Final = 64 << 20
_RESERVE_SIZE: Final = 1 << 20
"""Room allocated ahead of the end: an fdatasync inside it took 88 us, one that grew the file 135 us."""
_QUICK_SIZE: Final = 64 << 10
"""This many bytes are written to a file with room for it in the time that a thread would take to begin."""
_UNWRITTEN: Final = Place(0, 0, 0)

Entry = tuple[int, int, bytes]
"""(index, term, data)"""


class _Change:
    """A record still to be written; `entry` is the entry's index, 0 for other kinds."""

    def __init__(self, kind: bytes, payload: bytes, entry: int = 0, body: bytes = b"") -> None:
        self.kind = kind
        self.payload = payload
        self.entry = entry
        self.body = body
        """The rest of the payload, where it is too large to be copied on the event loop."""
        self.size = FRAME_SIZE + len(payload) + len(body)


class _Position(NamedTuple):
    """The facts that a new segment must say of the log before it."""

    last: tuple[int, int]
    base: tuple[int, int]
    hard: HardState


class RaftLog:
    """One shard's log. Made by `open`."""

    def __init__(self, folder: Path, files: Files, segment_size: int) -> None:
        self._folder = folder
        self._files = files
        self._segment_size = segment_size
        self._index = LogIndex()
        self._pending: list[_Change] = []
        self._unsynced: list[_Change] = []
        """What `try_write` has written."""
        self._unwritten: dict[int, _Change] = {}
        self._segments: dict[int, int] = {}
        """Sequence -> where its content ends; the last one is open for writing."""
        self._descriptor = -1
        self._reserved_end = 0
        self._mark_descriptor = -1
        self._sequence = 0
        self._durable_index = 0
        self._failed: StorageError | None = None
        self.damage: DamageError | None = None
        """The first damage that a reader met; nothing of it matters to whoever only writes."""
        self._state = threading.Lock()
        """Held for moments: index, pending changes."""
        self._writing = threading.Lock()
        """Held through a write and its sync."""
        self.torn_bytes = 0
        """Bytes of torn tail that opening cut."""
        self.repaired = ""
        """Damage that opening found, and that cost nothing."""
        self.sync_count = 0

    @property
    def folder(self) -> Path:
        """Where the segments lie."""
        return self._folder

    # ---- opening ---------------------------------------------------------------------------------

    @classmethod
    def open(cls, folder: Path, files: Files | None = None, *, segment_size: int = SEGMENT_SIZE) -> RaftLog:
        """The log in `folder`, which exists; a new log if it is empty. Blocks.

        Raises: StorageError XX001 for a damaged log, naming file, offset and what is lost.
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
        """Put what follows the mark into a new synced segment, which replaces the old tail."""
        index = self._index
        kept = found.mark
        first = index.last_index + 1
        while first - 1 > index.base_index and index.place(first - 1)[:2] >= kept:
            first -= 1
        tail = [_Change(ENTRY, pack_entry(*entry), entry[0]) for entry in self.read(first, index.last_index + 1)]
        # What is kept must hold the entry that the new segment starts after: a reset may have come since.
        known = found.at_mark if kept.sequence else index
        last = min(first - 1, known.last_index)
        start = last, known.term(last) or 0
        position = _Position(start, (index.base_index, index.base_term), index.hard)
        self._create_segment(kept, position, tail)
        replaced = [s for s in self._segments if kept.sequence < s < self._sequence]
        for sequence in replaced:
            del self._segments[sequence]
        for path in (*map(self._path, replaced), *found.leftovers):
            self._files.remove(path)
        if kept.sequence:
            self._segments[kept.sequence] = kept.offset
        self._files.sync_folder(self._folder)

    def _create_segment(self, previous: Mark, position: _Position, entries: Sequence[_Change] = ()) -> None:
        """Write a segment whole, sync it, and only then give it its name.

        After an OSError nothing has changed. A StorageError puts the log out of use, because the segment has its name:
        a start would read the one before it only up to `previous`.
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
            with contextlib.suppress(OSError):  # then opening the log removes it
                files.remove(draft)
            raise
        former, self._descriptor, self._reserved_end = self._descriptor, descriptor, 0
        try:
            files.sync_folder(self._folder)
            if former >= 0:
                files.truncate(former, previous.offset)
            files.write(self._mark_descriptor, pack_mark(Mark(sequence, len(data))), 0)
        except OSError as error:
            raise self._give_up(error) from error
        finally:
            if former >= 0:
                files.close(former)
        with self._state:
            self._sequence = sequence
            self._segments[sequence] = len(data)
            offset = len(header)
            for change in changes:
                if change.entry:
                    self._index.placed(change.entry, sequence, offset, change.size)
                offset += change.size

    def close(self) -> None:
        """Release the files, after a sync under way. Does not sync itself."""
        with self._writing:
            for descriptor in (self._descriptor, self._mark_descriptor):
                if descriptor >= 0:
                    self._files.close(descriptor)
            self._descriptor = self._mark_descriptor = -1
            self._failed = self._failed or StorageError(f"the log {self._folder} is closed")

    def _path(self, sequence: int) -> Path:
        return self._folder / segment_name(sequence)

    # ---- what is in it ---------------------------------------------------------------------------

    @property
    def hard_state(self) -> HardState:
        """Term, vote and commit index last set."""
        return self._index.hard

    @property
    def base_index(self) -> int:
        """The index before the first entry; 0 in a log that was never truncated."""
        return self._index.base_index

    @property
    def last_index(self) -> int:
        """The newest entry's index, durable or not; the base's if there is none."""
        return self._index.last_index

    @property
    def durable_index(self) -> int:
        """The newest entry that a sync has covered."""
        return self._durable_index

    @property
    def size(self) -> int:
        """Bytes of all segments."""
        with self._state:
            return sum(self._segments.values())

    @property
    def segment_count(self) -> int:
        """Segments on disk."""
        return len(self._segments)

    def term(self, index: int) -> int | None:
        """The term of an entry or of the base; None if the index is outside."""
        with self._state:
            return self._index.term(index)

    def read(self, low: int, high: int, *, bytes_max: int = 1 << 62) -> list[Entry]:
        """The entries with low <= index < high, at least one, then up to `bytes_max` bytes.

        Raises: StorageError XX001 if one cannot be read any more.
        """
        with self._state:
            index = self._index
            assert index.base_index < low, "not in the log any more"
            assert high <= index.last_index + 1, "not in the log yet"
            found = [(at, index.place(at), self._unwritten.get(at)) for at in range(low, high)]
        entries: list[Entry] = []
        size = 0
        chunk, chunk_place = b"", _UNWRITTEN
        for position, (at, place, change) in enumerate(found):
            if change is not None:
                entry = unpack_entry(change.payload + change.body if change.body else change.payload)
            else:
                if not chunk_place.covers(place):
                    chunk_place = run_at(found, position)
                    chunk = self._read_file(chunk_place)
                entry = self._entry_in(chunk, chunk_place.offset, at, place)
            size += len(entry[2])
            if entries and size > bytes_max:
                break
            entries.append(entry)
        return entries

    def checks(self) -> Iterator[Check]:
        """A check for each segment, up to the present durable end."""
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
            if sequence not in self._segments or found is None:  # it was cut meanwhile
                return 0, False
            self.damage = self.damage or found
            raise found from error
        whole = HEADER_SIZE
        for record in records(data, sequence):
            whole = record.end
        whole = whole if unpack_header(data) else 0
        if whole < end and sequence in self._segments:
            self.damage = DamageError(f"the log is damaged: {path} at offset {whole}: a record cannot be read")
            raise self.damage
        return len(data), False

    def _read_file(self, place: Place) -> bytes:
        path = self._path(place.sequence)
        try:
            return self._files.read(path, place.offset, place.size)
        except OSError as error:
            found = unreadable(error, f"read the log {path}")
            self.damage = self.damage or found
            raise found or failure(error, f"read the log {path}") from error

    def _entry_in(self, chunk: bytes, chunk_offset: int, index: int, place: Place) -> Entry:
        record = unpack_record(chunk, place.sequence, place.offset, place.offset - chunk_offset)
        if record is not None and record.kind == ENTRY:
            entry = unpack_entry(record.payload)
            if entry[0] == index:
                return entry
        path = self._path(place.sequence)
        self.damage = DamageError(f"the log is damaged: {path} at offset {place.offset}: entry {index} cannot be read")
        raise self.damage

    # ---- changes, in memory until the next sync --------------------------------------------------

    def append(self, entries: Iterable[Entry]) -> None:
        """Add entries; one whose index is taken replaces everything from there on."""
        with self._state:
            self._check_usable()
            for at, term, data in entries:
                self._append(at, term, _Change(ENTRY, pack_entry(at, term, data), at))

    def append_large(self, index: int, term: int, head: bytes, data: bytes) -> None:
        """Add an entry whose data is `head` and `data`. They are put together where they are written, on a thread."""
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
        """Remember what the voter must not forget."""
        with self._state:
            self._check_usable()
            self._index.hard = HardState(term, vote, commit)
            self._pending.append(_Change(HARD, pack_hard(term, vote, commit), 0))

    def truncate_suffix(self, index: int) -> None:
        """Make entries from `index` on void."""
        with self._state:
            self._check_usable()
            self._forget_from(index)
            self._index.cut(index)
            self._pending.append(_Change(CUT, pack_index(index), 0))

    def reset(self, index: int, term: int) -> None:
        """A snapshot up to this entry replaced the state: drop all entries it covers or contradicts."""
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
                f"the log {self._folder} is out of use after an error: {self._failed.message}",
                self._failed.sqlstate,
                hint="Restart the node.",
            )

    # ---- durability ------------------------------------------------------------------------------

    def sync(self) -> int:
        """Make every change made before the call durable; the newest durable entry's index. Blocks.

        Raises: NoSpaceError: it may be called again. Any other StorageError: the log is out of use from then on.
        """
        with self._writing:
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
                    raise self._give_up(error) from error
            return self._durable_index

    def try_write(self) -> int | None:
        """Write what is pending, if it is little and fits in; the file that is to be synced. None: nothing was done.

        No other call writes meanwhile, so it needs no lock. Raises: as `sync` does.
        """
        self._check_usable()
        assert not self._unsynced, "a write begins when the one before it is synced"
        pending, offset = self._pending, self._segments[self._sequence]
        size = sum(change.size for change in pending)
        if not pending or size > _QUICK_SIZE or offset + size >= min(self._reserved_end, self._segment_size):
            return None
        try:
            self._files.write(self._descriptor, _render(self._sequence, offset, pending), offset)
        except OSError as error:
            if is_full(error):
                return None  # `sync` says whether there is room
            raise self._give_up(error) from error
        self._unsynced, self._pending = pending, []
        return self._descriptor

    def synced(self, error: OSError | None) -> None:
        """Take the result of the sync that followed `try_write`. Raises StorageError: the log is out of use."""
        written, self._unsynced = self._unsynced, []
        if error is not None:
            raise self._give_up(error) from error
        try:
            self._written(written)
        except OSError as failed:
            raise self._give_up(failed) from failed

    def _give_up(self, error: OSError) -> StorageError:
        """Stop all writing, and return the error to raise."""
        self._failed = failure(error, f"write the log {self._folder}")
        return self._failed

    def _position(self) -> _Position:
        index = self._index
        last = index.last_index, index.term(index.last_index) or 0
        return _Position(last, (index.base_index, index.base_term), index.hard)

    def _write(self, pending: list[_Change], position: _Position) -> None:
        """Write and sync; start a new segment when this one is full, so that it has no unsynced end."""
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
                if not is_full(error):  # else this one grows a little more
                    raise

    @property
    def room(self) -> int:
        """Bytes that are allocated behind the log's end: no other program can take them."""
        return max(0, self._reserved_end - self._segments[self._sequence])

    def take_room(self, size: int) -> None:
        """Allocate `size` bytes behind the end, and more if there is any. Blocks. Raises: NoSpaceError."""
        offset = self._segments[self._sequence]
        for wanted in (size + _RESERVE_SIZE, size):
            try:
                self._files.reserve(self._descriptor, offset, wanted)
            except OSError as error:
                if is_full(error):
                    continue  # a file system that cannot allocate says something else, and the write will tell
            self._reserved_end = max(self._reserved_end, offset + wanted)
            return
        raise self._no_space()

    def _no_space(self) -> NoSpaceError:
        """The error for a full disk. Bytes beyond the durable end do not count: the next attempt writes over them."""
        return NoSpaceError(f"could not write the log {self._folder}: No space left on device")

    def _written(self, changes: list[_Change]) -> None:
        """Note that these records are durable at the segment's end."""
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
        """Make everything durable, and write to another segment from now on. Blocks; no change is made meanwhile."""
        self.sync()
        with self._writing:
            self._create_segment(Mark(self._sequence, self._segments[self._sequence]), self._position())

    def truncate_prefix(self, index: int) -> None:
        """Drop durable entries up to `index` and remove the segments that hold no others. Blocks."""
        with self._state:
            self._check_usable()
            if index > self._index.base_index:  # a full disk may have stopped the last attempt here
                assert index <= self._durable_index, "only durable entries may be dropped"
                self._rebase(index, self._index.term(index) or 0)
        self.sync()
        with self._writing:
            with self._state:
                first = self._index.base_index + 1
                oldest = self._sequence
                if first <= self._index.last_index:
                    oldest = self._index.place(first).sequence or oldest
                doomed = [sequence for sequence in self._segments if sequence < oldest]
            try:
                for sequence in sorted(doomed):
                    self._files.discard(self._path(sequence))  # the shard's commits wait meanwhile
                    with self._state:
                        del self._segments[sequence]
                if doomed:
                    self._files.sync_folder(self._folder)
            except OSError as error:
                self._failed = failure(error, f"truncate the log {self._folder}")
                raise self._failed from error


def _render(sequence: int, offset: int, changes: list[_Change]) -> bytes:
    """The bytes of one write: records from `offset` on."""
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
