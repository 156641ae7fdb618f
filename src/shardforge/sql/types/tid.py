"""tid, the type of the system column `ctid`, which identifies a row.

Rows have no physical block and offset here, so a tid is a synthetic 48-bit number. It is the row number or the integer
key if the row has one. Otherwise it is a digest of the row's key, and the tid also carries the key itself, so that two
rows are never confused. A tid that a client sends back has only the number.
"""

from __future__ import annotations

import re
from functools import total_ordering
from hashlib import blake2b
from itertools import islice
from typing import Final

from shardforge.errors import abridged, unsupported
from shardforge.scheduler.sliced import SMALL
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, invalid_input, plain, unpacker
from shardforge.sql.types.tokens import words

NUMBER_MAX: Final = (1 << 48) - 1
_TEXT: Final = re.compile(r"\s*+\(\s*+(\d{1,4300}+)\s*+,\s*+(\d{1,4300}+)\s*+\)\s*+", re.ASCII)


@total_ordering
class Tid:
    """A row identifier.

    `key` is the row's key if `number` is a digest of that key. It is empty if `number` alone identifies the row, and
    None if the tid was not read from a row.
    """

    __slots__ = ("key", "number")

    def __init__(self, number: int, key: bytes | None = None) -> None:
        self.number = number
        self.key = key

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, Tid)
            and self.number == other.number
            and (self.key == other.key or not self.key or not other.key)
        )

    def __lt__(self, other: Tid) -> bool:
        if isinstance(self, DatedTid) or isinstance(other, DatedTid):
            return self != other and _is_older(self, other)
        if self.number == other.number and self.key and other.key:
            return self.key < other.key
        return self.number < other.number

    def __hash__(self) -> int:
        return hash(self.number)


class DatedTid(Tid):
    """A ctid that is ordered by the commit timestamp of its row, and then by its row number or integer key."""

    __slots__ = ("rank", "timestamp")

    def __init__(self, key: bytes, rank: int | None, timestamp: int) -> None:
        plain_tid = tid_of(key, rank)
        super().__init__(plain_tid.number, plain_tid.key)
        self.rank = rank
        self.timestamp = timestamp


def _is_older(one: Tid, other: Tid) -> bool:
    """Whether `one` was written before `other`. Raises: 0A000 if that is unknown."""
    hint = "Order the rows by a column, such as the primary key or a timestamp."
    if not (isinstance(one, DatedTid) and isinstance(other, DatedTid)):
        raise unsupported("ordering a row's ctid against a saved one in a statement that writes", hint=hint)
    if one.timestamp != other.timestamp:
        return one.timestamp < other.timestamp
    if one.rank is None or other.rank is None:
        raise unsupported("ordering rows of one transaction by ctid, if their primary key is not an integer", hint=hint)
    return one.rank < other.rank


def tid_of(key: bytes, number: int | None) -> Tid:
    """Build the tid of a row from its key and, if it has one, its row number or integer key."""
    if number is not None and 0 <= number <= NUMBER_MAX:
        return Tid(number, b"")
    return Tid(int.from_bytes(blake2b(key, digest_size=6).digest(), "big"), key)


def parse_tid(text: str) -> Tid:
    """Parse `(block,offset)`. Raises: 22P02."""
    # A valid text has at most five words, so a sixth is enough to reject it.
    found = _TEXT.fullmatch(text if len(text) <= SMALL else " ".join(map(abridged, islice(words(text), 6))))
    if found is None or int(found[1]) >> 32 or int(found[2]) >> 16:
        raise invalid_input("tid", text)
    return Tid(int(found[1]) << 16 | int(found[2]))


def format_tid(value: Tid) -> str:
    """Format as `(block,offset)`."""
    return f"({value.number >> 16},{value.number & 0xFFFF})"


_unpack = unpacker("!IH")


def _receive(data: bytes) -> Tid:
    block, offset = _unpack(data)
    return Tid(block << 16 | offset)


def _send(value: Tid) -> bytes:
    return value.number.to_bytes(6, "big")


CODECS = (Codec(oids.TID, plain(parse_tid), plain(format_tid), plain(_receive), plain(_send)),)
