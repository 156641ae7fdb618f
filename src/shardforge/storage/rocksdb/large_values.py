"""Stores multi-megabyte values in RocksDB as pieces, each under its own key. A short *stub* replaces the value.

    <key>                                the stub, which records the number of pieces
    \\xff \\x00 <key>                      a copy of the stub, so that all stubs can be found when the engine opens
    \\xff \\x01 <key> <checksum> <number>  a piece
    \\xff \\x02 <key>                      an empty marker: pieces were written ahead, and may never get a stub

rocksdict holds the GIL while it copies a value or reads its block from a file, which takes 60 to 200 ms for 50 MB. A
piece takes less than a millisecond, and the caller yields between pieces.

A large value may arrive through the Raft log in several fragments. Each can be *written ahead* as a piece, before the
batch that writes the stub. The whole value's checksum is not known yet, so these pieces use 0. That is harmless,
because the checksum only forms part of the pieces' keys and is never verified.

Invariant: a stub is written after its pieces, and the batch that deletes it also deletes them. So every engine state
that has a stub also has its pieces.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import google_crc32c

from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import takes_long, yield_point
from shardforge.storage.engine import Pair, Write

_PIECES: Final = b"\xff\x01"
STUBS: Final = b"\xff\x00"
STUBS_END: Final = _PIECES
AHEAD: Final = b"\xff\x02"
AHEAD_END: Final = b"\xff\x03"
MARK: Final = bytes.fromhex("ffff6f3d9e5b4a7782d1a3c0")
"""The first bytes of every stub, both of a large value and of a piece of a file (`piece_files`).

An encoded row starts with its layout number and not with these bytes, so no row is mistaken for a stub.
"""
_MAGIC: Final = MARK + bytes.fromhex("5be4f916")
_STUB: Final = struct.Struct(">16sIII")
STUB_BYTES: Final = _STUB.size
"""The length of every stub. Comparing lengths first rules out most values cheaply."""
_PIECES_PER_STEP: Final = 8
"""Number of pieces to checksum in one step."""
_PIECE_SUFFIX: Final = struct.Struct(">II")


class Stub(NamedTuple):
    """The placeholder for a large value."""

    checksum: int
    size: int
    pieces: int

    def encoded(self) -> bytes:
        """Encode the stub as an engine value."""
        return _STUB.pack(_MAGIC, *self)

    def keys(self, key: bytes) -> Iterator[bytes]:
        """Iterate over the engine keys of the pieces of `key`'s value."""
        for number in range(self.pieces):
            yield _PIECES + key + _PIECE_SUFFIX.pack(self.checksum, number)


def stub_of(value: bytes) -> Stub | None:
    """Decode a value as the stub of a large value, or return None if it is not one."""
    if len(value) != _STUB.size or not value.startswith(_MAGIC):
        return None
    return Stub(*_STUB.unpack(value)[1:])


def is_stub(value: bytes | None) -> bool:
    """Whether a value is a stub, either of a large value or of a piece of a file."""
    return value is not None and len(value) == STUB_BYTES and value.startswith(MARK)


def owner(key: bytes) -> bytes:
    """Return the key that a stub or piece belongs to. Any other key is returned unchanged."""
    return key[len(STUBS) :] if key.startswith((STUBS, _PIECES, AHEAD)) else key


def key_of_piece(key: bytes) -> bytes:
    """Given a piece's key, return the key of its large value."""
    return key[len(_PIECES) : -_PIECE_SUFFIX.size]


