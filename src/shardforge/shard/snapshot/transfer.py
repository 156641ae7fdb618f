"""The messages by which a replica's state goes to another node, in checksummed pieces.

    leader                                         follower
    pin the engine's state   -- SNAPSHOT ------->
    make a checkpoint        <-- list the files --
    read a piece             <-- name, offset ----
                             -- piece ---------->  check, write; again until the last one
    remove the checkpoint    <-- taken -----------  open the files, and hand the message to the core

The checkpoint is made on a thread, so its state may be later than the pinned one. Where files cannot be had, the
follower pulls the pinned state as pairs in key order, which every kind of engine takes.
Where another process of its machine has the shard, the follower links that one's files, and pulls only the small ones.
A pull without an answer is repeated from the same place. The follower sets the pace: one piece is under way at a time.
What nobody pulls is let go, and the follower is asked where it stands: its announcement, or its answer, may be lost.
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
"""The call by which pieces of pairs are pulled."""
LIST_FILES = "snapshot.files"
FILE_PIECE = "snapshot.file-piece"
TAKEN = "snapshot.taken"
"""The calls by which files are pulled."""
PLACE = "snapshot.place"
"""The call by which another process of the machine asks where it can link the files."""
PRESENT = "present-state"
"""The call by which a node has another one pin the present state of its replica of a shard; the answer names it."""
PIECE_BYTES = limits.declare(__name__, "PIECE_BYTES", 1 << 20, small=4096)
_CHECKSUM_BYTES = 4
START, END = b"\x00", b"\xff"
"""Every key of an engine is between these."""


class Pull(msgspec.Struct, frozen=True, array_like=True):
    """Asks for the piece after a key."""

    shard: ShardId
    pin: int
    after: bytes


class PullFiles(msgspec.Struct, frozen=True, array_like=True):
    """Asks for the list of a state's files, or says that they were taken. `kind` is that of the follower's engines."""

    shard: ShardId
    pin: int
    kind: str


class PullFile(msgspec.Struct, frozen=True, array_like=True):
    """Asks for the piece of a file that begins at an offset."""

    shard: ShardId
    pin: int
    name: str
    offset: int


class Piece(msgspec.Struct, frozen=True, array_like=True):
    """`body` is the encoded pairs; `last`: nothing follows."""

    body: bytes
    crc: int
    last: bool


@dataclass(slots=True)
class SnapshotCounters:
    """Snapshots since the node started. One is sent when its last piece is, and received when that is written."""

    received: int = 0
    received_bytes: int = 0
    receiving: int = 0
    """How many are on their way here now."""
    sent: int = 0
    sent_bytes: int = 0


def packed_pieces(pairs: Iterable[Pair], piece_bytes: int, head: Sequence[Pair] = ()) -> Iterator[tuple[bytes, bool]]:
    """Pairs as pieces of about so many bytes that each begin with `head`, and whether each is the last."""
    body, size = list(head), 0
    for pair in pairs:
        body.append(pair)
        size += len(pair[0]) + len(pair[1])
        if size >= piece_bytes:
            yield pack_piece(body, last=False), False
            body, size = list(head), 0
    yield pack_piece(body, last=True), True


def pack_piece(pairs: Sequence[Pair], *, last: bool) -> bytes:
    """Pairs as a call's answer."""
    body = msgspec.msgpack.encode(pairs)
    return msgspec.msgpack.encode(Piece(body, google_crc32c.value(body), last))


def unpack_piece(answer: bytes) -> tuple[list[tuple[bytes, bytes]], bool]:
    """The pairs of an answer, and whether they are the last. Raises StorageError XX001 when they were damaged."""
    try:
        piece = msgspec.msgpack.decode(answer, type=Piece)
        if google_crc32c.value(piece.body) != piece.crc:
            raise StorageError("a piece of a snapshot arrived damaged: wrong checksum", "XX001")
        return msgspec.msgpack.decode(piece.body, type=list[tuple[bytes, bytes]]), piece.last
    except msgspec.MsgspecError as error:
        raise StorageError(f"a piece of a snapshot arrived damaged: {error}", "XX001") from error


def packed_bytes(data: bytes) -> bytes:
    """A piece of a file as a call's answer: its bytes, and then their checksum."""
    return data + int(google_crc32c.value(data)).to_bytes(_CHECKSUM_BYTES)


def unpack_bytes(answer: bytes) -> bytes:
    """The piece of a file in an answer. Raises StorageError XX001 when it was damaged."""
    data = answer[:-_CHECKSUM_BYTES]
    if answer[-_CHECKSUM_BYTES:] != google_crc32c.value(data).to_bytes(_CHECKSUM_BYTES):
        raise StorageError("a piece of a snapshot arrived damaged: wrong checksum", "XX001")
    return data
