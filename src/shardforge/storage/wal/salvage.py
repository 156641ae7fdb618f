"""Salvages the readable entries of a corrupt log into a new log.

This is only for a shard's sole replica. Any other replica is rebuilt from its peers. `SalvagedLog` replays every
segment, and resumes at the next intact record after each corrupt one. `rewrite_log` then writes the entries that the
caller keeps as one new segment.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from shardforge.storage.damage import unreadable
from shardforge.storage.files import Files, write_whole
from shardforge.storage.wal.format import (
    BASE,
    CUT,
    ENTRY,
    FRAME_SIZE,
    HARD,
    HEADER_SIZE,
    MARK_SIZE,
    RECORD_MAGIC,
    START,
    HardState,
    Header,
    LogRecord,
    Mark,
    next_intact,
    pack_entry,
    pack_hard,
    pack_header,
    pack_position,
    pack_record,
    unpack_entry,
    unpack_hard,
    unpack_index,
    unpack_mark,
    unpack_position,
    unpack_record,
)
from shardforge.storage.wal.recovery import MARK_NAME, segment_name, segments_in

_LENGTH: Final = slice(4, 8)
"""The position of the payload length in a record's frame."""


class SalvagedLog:
    """The readable entries after a given index. Reading them modifies nothing, and may raise OSError."""

    def __init__(self, files: Files, folder: Path, after: int) -> None:
        self.entries: dict[int, tuple[int, bytes]] = {}
        """The term and data of each entry, by index. There may be gaps."""
        self.hard = HardState(0, 0, 0)
        self.damaged: list[bytes] = []
        """The payloads of corrupt records."""
        self.cut_off = False
        """Whether the end of the log is unreadable, so that the number of entries is unknown."""
        self._after = after
        self._last = after
        paths, mark = segments_in(files, folder), _mark_in(files, folder)
        for sequence, path in paths.items():
            self.cut_off = False  # a later segment reveals which entries are missing
            try:
                data = files.read(path)
            except OSError as error:
                if unreadable(error, "read the log") is None:
                    raise
                self.cut_off = True
                continue
            self._read(data, sequence, mark)
        if mark is not None and mark.sequence not in paths:
            self.cut_off = True

    @property
    def last(self) -> int:
        """The index of the newest readable entry, or `after` if there is none."""
        return max(self.entries, default=self._after)

    def _read(self, data: bytes, sequence: int, mark: Mark | None) -> None:
        at = HEADER_SIZE
        while True:
            record = unpack_record(data, sequence, at, at)
            if record is None:
                record = next_intact(data, sequence, at)
                end = len(data) if record is None else record.offset
                self.damaged += _payloads(data, at, end)
                if record is None:
                    synced = mark.offset if mark is not None and mark.sequence == sequence else 0
                    self.cut_off = at < synced or (mark is None and bool(data[at:].strip(b"\x00")))
                    return
            self._apply(record)
            at = record.end

    def _apply(self, record: LogRecord) -> None:
        if record.kind == ENTRY:
            index, term, data = unpack_entry(record.payload)
            self._forget_from(index)
            if index > self._after:
                self.entries[index] = term, data
            self._last = max(index, self._after)
        elif record.kind == HARD:
            self.hard = unpack_hard(record.payload)
        elif record.kind == CUT:
            self._forget_from(unpack_index(record.payload))
        elif record.kind == START:
            self._forget_from(unpack_position(record.payload)[0] + 1)
        elif record.kind == BASE:
            index, term = unpack_position(record.payload)
            if index > self._after and self.entries.get(index, (0,))[0] != term:
                self._forget_from(self._after + 1)  # a snapshot replaced these entries

    def _forget_from(self, index: int) -> None:
        for gone in range(max(index, self._after + 1), self._last + 1):
            self.entries.pop(gone, None)
        self._last = min(self._last, max(index - 1, self._after))


def _mark_in(files: Files, folder: Path) -> Mark | None:
    try:
        return unpack_mark(files.read(folder / MARK_NAME, 0, MARK_SIZE))
    except OSError:
        return None


def _payloads(data: bytes, at: int, end: int) -> list[bytes]:
    """Return the payloads of corrupt records, for as long as their frames still locate the next record."""
    found = []
    while data.startswith(RECORD_MAGIC, at) and at + FRAME_SIZE < end:
        size = int.from_bytes(data[at:][_LENGTH], "little")
        found.append(data[at + FRAME_SIZE : min(end, at + FRAME_SIZE + size)])
        at += FRAME_SIZE + size
    return found


def rewrite_log(
    files: Files, folder: Path, base: tuple[int, int], hard: HardState, entries: Sequence[tuple[int, int, bytes]]
) -> None:
    """Replace the log with these entries, which follow the entry at `base`, superseding all segments.

    Raises OSError.
    """
    mark = _mark_in(files, folder)  # it may name a missing segment, whose number must not be reused
    sequence = max([0 if mark is None else mark.sequence, *segments_in(files, folder)]) + 1
    data = bytearray(pack_header(Header(sequence, 0, 0)))
    position = pack_position(*base)
    changes = [(START, position), (HARD, pack_hard(*hard)), (BASE, position)]
    changes += [(ENTRY, pack_entry(*entry)) for entry in entries]
    for number, (kind, payload) in enumerate(changes):
        data += pack_record(sequence, len(data), kind, payload, begins=not number)
    write_whole(files, folder / segment_name(sequence), bytes(data))