def pieces_span(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """Return the engine span that holds the pieces of the large values in a span."""
    return _PIECES + start, _PIECES + end


def stub_in_steps(value: bytes) -> Generator[None, None, Stub]:
    """Compute the stub of a large value in short steps."""
    checksum = 0
    for number, start in enumerate(range(0, len(value), sliced.PIECE), 1):
        checksum = google_crc32c.extend(checksum, value[start : start + sliced.PIECE])
        if number % _PIECES_PER_STEP == 0:
            yield
    return Stub(checksum, len(value), -(-len(value) // sliced.PIECE))


class MissingPieceError(Exception):
    """A piece that a stub refers to is missing or corrupt."""


def assembled(cursor: Any, key: bytes, stub: Stub) -> bytes:
    """Reassemble the value of `key` from a cursor's view. Raises MissingPieceError and RocksDB's errors."""
    takes_long()
    pieces: list[bytes] = []
    for piece_key in stub.keys(key):
        cursor.seek(piece_key)
        if not cursor.valid() or cursor.key() != piece_key:
            cursor.status()
            raise MissingPieceError(f"a piece of the value under {key.hex()} is missing")
        pieces.append(cursor.value())
        yield_point()
    return sliced.joined(pieces)


def resolved(cursor: Any, pairs: list[Pair], read_piece: Callable[[bytes], bytes]) -> list[Pair]:
    """Replace the stubs in pairs from a cursor's view by their values. `read_piece` reads stubs of `piece_files`."""
    found: list[Pair] = []
    for key, value in pairs:
        stub = stub_of(value)
        if stub is not None:
            found.append((key, assembled(cursor, key, stub)))
        else:
            found.append((key, read_piece(value) if is_stub(value) else value))
    return found


class LargeValues:
    """Tracks the stubs of one engine."""

    def __init__(self, found: Iterable[Pair], ahead: Iterable[Pair], *, whole: bool = True) -> None:
        """Load the state from the pairs under `STUBS` (`found`) and under `AHEAD` (`ahead`).

        `whole` is false if corruption hides some of them. Any value that is read may then be a stub.
        """
        self._is_complete = whole
        self.ahead: dict[bytes, Stub | None] = {key[len(AHEAD) :]: None for key, _ in ahead}
        """Maps each key with pieces written ahead to a stub that describes the pieces so far.

        The value is None for a key that was found when the engine opened, because some of its pieces may be missing.
        """
        self._stubs: dict[bytes, Stub] = {}
        for key, value in found:
            stub = stub_of(value)
            assert stub is not None, "nothing else is there"
            self._stubs[key[len(STUBS) :]] = stub

    def __bool__(self) -> bool:
        return bool(self._stubs) or not self._is_complete

    def batch(self, writes: Sequence[Write], stubs: dict[int, Stub]) -> list[Write]:
        """Rewrite a batch to store `stubs` (by index) instead of large values, and to delete replaced pieces."""
        rewritten: list[Write] = []
        large = {writes[index][0] for index in stubs}
        last = {key: stubs.get(index) for index, (key, _) in enumerate(writes) if key in large} if large else {}
        for index, (key, value) in enumerate(writes):
            stub = stubs.get(index)
            if stub is None and value is not None:
                rewritten.append((key, value))
                continue
            old = self._stubs.pop(key, None)
            if old is not None:
                if old != last.get(key):
                    rewritten += [(at, None) for at in old.keys(key)]
                rewritten.append((STUBS + key, None))
            if stub is None:
                rewritten.append((key, None))
            else:
                self._stubs[key] = stub
                rewritten += [(STUBS + key, stub.encoded()), (key, stub.encoded())]
        return rewritten

    def piece_ahead(self, key: bytes, number: int, data: bytes) -> list[Write]:
        """Return the writes that store the next piece of `key`'s future value.

        The list is empty if an earlier piece is missing, or if the key already has a large value.
        """
        before = self.ahead.get(key) if number else Stub(0, 0, 0)
        if before is None or before.pieces != number or key in self._stubs:
            return []
        self.ahead[key] = Stub(0, before.size + len(data), number + 1)
        return [(AHEAD + key, b""), (_PIECES + key + _PIECE_SUFFIX.pack(0, number), data)]

    def stubs_ahead(self, writes: Sequence[Write]) -> Iterator[tuple[int, Stub]]:
        """Find the writes in a batch that store the stub of a value that was written ahead.

        Yield (index, stub) pairs.
        """
        for index, (key, value) in enumerate(writes):
            stub = self.ahead.get(key)
            if stub is not None and value == stub.encoded():
                yield index, stub

    def end_ahead(self, key: bytes) -> tuple[bytes, bytes] | None:
        """Stop writing ahead for a key. Return the engine span of its pieces, unless they have become its value."""
        del self.ahead[key]
        stub = self._stubs.get(key)
        if stub is not None and not stub.checksum:
            return None
        return _PIECES + key + _PIECE_SUFFIX.pack(0, 0), _PIECES + key + _PIECE_SUFFIX.pack(1, 0)

    def forget(self, start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
        """Drop the stubs in a deleted span, and return the related engine spans that must also be deleted."""
        for key in [key for key in self._stubs if start <= key < end]:
            del self._stubs[key]
        for key in [key for key in self.ahead if start <= key < end]:
            del self.ahead[key]
        return [(kind + start, kind + end) for kind in (STUBS, _PIECES, AHEAD)]


def pieces_of(key: bytes, value: bytes, stub: Stub) -> Iterator[Write]:
    """Iterate over the writes of a large value's pieces."""
    for start, at in zip(range(0, len(value), sliced.PIECE), stub.keys(key), strict=True):
        yield at, value[start : start + sliced.PIECE]
