"""What each write since a transaction's first savepoint has replaced. The entries of streamed writes lie in a file."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, final

import msgspec

from shardforge.scheduler.chunks import Pile
from shardforge.storage.spill import Piece, SpillFile, SpillSpace

type Undo = tuple[bytes, bool, bytes | None]
"""A key, whether the transaction had written it before, and what."""

_DECODER: Final = msgspec.msgpack.Decoder(list[tuple[bytes, bool, bytes | None]])


@final
class UndoLog:
    """A stack of entries. A *position* is the number of entries below it."""

    def __init__(self) -> None:
        self.recent: list[Undo] = Pile()
        """These tell only of writes in memory. Below such a write, an intent may still have its key."""
        self.spilled = 0
        """The position of the first recent entry. The entries below it tell of intents too."""
        self._file: SpillFile | None = None
        self._pieces: list[tuple[int, Piece]] = []
        """Each with the position of its first entry."""

    def write(self, first: int, entries: Sequence[Undo], space: SpillSpace) -> tuple[int, Piece]:
        """Write what stands for the recent entries from the `first` on. It counts only after `forget_recent`."""
        if self._file is None:
            self._file = space.file()
        return self.spilled + first, self._file.write(msgspec.msgpack.encode(entries))

    def forget_recent(self, pieces: Sequence[tuple[int, Piece]]) -> None:
        """Let the pieces that `write` gave take the place of all recent entries. Raises as `SpillFile.write`."""
        if self._file is not None:
            self._file.flush()
        self._pieces += pieces
        self.spilled += len(self.recent)
        self.recent = Pile()

    def last_spilled(self, position: int) -> list[Undo]:
        """Some of the last entries in the file, none of them below a position. Raises StorageError."""
        assert self._file is not None, "entries are spilled"
        first, piece = self._pieces[-1]
        entries: list[Undo] = _DECODER.decode(self._file.read([piece])[0])
        return entries[max(0, position - first) : self.spilled - first]

    def drop_spilled(self, count: int) -> None:
        """The entries that `last_spilled` gave are undone."""
        self.spilled -= count
        if self.spilled == self._pieces[-1][0]:
            self._pieces.pop()
        if not self._pieces:
            self._file = None
