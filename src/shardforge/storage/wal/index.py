"""Keeps the in-memory index of a Raft log: the term and file location of each entry, in flat arrays. PURE.

It also implements the effect of each kind of record, so that a live log and a recovered one cannot differ. The *base*
is the entry just before the first one that the log still holds.

Invariant: the log holds the indexes from base + 1 to last without a gap, and terms never decrease.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from itertools import islice
from typing import Final, NamedTuple

from shardforge import limits
from shardforge.storage.wal.format import HardState

READ_SIZE: Final = limits.declare(__name__, "READ_SIZE", 1 << 20, small=300)


class RecordLocation(NamedTuple):
    """The location of an entry's record. Sequence 0 means that it is not written yet."""

    sequence: int
    offset: int
    size: int

    def covers(self, other: RecordLocation) -> bool:
        """Whether this byte range contains the other one."""
        ends = self.offset + self.size, other.offset + other.size
        return self.sequence == other.sequence and self.offset <= other.offset and ends[1] <= ends[0]


class LogIndex:
    """The terms and locations of the live entries. `base_term` is -1 while it is unknown."""

    __slots__ = ("_offsets", "_sequences", "_sizes", "_terms", "base_index", "base_term", "hard")

    def __init__(self, base_index: int = 0, base_term: int = 0) -> None:
        self.base_index = base_index
        self.base_term = base_term
        self.hard = HardState(0, 0, 0)
        self._terms = array("Q")
        self._sequences = array("Q")
        self._offsets = array("Q")
        self._sizes = array("Q")

    @property
    def last_index(self) -> int:
        """The index of the newest entry, or the base index if the log is empty."""
        return self.base_index + len(self._terms)

    def term(self, index: int) -> int | None:
        """Return the term of an entry or of the base, or None if the index is outside the log."""
        if index == self.base_index:
            return self.base_term
        if not self.base_index < index <= self.last_index:
            return None
        return self._terms[index - self.base_index - 1]

    def copy_of_terms(self) -> LogIndex:
        """Return a copy of the current indexes and terms, without locations."""
        copy = LogIndex(self.base_index, self.base_term)
        copy._terms = self._terms[:]
        return copy

    def place(self, index: int) -> RecordLocation:
        """Return the location of the live entry `index`."""
        at = index - self.base_index - 1
        return RecordLocation(self._sequences[at], self._offsets[at], self._sizes[at])

    def placed(self, index: int, sequence: int, offset: int, size: int) -> None:
        """Record where the live entry `index` was written."""
        at = index - self.base_index - 1
        self._sequences[at], self._offsets[at], self._sizes[at] = sequence, offset, size

    def append(self, index: int, term: int, place: RecordLocation) -> None:
        """Add an entry, replacing every entry from its index on."""
        assert self.base_index < index <= self.last_index + 1, "entries follow one another"
        if index <= self.last_index:
            self.cut(index)
        self._terms.append(term)
        self._sequences.append(place.sequence)
        self._offsets.append(place.offset)
        self._sizes.append(place.size)

    def cut(self, index: int) -> None:
        """Discard the entries from `index` on."""
        keep = max(index - self.base_index - 1, 0)
        for column in (self._terms, self._sequences, self._offsets, self._sizes):
            del column[keep:]

    def rebase(self, index: int, term: int) -> None:
        """Drop the entries up to `index`, or all entries if the log does not have that entry with that term."""
        if index < self.base_index:
            return
        drop = index - self.base_index if self.term(index) in (term, -1) else len(self._terms)
        for column in (self._terms, self._sequences, self._offsets, self._sizes):
            del column[:drop]
        self.base_index, self.base_term = index, term

    def lower_base(self, index: int) -> None:
        """Move the base back to `index` - 1, when recovery replays a record that overwrites entries at or before the
        base.

        This happens if those entries were in segments that have since been removed. The base's term is unknown until a
        later record supplies the true base.
        """
        self.cut(self.base_index + 1)
        self.base_index, self.base_term = index - 1, -1


def read_range_at(found: Sequence[tuple[int, RecordLocation, object]], position: int) -> RecordLocation:
    """Return the byte range to read at once for the entries from `position` on: about a megabyte of one segment.

    `found` holds each entry's index, its location, and the entry itself if it is only in memory.
    """
    start = found[position][1]
    end = start.offset + start.size
    for _, location, change in islice(found, position + 1, None):
        if change is not None or location.sequence != start.sequence or end > start.offset + READ_SIZE:
            break
        end = location.offset + location.size
    return RecordLocation(start.sequence, start.offset, end - start.offset)
