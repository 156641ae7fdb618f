"""Values of many megabytes in RocksDB: in pieces, each under a key of its own.

    <key>                                a stub, which says how many pieces there are
    \\xff \\x00 <key>                      the same stub: so all of them are found when the engine is opened
    \\xff \\x01 <key> <checksum> <number>  a piece
    \\xff \\x02 <key>                      nothing: pieces were written ahead, and may never get a stub

rocksdict holds the interpreter while it copies a value or reads its block from a file, which takes 60 to 200 ms for 50
MB. A piece takes less than a millisecond, and the caller yields between two. Pieces may be written ahead, while a value
comes through the log in fragments. Their checksum is 0: it only names them. Invariant: a stub is written after its
pieces, and in the batch that removes it they go too. So every state of the engine that has a stub has its pieces.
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
"""Every stub begins so, also those of `piece_files`. No row does: its first two bytes are the number of its layout."""
_MAGIC: Final = MARK + bytes.fromhex("5be4f916")
_STUB: Final = struct.Struct(">16sIII")
STUB_BYTES: Final = _STUB.size
"""Most values are told from a stub by their length alone."""
_SUMMED_AT_ONCE: Final = 8
"""Pieces."""
_NAME: Final = struct.Struct(">II")


class Stub(NamedTuple):
    """The stand-in for a large value."""

    checksum: int
    size: int
    pieces: int

    def encoded(self) -> bytes:
        """The stub as a value."""
        return _STUB.pack(_MAGIC, *self)

    def keys(self, key: bytes) -> Iterator[bytes]:
        """Where the pieces of the value of `key` are."""
        for number in range(self.pieces):
            yield _PIECES + key + _NAME.pack(self.checksum, number)


def stub_of(value: bytes) -> Stub | None:
    """The stub, if a value is that of a large value."""
    if len(value) != _STUB.size or not value.startswith(_MAGIC):
        return None
    return Stub(*_STUB.unpack(value)[1:])


def is_stub(value: bytes | None) -> bool:
    """Whether a value stands for a large one, or for a piece of a file."""
    return value is not None and len(value) == STUB_BYTES and value.startswith(MARK)


def owner(key: bytes) -> bytes:
    """The key whose value a stub or a piece belongs to; any other key itself."""
    return key[len(STUBS) :] if key.startswith((STUBS, _PIECES, AHEAD)) else key


def key_of_piece(key: bytes) -> bytes:
    """The key of the value that has a piece under this key."""
    return key[len(_PIECES) : -_NAME.size]


def pieces_span(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """The engine's span with the pieces of the large values of a span."""
    return _PIECES + start, _PIECES + end


