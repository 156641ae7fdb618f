"""Reads a log's files after a restart, and distinguishes a torn tail from corruption. It modifies nothing.

    Corruption  Unreadable data that was durable: it is before the mark, before the end that the next segment's
                header records, or before the start of a later write. Also a missing segment, or a file that is
                shorter than its durable length. The log is rejected with XX001, naming what is lost.
    Torn tail   Any other unreadable data. It belongs to an unsynced write, of which a power failure may preserve
                any subset of pages. It is truncated.

The rule is that synced data must be intact, and that nothing else was ever acknowledged. The *mark* records how far the
log was synced. It is written after each sync but is not itself synced, so it may lag behind the durable end but never
lead it. After a power failure it may be empty. A corrupt mark gives no information, so an unreadable tail then counts
as corruption.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from shardforge.storage.damage import DamageError
from shardforge.storage.files import Files
from shardforge.storage.wal.format import (
    BASE,
    CUT,
    ENTRY,
    HARD,
    HEADER_SIZE,
    MARK_SIZE,
    START,
    Header,
    LogRecord,
    Mark,
    next_intact,
    records,
    unpack_entry,
    unpack_hard,
    unpack_header,
    unpack_index,
    unpack_mark,
    unpack_position,
)
from shardforge.storage.wal.index import LogIndex, RecordLocation

MARK_NAME: Final = "mark"
_SEGMENT_NAME: Final = re.compile(r"[0-9]{16}\.log")
_NO_MARK: Final = Mark(0, 0)


def segment_name(sequence: int) -> str:
    """Return the file name of a segment."""
    return f"{sequence:016d}.log"


def segments_in(files: Files, folder: Path) -> dict[int, Path]:
    """Return the segment files of a log by sequence number, in ascending order."""
    return {int(path.stem): path for path in files.entries(folder) if _SEGMENT_NAME.fullmatch(path.name)}


def has_segments(files: Files, folder: Path) -> bool:
    """Whether a directory contains a log. A log that was ever opened has a segment, even if it has no entries."""
    return files.exists(folder) and bool(segments_in(files, folder))


@dataclass(slots=True)
class Segment:
    """A segment that is part of the log, and the end of its valid contents."""

    header: Header
    path: Path
    data: bytes
    end: int


@dataclass(slots=True)
class Recovered:
    """The state of the log, as recovered from its files."""

    index: LogIndex
    at_mark: LogIndex
    """The indexes and terms as of the mark."""
    segments: list[Segment]
    """The segments that make up the log, oldest first. A new log has none."""
    leftovers: list[Path]
    """Segments that were replaced, or that were created but never synced."""
    mark: Mark
    """The known durable end. Everything after it must be synced again."""
    torn_bytes: int
    """The size of the torn tail after the last segment's end, excluding trailing zeros."""
    repaired: str = ""
    """A description of any corruption that caused no data loss."""


def recover(files: Files, folder: Path) -> Recovered:
    """Read the log in `folder`.

    Raises: OSError, and DamageError naming the file, the offset and what is lost.
    """
    paths = segments_in(files, folder)
    mark, mark_damage = _read_mark(files, folder)
    if not paths:
        if mark != _NO_MARK:
            raise _damage(folder, 0, "every segment of the log is missing", 0)
        return Recovered(LogIndex(), LogIndex(), [], [], mark, 0)
    segments, leftovers = _chain(files, paths, mark)
    if not segments:
        if mark != _NO_MARK:
            raise _damage(folder, 0, "every durable segment of the log is missing", 0)
        return Recovered(LogIndex(), LogIndex(), [], leftovers, mark, 0)
    if mark.sequence > segments[-1].header.sequence:
        path = folder / segment_name(mark.sequence)
        raise _damage(path, 0, "the segment is missing, but was durable", 0)
    replay = _Replay(mark)
    for segment in segments[:-1]:
        replay.whole_segment(segment)
    torn = replay.last_segment(segments[-1])
    if torn and mark_damage:
        what = "a record cannot be read, and neither can the mark that shows whether it was durable"
        raise _damage(segments[-1].path, segments[-1].end, what, replay.index.last_index, segments[-1])
    if replay.index.base_term < 0:
        raise _damage(segments[0].path, 0, "the segments before it are missing", 0)
    known = mark if mark.sequence >= segments[0].header.sequence else _NO_MARK
    return Recovered(replay.index, replay.at_mark or replay.index, segments, leftovers, known, torn, mark_damage)


def _read_mark(files: Files, folder: Path) -> tuple[Mark, str]:
    """Return the mark, and a description of any problem with it."""
    path = folder / MARK_NAME
    try:
        data = files.read(path, 0, MARK_SIZE)
    except FileNotFoundError:  # it is created before the first segment
        return _NO_MARK, f"{path} was missing, and was rewritten"
    mark = unpack_mark(data)
    if mark is None:
        # The mark is not synced, so a power failure may leave a new one short or empty.
        damaged = len(data) == MARK_SIZE and data.strip(b"\x00")
        return _NO_MARK, f"{path} was corrupt, and was rewritten" if damaged else ""
    return mark, ""


