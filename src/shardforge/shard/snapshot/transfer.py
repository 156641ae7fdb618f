"""Defines the messages that transfer a replica's state to another node in checksummed pieces.

    leader                                         follower
    pin the engine's state   -- SNAPSHOT ------->
    make a checkpoint        <-- list the files --
    read a piece             <-- name, offset ----
                             -- piece ---------->  verify, write; repeat until the last one
    remove the checkpoint    <-- taken -----------  open the files, and pass the message to the core

The checkpoint is made on a thread, so its state may be newer than the pinned one. If files are unavailable, the
follower pulls the pinned state as key-value pairs in key order, which every kind of engine accepts. If another process
on the follower's machine has the shard, the follower hard-links that process's files, and pulls only the small ones.

An unanswered pull is retried from the same position. The follower controls the rate, with one piece in flight at a
time. A state that is not being pulled is released and the follower is probed again, because the announcement or the
response may have been lost.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

import google_crc32c
import msgspec

from shardforge import limits
from shardforge.errors import StorageError
from shardforge.ids import ShardId
from shardforge.storage.engine import Pair

METHOD = "snapshot"
"""The RPC that pulls a piece of key-value pairs."""
LIST_FILES = "snapshot.files"
FILE_PIECE = "snapshot.file-piece"
TAKEN = "snapshot.taken"
"""The RPCs that pull files."""
PLACE = "snapshot.place"
"""The RPC with which another process on the machine asks for the path from which to hard-link the files."""
PRESENT = "present-state"
"""The RPC that asks a node to pin the current state of its replica of a shard. It returns the pin's number."""
PIECE_BYTES = limits.declare(__name__, "PIECE_BYTES", 1 << 20, small=4096)
_CHECKSUM_BYTES = 4
START, END = b"\x00", b"\xff"
"""Every engine key is between these bounds."""


class Pull(msgspec.Struct, frozen=True, array_like=True):
    """Asks for the piece after a key."""

    shard: ShardId
    pin: int
    after: bytes


class PullFiles(msgspec.Struct, frozen=True, array_like=True):
    """Asks for a state's file list, or acknowledges the files. `kind` is the follower's kind of engine."""

    shard: ShardId
    pin: int
    kind: str


class PullFile(msgspec.Struct, frozen=True, array_like=True):
    """Asks for the piece of a file that starts at an offset."""

    shard: ShardId
    pin: int
    name: str
    offset: int


class Piece(msgspec.Struct, frozen=True, array_like=True):
    """A piece of a snapshot. `body` holds the encoded pairs, and `last` marks the final piece."""

    body: bytes
    crc: int
    last: bool


@dataclass(slots=True)
class SnapshotCounters:
    """Snapshot counters since the node started. A snapshot counts once its last piece is sent or written."""

    received: int = 0
    received_bytes: int = 0
    receiving: int = 0
    """The number of snapshots that are being received now."""
    sent: int = 0
    sent_bytes: int = 0


def packed_pieces(pairs: Iterable[Pair], piece_bytes: int, head: Sequence[Pair] = ()) -> Iterator[tuple[bytes, bool]]:
    """Yield the pairs in pieces of about `piece_bytes`, each starting with `head`, and whether each is the last."""
    body, size = list(head), 0
    for pair in pairs:
        body.append(pair)
        size += len(pair[0]) + len(pair[1])
        if size >= piece_bytes:
            yield pack_piece(body, last=False), False
            body, size = list(head), 0
    yield pack_piece(body, last=True), True


def pack_piece(pairs: Sequence[Pair], *, last: bool) -> bytes:
    """Encode pairs as a checksummed piece."""
    body = msgspec.msgpack.encode(pairs)
    return msgspec.msgpack.encode(Piece(body, google_crc32c.value(body), last))


def unpack_piece(answer: bytes) -> tuple[list[tuple[bytes, bytes]], bool]:
    """Decode a piece into its pairs and whether it is the last. Raises StorageError XX001 if it is corrupt."""
    try:
        piece = msgspec.msgpack.decode(answer, type=Piece)
        if google_crc32c.value(piece.body) != piece.crc:
            raise StorageError("a piece of a snapshot arrived damaged: wrong checksum", "XX001")
        return msgspec.msgpack.decode(piece.body, type=list[tuple[bytes, bytes]]), piece.last
    except msgspec.MsgspecError as error:
        raise StorageError(f"a piece of a snapshot arrived damaged: {error}", "XX001") from error


def packed_bytes(data: bytes) -> bytes:
    """Encode a piece of a file as its bytes followed by their checksum."""
    return data + int(google_crc32c.value(data)).to_bytes(_CHECKSUM_BYTES)


def unpack_bytes(answer: bytes) -> bytes:
    """Verify and return the bytes of a file piece. Raises StorageError XX001 if it is corrupt."""
    data = answer[:-_CHECKSUM_BYTES]
    if answer[-_CHECKSUM_BYTES:] != google_crc32c.value(data).to_bytes(_CHECKSUM_BYTES):
        raise StorageError("a piece of a snapshot arrived damaged: wrong checksum", "XX001")
    return data
