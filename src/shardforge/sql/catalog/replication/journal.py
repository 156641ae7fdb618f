"""Journals the changes to published rows that logical decoding cannot derive from the rows' versions. PURE.

Logical decoding reads MVCC row versions, not a write-ahead log. The versions show only the state before and after a
transaction: if it inserts a row and then updates it, only the final row is visible. A transaction therefore writes
journal entries for:

- Each change to a row that it has already written, and each update of a row's key or unique values. Such an entry is a
  *step*. The versions thus describe at most the first change of each key, and the steps describe all later ones in
  order.
- Each message of pg_logical_emit_message. Every change after such a message is also a step, marked as *late*.
- DDL that replaces or removes the storage of a published table. In storage that the transaction has rewritten or
  published, every change is a step.

An entry is split into pieces. Each piece is embedded in a *key*, which the transaction deletes, leaving a tombstone:

    h <bucket> ffffffff <database> <transaction:8> <batch:8> <number:4> <is last:1> <piece of an entry>

The tombstones commit and roll back with the rows, and reach the decoder through its change feed, as hints. Row readers
never see them, and they are garbage-collected like other tombstones once no replication slot needs them.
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
"""Entries are split into pieces of this size, because keys must stay short and a row can be megabytes long."""
_PIECE_HEADER: Final = struct.Struct(">QQI?")
_PREFIX_BYTES: Final = len(journal_prefix(0, 0))
_PIECE_OFFSET: Final = _PREFIX_BYTES + _PIECE_HEADER.size


class Part(IntEnum):
    """Which part of an update a step represents.

    If one statement swaps unique values between rows, no order of the updates is valid. One row's update is therefore
    split: its old version leaves first, and its new version arrives last.
    """

    WHOLE = 0
    LEAVES = 1
    ARRIVES = 2


class Step(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """An insert, update or delete, with the rows in their stored encoding."""

    storage: int
    """The table's storage number. TRUNCATE and rewrites assign a new one."""
    old: bytes | None
    new: bytes | None
    rewrites: bool
    """Whether the transaction has written the old row itself."""
    part: Part = Part.WHOLE
    late: bool = False
    """Whether the transaction emitted a message before this step."""


class Message(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A call of pg_logical_emit_message. A non-transactional message is committed on its own."""

    prefix: str
    content: bytes
    transactional: bool


class Cause(IntEnum):
    """The reason for a table's `Replaced` entry."""

    REWRITE = 0
    TRUNCATE = 1
    LOAD = 2
    DROP = 3
    UNPUBLISH = 4
    """The table keeps its storage, but was dropped from a publication before any of its rows changed."""
    MOVE = 5
    """Like UNPUBLISH, but caused by DETACH PARTITION or SET SCHEMA.

    If the table rejoins the publication, subscribers need the changes that were made in between.
    """


class Replaced(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A statement that replaced or removed the storage of some tables. Written since cluster version 0.7."""

    tables: dict[int, Cause]
    definitions: int
    """How many of the transaction's `Definition`s to apply to get the catalog before the statement.

    For UNPUBLISH and MOVE, they give the catalog after the statement.
    """
    restarts_identity: bool


class Definition(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """One of the transaction's catalog changes. Those that decoding needs are written at commit."""

    number: int
    kind: str
    database: int
    oid: int
    row: bytes | None


class Renamed(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The names that a table had when the transaction changed its rows. Written since cluster version 0.7."""

    table: int
    schema: str
    name: str
    columns: dict[int, str] = {}
    """The names of its renamed columns, by attnum."""


Entry = Step | Message | Replaced | Definition | Renamed

_decode: Final = msgspec.msgpack.Decoder(Entry).decode


def spans(database: int) -> list[tuple[bytes, bytes]]:
    """The key spans of a database's journal entries."""
    prefixes = [journal_prefix(bucket, database) for bucket in range(BUCKETS)]
    return [(prefix, prefix_end(prefix)) for prefix in prefixes]


def is_piece(database: int, key: bytes) -> bool:
    """Whether a key is in the database's journal `spans`."""
    return key[:1] == b"h" and key[3:_PREFIX_BYTES] == journal_prefix(0, database)[3:]


def writer_of(key: bytes) -> int:
    """The id of the transaction that wrote a piece."""
    return int(_PIECE_HEADER.unpack_from(key, _PREFIX_BYTES)[0])


def keys_of(database: int, txn: TxnId, batch: int, entries: Iterable[Entry]) -> Iterator[bytes]:
    """Encode entries as keys. The keys sort in entry order, after those of earlier batches."""
    prefix, number = journal_prefix(txn % BUCKETS, database), 0
    for entry in entries:
        data = msgspec.msgpack.encode(entry)
        for at in range(0, len(data), PIECE_BYTES):
            end = at + PIECE_BYTES
            yield prefix + _PIECE_HEADER.pack(txn, batch, number, end >= len(data)) + data[at:end]
            number += 1


class EntryReader:
    """Reassembles entries from their pieces."""

    def __init__(self) -> None:
        self._pieces: list[bytes] = []

    def read(self, keys: Iterable[bytes]) -> list[Entry]:
        """Consume the next keys, and return the entries that they complete."""
        entries: list[Entry] = []
        for key in keys:
            self._pieces.append(key[_PIECE_OFFSET:])
            if key[_PIECE_OFFSET - 1]:
                entries.append(_decode(sliced.joined(self._pieces)))
                self._pieces = []
        return entries
