"""Defines the shared memory in which a process publishes its state to the other processes of its machine.

Those processes read its replicas' files directly (`mirror.py`). From this memory they learn, without a message, which
keys have changed since, which commits are pending, and whether the leader still holds its lease.

Each process has one *page*, which only that process writes, so no lock is needed. A page contains *boards*. A board is
a ring buffer of change records (*notes*) about one replica.

    page     node, time of its last snapshot request, the controller's lease and last timestamp; then BOARDS boards
    board    generation, end offset of the notes, the leader's lease, the last entry written; then the ring of notes

A board's generation changes each time the board is reused. A note becomes visible only when the end offset moves past
it, so a writer that is killed or paused in the middle of a note has published nothing. A reader first copies the notes,
and then checks that the writer cannot have overwritten them and has not started a new generation.

PURE.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from shardforge.ids import NodeId

BOARDS: Final = 16
PAGE_BYTES: Final = 8 << 20
"""Only the boards that have been used occupy physical memory."""

PREWRITTEN: Final = 0
"""Note kind for a new pending commit: its transaction, the lower bound on its timestamp, and its keys."""
REMOVED: Final = 1
"""Note kind for the removal of a transaction's pending commit."""
WRITING: Final = 2
"""Note kind for a batch that is about to be written to the engine: its last entry, its size and its `Commits`."""
PREWRITTEN_FOOTPRINT: Final = 3
"""Like `PREWRITTEN`, but with the spans that cover the commit (its footprint) instead of its keys."""
WRITING_MUCH: Final = 4
"""Like `WRITING`, but with only the keys of the new versions."""

type Note = tuple[int, int, int, Any]
"""A note's kind, two numbers and a list. None instead of a list of keys means all keys."""

_WORD_BYTES: Final = 8
_HEAD_BYTES: Final = 64
_LENGTH_BYTES: Final = 4
_NODE: Final = 0
_REQUESTED_NS: Final = 1
_GENERATION: Final = 0
_END: Final = 1
_LEASE_US: Final = 2
_LAST: Final = 3

_encode: Final = msgspec.msgpack.Encoder().encode
type _Item = bytes | tuple[int, list[tuple[bytes, bytes | None]]]
_decode: Final = msgspec.msgpack.Decoder(tuple[int, int, int, list[_Item] | None]).decode
"""The decoder needs exact types, because compiled code does not accept a list where a tuple is declared."""


class Board:
    """A ring buffer of notes about one replica. Only the replica's owner may call the methods that write."""

    def __init__(self, memory: memoryview) -> None:
        self._words: Any = memory[:_HEAD_BYTES].cast("q")
        self._ring: Any = memory[_HEAD_BYTES:]
        self._size: int = len(self._ring)
        self._note_bytes_max = self._size // 4

    @property
    def generation(self) -> int:
        """Identifies the board's current use."""
        generation: int = self._words[_GENERATION]
        return generation

    @property
    def end(self) -> int:
        """The end offset of the notes: the total number of bytes ever written to the ring."""
        end: int = self._words[_END]
        return end

    @property
    def lease_until_us(self) -> int:
        """When the replica's leader lease expires on the machine's monotonic clock, or 0 if it has none."""
        until_us: int = self._words[_LEASE_US]
        return until_us

    @property
    def written(self) -> int:
        """The index of the last entry written to the engine."""
        index: int = self._words[_LAST]
        return index

    def begin(self, generation: int) -> None:
        """Start a new generation, which invalidates the readers of the previous one."""
        self._words[_GENERATION] = generation
        self._words[_LEASE_US] = 0

    def post_lease(self, until_us: int) -> None:
        """Set `lease_until_us`."""
        self._words[_LEASE_US] = until_us

    def post_written(self, index: int) -> None:
        """Set `written`."""
        self._words[_LAST] = index

    def post(self, kind: int, first: int, second: int, keys: Sequence[bytes] | None) -> None:
        """Append a note. If its keys would take up too much of the ring, the note applies to all keys instead."""
        if not self.try_post(kind, first, second, keys):
            self.try_post(kind, first, second, None)

    def try_post(self, kind: int, first: int, second: int, items: Sequence[object] | None) -> bool:
        """Append a note, or return False if its list would take up too much of the ring."""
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
        """Return the notes between two earlier values of `end`, or None if they may have been overwritten."""
        at, size = start % self._size, min(end - start, self._size)
        data = bytes(self._ring[at : at + size])
        if len(data) < size:
            data += bytes(self._ring[: size - len(data)])
        # The writer may be in the middle of one more note beyond the end offset.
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
    """The shared memory that one process publishes to the other processes of its machine."""

    def __init__(self, memory: memoryview) -> None:
        self._words: Any = memory[:_HEAD_BYTES].cast("q")
        size = (len(memory) - _HEAD_BYTES) // BOARDS // _WORD_BYTES * _WORD_BYTES
        starts = [_HEAD_BYTES + number * size for number in range(BOARDS)]
        self.boards = [Board(memory[start : start + size]) for start in starts]

    def take_over(self, node: NodeId, generation: int) -> None:
        """Invalidate everything that a previous process published. Must be called before touching any replica."""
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
        """When the process last requested a snapshot timestamp."""
        asked_ns: int = self._words[_REQUESTED_NS]
        return asked_ns

    def post_asked(self, now_ns: int) -> None:
        """Set `asked_ns`."""
        self._words[_REQUESTED_NS] = now_ns

    def post_lease(self, until_us: int) -> None:
        """Publish when this process's lease as the controller expires."""
        self._words[_LEASE_US] = until_us

    def post_timestamp(self, last: int) -> None:
        """Publish the last timestamp that the controller allocated."""
        self._words[_LAST] = last

    def last_timestamp(self, now_us: int) -> int:
        """Return the last allocated timestamp, or 0 if the process does not hold the controller's lease."""
        last: int = self._words[_LAST] if now_us < self._words[_LEASE_US] else 0
        return last
