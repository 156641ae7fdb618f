"""Defines the on-disk format of a shard's Raft log. PURE.

    segment  = header record*
    header   = magic:6 sequence:8 previous:8 previous_end:8 crc32c:4                       (34 bytes)
    record   = magic:3 kind:1 length:4 crc32c:4 payload                                    (12 bytes + payload)
    mark     = sequence:8 offset:8 crc32c:4                                                (20 bytes)

    kind  payload
    E     index:8 term:8 data       an entry; replaces every entry from its index on
    H     term:8 vote:8 commit:8    the hard state
    C     index:8                   entries from the index on are discarded
    B     index:8 term:8            entries up to this one are dropped; all are dropped if it is not in the log
    S     index:8 term:8            first record of each segment: the log's last entry at this point

The kind is lowercase in the first record of each write. A write starts only after the previous one is synced, so
everything before such a record was durable. Segments of format 1 use only uppercase kinds.

All integers are little-endian. A header names the previous segment and its end offset, so the valid length of every
segment but the last is known. A record's CRC covers its position (sequence and offset), kind and payload, so neither a
stale record nor one embedded in user data can be mistaken for a valid one. The *mark* records the durable end of the
log.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from google_crc32c import extend as extended
from google_crc32c import value as crc32c

HEADER_MAGIC: Final = b"SFWAL\x02"
_HEADER_MAGIC_1: Final = b"SFWAL\x01"
RECORD_MAGIC: Final = b"\xf5SF"
_HEADER: Final = struct.Struct("<6sQQQI")
_FRAME: Final = struct.Struct("<3scII")
_CRC_PREFIX: Final = struct.Struct("<QQc")
_MARK: Final = struct.Struct("<QQI")
_PAIR: Final = struct.Struct("<QQ")
_HARD: Final = struct.Struct("<QQQ")
_CHECKSUM: Final = struct.Struct("<I")
_ONE: Final = struct.Struct("<Q")

HEADER_SIZE: Final = _HEADER.size
FRAME_SIZE: Final = _FRAME.size
MARK_SIZE: Final = _MARK.size

ENTRY: Final = b"E"
HARD: Final = b"H"
CUT: Final = b"C"
BASE: Final = b"B"
START: Final = b"S"
_KINDS: Final = frozenset((ENTRY, HARD, CUT, BASE, START))
_LETTERS: Final = {letter: kind for kind in _KINDS for letter in (kind, kind.lower())}


class HardState(NamedTuple):
    """The state that a Raft voter must persist. A vote of 0 means none."""

    term: int
    vote: int
    commit: int


class Header(NamedTuple):
    """A segment's sequence number, and the number and end offset of the previous one (both 0 for the first)."""

    sequence: int
    previous: int
    previous_end: int
    tells_writes: bool = True
    """Whether the segment's records mark the start of each write."""


class Mark(NamedTuple):
    """Everything before `offset` in segment `sequence`, and in all earlier segments, was durable."""

    sequence: int
    offset: int


class LogRecord(NamedTuple):
    """One intact record, which occupies [offset, end) of its segment."""

    offset: int
    end: int
    kind: bytes
    payload: bytes
    begins: bool
    """Whether this record started a write, which proves that everything before it was durable."""


def pack_header(header: Header) -> bytes:
    """Encode a segment's header."""
    body = _HEADER.pack(HEADER_MAGIC, *header[:3], 0)[:-4]
    return body + _CHECKSUM.pack(crc32c(body))


def unpack_header(data: bytes) -> Header | None:
    """Decode the header at the start of `data`, or return None if it is not intact."""
    if len(data) < HEADER_SIZE:
        return None
    magic, sequence, previous, previous_end, checksum = _HEADER.unpack_from(data)
    if magic not in (HEADER_MAGIC, _HEADER_MAGIC_1) or checksum != crc32c(data[: HEADER_SIZE - 4]):
        return None
    return Header(sequence, previous, previous_end, magic == HEADER_MAGIC)


def pack_mark(mark: tuple[int, int]) -> bytes:
    """Encode the contents of the mark file."""
    body = _PAIR.pack(mark[0], mark[1])
    return body + _CHECKSUM.pack(crc32c(body))


def unpack_mark(data: bytes) -> Mark | None:
    """Decode the mark, or return None if it is not intact."""
    if len(data) != MARK_SIZE:
        return None
    sequence, offset, checksum = _MARK.unpack(data)
    return Mark(sequence, offset) if checksum == crc32c(data[:16]) else None


def pack_record(sequence: int, offset: int, kind: bytes, payload: bytes, *, begins: bool = False) -> bytes:
    """Encode a record. It is valid only at this exact sequence and offset."""
    letter = kind.lower() if begins else kind
    checksum = crc32c(_CRC_PREFIX.pack(sequence, offset, letter) + payload)
    return _FRAME.pack(RECORD_MAGIC, letter, len(payload), checksum) + payload


def pack_record_head(
    sequence: int, offset: int, kind: bytes, payload: bytes, body: bytes, *, begins: bool = False
) -> bytes:
    """Encode a record whose full payload is `payload` + `body`, but omit `body`, which the caller appends."""
    letter = kind.lower() if begins else kind
    checksum = extended(crc32c(_CRC_PREFIX.pack(sequence, offset, letter) + payload), body)
    return _FRAME.pack(RECORD_MAGIC, letter, len(payload) + len(body), checksum) + payload


def unpack_record(data: bytes, sequence: int, offset: int, at: int) -> LogRecord | None:
    """Decode the record at data[at:], which is at `offset` in its segment. Return None if it is not intact."""
    if len(data) - at < FRAME_SIZE:
        return None
    magic, letter, length, checksum = _FRAME.unpack_from(data, at)
    end = at + FRAME_SIZE + length
    if magic != RECORD_MAGIC or end > len(data) or letter not in _LETTERS:
        return None
    payload = data[at + FRAME_SIZE : end]
    if checksum != crc32c(_CRC_PREFIX.pack(sequence, offset, letter) + payload):
        return None
    kind = _LETTERS[letter]
    return LogRecord(offset, offset + FRAME_SIZE + length, kind, payload, letter != kind)


def records(data: bytes, sequence: int) -> Iterator[LogRecord]:
    """Iterate over the records of a whole segment, stopping at the first that is not intact."""
    at = HEADER_SIZE
    while (found := unpack_record(data, sequence, at, at)) is not None:
        yield found
        at = found.end


def next_intact(data: bytes, sequence: int, after: int) -> LogRecord | None:
    """Return the first intact record of a segment that starts after offset `after`."""
    at = data.find(RECORD_MAGIC, after + 1)
    while at >= 0:
        found = unpack_record(data, sequence, at, at)
        if found is not None:
            return found
        at = data.find(RECORD_MAGIC, at + 1)
    return None


def pack_entry(index: int, term: int, data: bytes) -> bytes:
    """Encode the payload of an ENTRY record."""
    return _PAIR.pack(index, term) + data


def unpack_entry(payload: bytes) -> tuple[int, int, bytes]:
    """Decode an ENTRY record as (index, term, data)."""
    index, term = _PAIR.unpack_from(payload)
    return index, term, payload[16:]


pack_hard = _HARD.pack
pack_position = _PAIR.pack
unpack_position = _PAIR.unpack_from
pack_index = _ONE.pack


def unpack_hard(payload: bytes) -> HardState:
    """Decode the hard state of a HARD record."""
    return HardState(*_HARD.unpack(payload))


def unpack_index(payload: bytes) -> int:
    """Decode the index of a CUT record."""
    index: int = _ONE.unpack(payload)[0]
    return index
