"""What a transaction has done to published rows, where their versions before and after it cannot tell that. PURE.

A *step* is a change of a row that the transaction has written before, or an update of a row's key or unique values.
So the versions tell at most the first change of each key, and the steps tell all later ones, in their order.
The journal also has the messages of pg_logical_emit_message. Every change behind one is a *late* step.

DDL that takes a storage from a published table leaves an entry too. In a storage that the transaction has rewritten or
published, every change is a step.

    h <bucket> ffffffff <database> <transaction:8> <batch:8> <number:4> <is last:1> <piece of an entry>

An entry is stored in the *keys* of deletions. These commit and roll back with the rows, and reach a feed as hints. No
reader of rows sees them, and they are collected as any other deletion is when no slot needs them.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from enum import IntEnum
from typing import Final

import msgspec

from shardforge.encoding.keys import BUCKETS, journal_prefix, prefix_end
from shardforge.ids import TxnId
from shardforge.scheduler import sliced

PIECE_BYTES: Final = 1000
"""Keys are expected to be short, and a row may have megabytes."""
_PLACE: Final = struct.Struct(">QQI?")
_PREFIX_BYTES: Final = len(journal_prefix(0, 0))
_PIECE_AT: Final = _PREFIX_BYTES + _PLACE.size


class Part(IntEnum):
    """Rows that one statement lets exchange unique values have no order. One of them leaves first, and arrives last."""

    WHOLE = 0
    LEAVES = 1
    ARRIVES = 2


class Step(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """An insert, an update or a delete, with the rows as they are stored."""

    storage: int
    """The number of its table in keys. TRUNCATE and rewrites give a table another."""
    old: bytes | None
    new: bytes | None
    rewrites: bool
    """Whether the transaction has written the old row itself."""
    part: Part = Part.WHOLE
    late: bool = False
    """Whether the transaction has emitted a message before."""


class Message(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A call of pg_logical_emit_message. One that is not transactional is committed alone."""

    prefix: str
    content: bytes
    transactional: bool


class Cause(IntEnum):
    """Why a table has lost its storage."""

    REWRITE = 0
    TRUNCATE = 1
    LOAD = 2
    DROP = 3
    UNPUBLISH = 4
    """It keeps the storage, but was dropped from a publication before any of its rows was changed."""
    MOVE = 5
    """The same by DETACH PARTITION or SET SCHEMA. If it comes back, subscribers need its changes of the meantime."""


class Replaced(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A statement that has taken the storages of some tables. It is written from version 0.7 on."""

    tables: dict[int, Cause]
    definitions: int
    """The `Definition`s up to this number make the catalog before it, or for UNPUBLISH and MOVE that after it."""
    restarts_identity: bool


class Definition(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """One of the transaction's changes of the catalog. These are written at the commit, as far as they are needed."""

    number: int
    kind: str
    database: int
    oid: int
    row: bytes | None


class Renamed(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The names that a table had when the transaction changed its rows. It is written from version 0.7 on."""

    table: int
    schema: str
    name: str
    columns: dict[int, str] = {}
    """Those of its renamed columns, by their numbers."""


Entry = Step | Message | Replaced | Definition | Renamed

_decode: Final = msgspec.msgpack.Decoder(Entry).decode


def spans(database: int) -> list[tuple[bytes, bytes]]:
    """Where the entries of a database are."""
    prefixes = [journal_prefix(bucket, database) for bucket in range(BUCKETS)]
    return [(prefix, prefix_end(prefix)) for prefix in prefixes]


def is_piece(database: int, key: bytes) -> bool:
    """Whether a key is in those spans."""
    return key[:1] == b"h" and key[3:_PREFIX_BYTES] == journal_prefix(0, database)[3:]


def writer_of(key: bytes) -> int:
    """The transaction that has written a piece."""
    return int(_PLACE.unpack_from(key, _PREFIX_BYTES)[0])


def keys_of(database: int, txn: TxnId, batch: int, entries: Iterable[Entry]) -> Iterator[bytes]:
    """The keys of some entries. They sort in the order of the entries, and behind those of the earlier batches."""
    prefix, number = journal_prefix(txn % BUCKETS, database), 0
    for entry in entries:
        data = msgspec.msgpack.encode(entry)
        for at in range(0, len(data), PIECE_BYTES):
            end = at + PIECE_BYTES
            yield prefix + _PLACE.pack(txn, batch, number, end >= len(data)) + data[at:end]
            number += 1


class EntryReader:
    """Puts entries together again."""

    def __init__(self) -> None:
        self._pieces: list[bytes] = []

    def read(self, keys: Iterable[bytes]) -> list[Entry]:
        """The entries that the next keys complete."""
        entries: list[Entry] = []
        for key in keys:
            self._pieces.append(key[_PIECE_AT:])
            if key[_PIECE_AT - 1]:
                entries.append(_decode(sliced.joined(self._pieces)))
                self._pieces = []
        return entries