def _chain(files: Files, paths: dict[int, Path], mark: Mark) -> tuple[list[Segment], list[Path]]:
    """Follow the chain of segments backwards from the newest, using the predecessor named in each header."""
    chain: list[Segment] = []
    leftovers: list[Path] = []
    expected, expected_end = 0, 0  # the predecessor of the last segment found
    for sequence in sorted(paths, reverse=True):
        path = paths[sequence]
        if chain and sequence > expected:
            leftovers.append(path)  # replaced when a restart rewrote its tail
            continue
        if chain and sequence < expected:
            break
        data = files.read(path)
        header = unpack_header(data)
        if header is None or header.sequence != sequence:
            durable = bool(chain) or sequence <= mark.sequence
            if durable or next_intact(data, sequence, 0) is not None:
                raise _damage(path, 0, "the segment's header cannot be read", 0)
            leftovers.append(path)  # created but never synced
            continue
        end = expected_end if chain else len(data)
        if len(data) < end:
            raise _damage(path, len(data), f"the file ends there, but was durable to {end}", 0)
        chain.append(Segment(header, path, data[:end], end))
        expected, expected_end = header.previous, header.previous_end
    if chain and expected and any(sequence < expected for sequence in paths):
        path = chain[-1].path.with_name(segment_name(expected))
        raise _damage(path, 0, "the segment is missing", 0)
    return chain[::-1], leftovers


class _Replay:
    """Replays records in order, and captures the state at the mark."""

    def __init__(self, mark: Mark) -> None:
        self.index = LogIndex()
        self.at_mark: LogIndex | None = None
        self._mark = mark
        self._started = False
        self._base_known = False
        """Whether the true base is known, as opposed to just the start of the oldest remaining segment."""

    def whole_segment(self, segment: Segment) -> None:
        """Replay a segment that has a successor. Every byte up to its recorded end must be intact."""
        end = self._records(segment)
        if end != segment.end:
            raise _damage(segment.path, end, "a record cannot be read", self.index.last_index, segment)

    def last_segment(self, segment: Segment) -> int:
        """Replay the newest segment, and set its end to exclude any torn tail. Return the size of that tail."""
        end = self._records(segment)
        durable = self._mark.offset if self._mark.sequence == segment.header.sequence else 0
        if end < durable:
            what = (
                f"the file ends there, but was durable to {durable}"
                if end == segment.end
                else f"a record cannot be read, but was durable (to {durable})"
            )
            raise _damage(segment.path, end, what, self.index.last_index, segment)
        if end < segment.end:
            follower = _later_write(segment, end)
            if follower is not None:
                what = f"a record cannot be read, but one at offset {follower.offset} can"
                raise _damage(segment.path, end, what, self.index.last_index, segment)
        torn = segment.data[end:].rstrip(b"\x00")  # zeros are preallocated space
        segment.end = end
        return len(torn)

    def _records(self, segment: Segment) -> int:
        """Apply the intact records, and return the offset at which they end."""
        end = HEADER_SIZE
        sequence = segment.header.sequence
        for record in records(segment.data, sequence):
            if self.at_mark is None and (sequence, record.offset) >= self._mark:
                self.at_mark = self.index.copy_of_terms()
            if not self._apply(record, sequence):
                raise _damage(
                    segment.path,
                    record.offset,
                    "a record does not follow the one before it",
                    self.index.last_index,
                    segment,
                )
            end = record.end
        return end

    def _apply(self, record: LogRecord, sequence: int) -> bool:
        """Apply one record. Return False if it is inconsistent with the preceding ones."""
        index = self.index
        match record.kind:
            case kind if kind == ENTRY:
                at, term, _ = unpack_entry(record.payload)
                self._replaces_from(at)
                if not index.base_index < at <= index.last_index + 1:
                    return False
                location = RecordLocation(sequence, record.offset, record.end - record.offset)
                index.append(at, term, location)
            case kind if kind == HARD:
                index.hard = unpack_hard(record.payload)
            case kind if kind == CUT:
                at = unpack_index(record.payload)
                self._replaces_from(at)
                index.cut(at)
            case kind if kind == BASE:
                at, term = unpack_position(record.payload)
                self._base_known = self._base_known or at >= index.base_index
                index.rebase(at, term)
            case kind if kind == START:
                at, term = unpack_position(record.payload)
                return self._start(at, term)
        return True

    def _replaces_from(self, at: int) -> None:
        """Handle the replacement of the entries from `at` on, which may reach back into removed segments."""
        if at <= self.index.base_index and not self._base_known:
            self.index.lower_base(at)

    def _start(self, at: int, term: int) -> bool:
        index = self.index
        if not self._started:
            self._started = True
            self._base_known = at == 0
            index.base_index, index.base_term = at, term
            return True
        if index.term(at) not in (term, -1):
            return False
        index.cut(at + 1)
        return True


def _later_write(segment: Segment, offset: int) -> LogRecord | None:
    """Return an intact record after `offset` that starts a later write, or None.

    A write starts only after the previous one is synced, so such a record proves that the unreadable data at `offset`
    was durable. In a segment of format 1, which does not mark writes, any intact record counts.
    """
    found = next_intact(segment.data, segment.header.sequence, offset)
    while found is not None and segment.header.tells_writes and not found.begins:
        found = next_intact(segment.data, segment.header.sequence, found.end - 1)
    return found


def _damage(path: Path, offset: int, what: str, last_intact: int, segment: Segment | None = None) -> DamageError:
    """Return the error for a corrupt log, stating what can and cannot be read."""
    lost = f"Entries after index {last_intact} are lost."
    if segment is not None:
        highest = _highest_after(segment, offset)
        if highest:
            lost = f"Entries from index {last_intact + 1} are lost; intact ones up to {highest} follow."
    return DamageError(
        f"the log is corrupt: {path} at offset {offset}: {what}",
        detail=lost,
        hint="Restore this shard's folder from a backup, or rebuild the replica from another node.",
    )


def _highest_after(segment: Segment, offset: int) -> int:
    """Return the highest entry index that is still readable after a corrupt offset, or 0 if there is none."""
    highest = 0
    found = next_intact(segment.data, segment.header.sequence, offset)
    while found is not None:
        if found.kind == ENTRY:
            highest = max(highest, unpack_entry(found.payload)[0])
        found = next_intact(segment.data, segment.header.sequence, found.end - 1)
    return highest
