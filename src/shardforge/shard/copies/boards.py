"""The layout of a process's page of shared memory. Only that process writes it, so there is no lock to keep. PURE.

    page     node, time of its last question, the controller's lease and last timestamp; then BOARDS boards
    board    generation, end of the notes, the leader's lease, the last entry written; then a ring of notes

A *board* serves one replica at a time, and each use has a new generation. A note counts once the end has moved behind
it, so a writer that is killed or stopped amid a note has said nothing. A reader copies notes first, and then looks
whether the writer can have come round to them, or has begun another generation.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from shardforge.ids import NodeId

BOARDS: Final = 16
PAGE_BYTES: Final = 8 << 20
"""Only the boards that were used take memory."""

PREWRITTEN: Final = 0
"""The note of a pending commit: its transaction, its floor, and its keys."""
REMOVED: Final = 1
"""The note that a transaction's pending commit is gone."""
WRITING: Final = 2
"""The note of a batch that the engine is about to take: its last entry, its bytes, and its `Commits`."""
PREWRITTEN_MANY: Final = 3
"""As `PREWRITTEN`, with the commit's footprint in place of its keys."""
WRITING_MUCH: Final = 4
"""As `WRITING`, with only the keys of the versions."""

type Note = tuple[int, int, int, Any]
"""The kind, two numbers, and a list. None in place of a list of keys stands for all keys."""

_WORD_BYTES: Final = 8
_HEAD_BYTES: Final = 64
_LENGTH_BYTES: Final = 4
_NODE: Final = 0
_ASKED_NS: Final = 1
_GENERATION: Final = 0
_END: Final = 1
_LEASE_US: Final = 2
_LAST: Final = 3

_encode: Final = msgspec.msgpack.Encoder().encode
type _Item = bytes | tuple[int, list[tuple[bytes, bytes | None]]]
_decode: Final = msgspec.msgpack.Decoder(tuple[int, int, int, list[_Item] | None]).decode
"""Compiled code takes no list in place of a tuple, so the decoder has to know the types."""


class Board:
    """The notes about one replica. Its owner calls the methods that write."""

    def __init__(self, memory: memoryview) -> None:
        self._words: Any = memory[:_HEAD_BYTES].cast("q")
        self._ring: Any = memory[_HEAD_BYTES:]
        self._size: int = len(self._ring)
        self._note_bytes_max = self._size // 4

    @property
    def generation(self) -> int:
        """The number of the board's present use."""
        generation: int = self._words[_GENERATION]
        return generation

    @property
    def end(self) -> int:
        """The number of bytes that were ever noted here."""
        end: int = self._words[_END]
        return end

    @property
    def lease_until_us(self) -> int:
        """The end of the lease under which the replica leads, by the machine's monotonic clock, or 0."""
        until_us: int = self._words[_LEASE_US]
        return until_us

    @property
    def written(self) -> int:
        """The last entry that the engine has taken."""
        index: int = self._words[_LAST]
        return index

    def begin(self, generation: int) -> None:
        """Begin another generation. The readers of the former one get nothing more."""
        self._words[_GENERATION] = generation
        self._words[_LEASE_US] = 0

    def post_lease(self, until_us: int) -> None:
        """Set `lease_until_us`."""
        self._words[_LEASE_US] = until_us

    def post_written(self, index: int) -> None:
        """Set `written`."""
        self._words[_LAST] = index

    def post(self, kind: int, first: int, second: int, keys: Sequence[bytes] | None) -> None:
        """Add a note. If its keys would take too much of the ring, it is about all keys."""
        if not self.try_post(kind, first, second, keys):
            self.try_post(kind, first, second, None)

    def try_post(self, kind: int, first: int, second: int, items: Sequence[object] | None) -> bool:
        """Add a note, or return False if its list would take too much of the ring."""
        body: bytes = _encode((kind, first, second, items))
        if items is not None and _LENGTH_BYTES + len(body) > self._note_bytes_max:
            return False
        data, end = len(body).to_bytes(_LENGTH_BYTES, "little") + body, self.end
        at = end % self._size
        room = self._size - at
        if len(data) <= room:
            self._ring[at : at + len(data)] = data
        else:
            self._ring[at:] = data[:room]
            self._ring[: len(data) - room] = data[room:]
        self._words[_END] = end + len(data)
        return True

    def notes(self, generation: int, start: int, end: int) -> list[Note] | None:
        """Return the notes between two former values of `end`, or None if they are not there any more."""
        at, size = start % self._size, min(end - start, self._size)
        data = bytes(self._ring[at : at + size])
        if len(data) < size:
            data += bytes(self._ring[: size - len(data)])
        # The writer may be amid one more note behind the end.
        if self.end + self._note_bytes_max - start > self._size or self.generation != generation:
            return None
        found: list[Note] = []
        at = 0
        while at < size:
            begin = at + _LENGTH_BYTES
            at = begin + int.from_bytes(data[at:begin], "little")
            found.append(_decode(data[begin:at]))
        return found


class Page:
    """All that one process tells the others of its machine."""

    def __init__(self, memory: memoryview) -> None:
        self._words: Any = memory[:_HEAD_BYTES].cast("q")
        size = (len(memory) - _HEAD_BYTES) // BOARDS // _WORD_BYTES * _WORD_BYTES
        starts = [_HEAD_BYTES + number * size for number in range(BOARDS)]
        self.boards = [Board(memory[start : start + size]) for start in starts]

    def take_over(self, node: NodeId, generation: int) -> None:
        """Withdraw all that a former process has posted. A process does this before it touches its replicas."""
        self.post_lease(0)
        for board in self.boards:
            board.begin(generation)
        self._words[_NODE] = node

    @property
    def node(self) -> NodeId:
        """The process's node, or 0 before its first start."""
        return NodeId(self._words[_NODE])

    @property
    def asked_ns(self) -> int:
        """When the process has last asked for a snapshot."""
        asked_ns: int = self._words[_ASKED_NS]
        return asked_ns

    def post_asked(self, now_ns: int) -> None:
        """Set `asked_ns`."""
        self._words[_ASKED_NS] = now_ns

    def post_lease(self, until_us: int) -> None:
        """Say until when this process is the controller."""
        self._words[_LEASE_US] = until_us

    def post_timestamp(self, last: int) -> None:
        """Say which timestamp the controller has given last."""
        self._words[_LAST] = last

    def last_timestamp(self, now_us: int) -> int:
        """Return the last timestamp that was given, or 0 unless the process is the controller under its lease."""
        last: int = self._words[_LAST] if now_us < self._words[_LEASE_US] else 0
        return last