def stub_in_steps(value: bytes) -> Generator[None, None, Stub]:
    """The stub that a large value gets, in steps of which none takes long."""
    checksum = 0
    for number, start in enumerate(range(0, len(value), sliced.PIECE), 1):
        checksum = google_crc32c.extend(checksum, value[start : start + sliced.PIECE])
        if number % _SUMMED_AT_ONCE == 0:
            yield
    return Stub(checksum, len(value), -(-len(value) // sliced.PIECE))


class MissingPieceError(Exception):
    """A stub has no pieces: a file is damaged."""


def assembled(cursor: Any, key: bytes, stub: Stub) -> bytes:
    """The value of `key`, in the state that a cursor shows. Raises MissingPieceError, and whatever RocksDB says."""
    takes_long()
    pieces: list[bytes] = []
    for at in stub.keys(key):
        cursor.seek(at)
        if not cursor.valid() or cursor.key() != at:
            cursor.status()
            raise MissingPieceError(f"a piece of the value under {key.hex()} is missing")
        pieces.append(cursor.value())
        yield_point()
    return sliced.joined(pieces)


def resolved(cursor: Any, pairs: list[Pair], read_piece: Callable[[bytes], bytes]) -> list[Pair]:
    """Pairs of the state that a cursor shows, with whole values. `read_piece` takes the stubs of `piece_files`."""
    found: list[Pair] = []
    for key, value in pairs:
        stub = stub_of(value)
        if stub is not None:
            found.append((key, assembled(cursor, key, stub)))
        else:
            found.append((key, read_piece(value) if is_stub(value) else value))
    return found


class LargeValues:
    """The stubs of one engine."""

    def __init__(self, found: Iterable[Pair], ahead: Iterable[Pair], *, whole: bool = True) -> None:
        """`found`: the pairs from `STUBS` on, up to the pieces. `ahead`: those from `AHEAD` on.

        `whole` is false where damage hides some of them. Then any value that is read may be a stub.
        """
        self._whole = whole
        self.ahead: dict[bytes, Stub | None] = {key[len(AHEAD) :]: None for key, _ in ahead}
        """The value that has been written ahead for a key; None where pieces may be missing."""
        self._stubs: dict[bytes, Stub] = {}
        for key, value in found:
            stub = stub_of(value)
            assert stub is not None, "nothing else is there"
            self._stubs[key[len(STUBS) :]] = stub

    def __bool__(self) -> bool:
        return bool(self._stubs) or not self._whole

    def batch(self, writes: Sequence[Write], stubs: dict[int, Stub]) -> list[Write]:
        """A batch with stubs in place of large values, by their places in it, and without what they replace."""
        found: list[Write] = []
        large = {writes[place][0] for place in stubs}
        last = {key: stubs.get(place) for place, (key, _) in enumerate(writes) if key in large} if large else {}
        for place, (key, value) in enumerate(writes):
            stub = stubs.get(place)
            if stub is None and value is not None:
                found.append((key, value))
                continue
            old = self._stubs.pop(key, None)
            if old is not None:
                if old != last.get(key):
                    found += [(at, None) for at in old.keys(key)]
                found.append((STUBS + key, None))
            if stub is None:
                found.append((key, None))
            else:
                self._stubs[key] = stub
                found += [(STUBS + key, stub.encoded()), (key, stub.encoded())]
        return found

    def piece_ahead(self, key: bytes, number: int, data: bytes) -> list[Write]:
        """The writes of the next piece of a value that `key` is about to get; none if an earlier piece is missing."""
        before = self.ahead.get(key) if number else Stub(0, 0, 0)
        if before is None or before.pieces != number or key in self._stubs:
            return []
        self.ahead[key] = Stub(0, before.size + len(data), number + 1)
        return [(AHEAD + key, b""), (_PIECES + key + _NAME.pack(0, number), data)]

    def stubs_ahead(self, writes: Sequence[Write]) -> Iterator[tuple[int, Stub]]:
        """The places in a batch where the stub of what was written ahead stands for a value."""
        for place, (key, value) in enumerate(writes):
            stub = self.ahead.get(key)
            if stub is not None and value == stub.encoded():
                yield place, stub

    def end_ahead(self, key: bytes) -> tuple[bytes, bytes] | None:
        """No more pieces come for a key. The engine's span of them, unless they have become its value."""
        del self.ahead[key]
        stub = self._stubs.get(key)
        if stub is not None and not stub.checksum:
            return None
        return _PIECES + key + _NAME.pack(0, 0), _PIECES + key + _NAME.pack(1, 0)

    def forget(self, start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
        """The engine's spans that have more of a span that is removed."""
        for key in [key for key in self._stubs if start <= key < end]:
            del self._stubs[key]
        for key in [key for key in self.ahead if start <= key < end]:
            del self.ahead[key]
        return [(kind + start, kind + end) for kind in (STUBS, _PIECES, AHEAD)]


def pieces_of(key: bytes, value: bytes, stub: Stub) -> Iterator[Write]:
    """The writes of a large value's pieces."""
    for start, at in zip(range(0, len(value), sliced.PIECE), stub.keys(key), strict=True):
        yield at, value[start : start + sliced.PIECE]
