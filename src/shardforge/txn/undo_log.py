"""Records the state that each write has replaced since a transaction's first savepoint, for ROLLBACK TO.

A large transaction *streams* its buffered writes to their shards, where they are stored as *intents*. The undo entries
of those writes are then spilled to a temporary file.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, final

import msgspec

from shardforge.scheduler.chunks import Pile
from shardforge.storage.spill import Piece, SpillFile, SpillSpace

type Undo = tuple[bytes, bool, bytes | None]
"""A key, whether the transaction had written it before, and the value of that earlier write."""

_DECODER: Final = msgspec.msgpack.Decoder(list[tuple[bytes, bool, bytes | None]])


@final
class UndoLog:
    """A stack of undo entries. A *position* is the number of entries below that point."""

    def __init__(self) -> None:
        self.recent: list[Undo] = Pile()
        """The entries in memory.

        They describe only the write buffer, so a key that they record as not written before may still have an intent.
        """
        self.spilled = 0
        """The position of the first entry in `recent`.

        Earlier entries are in the file. Unlike those in memory, they count a key's intent as an earlier write.
        """
        self._file: SpillFile | None = None
        self._pieces: list[tuple[int, Piece]] = []
        """The pieces of the file, each with the position of its first entry."""

    def write(self, first: int, entries: Sequence[Undo], space: SpillSpace) -> tuple[int, Piece]:
        """Write entries to the file, and return their position and their piece of the file.

        `entries` correspond to the recent entries from index `first` on. They replace those only in `forget_recent`.
        """
        if self._file is None:
            self._file = space.file()
        return self.spilled + first, self._file.write(msgspec.msgpack.encode(entries))

    def forget_recent(self, pieces: Sequence[tuple[int, Piece]]) -> None:
        """Replace all recent entries with the pieces that `write` returned. Raises as `SpillFile.write` does."""
        if self._file is not None:
            self._file.flush()
        self._pieces += pieces
        self.spilled += len(self.recent)
        self.recent = Pile()

    def last_spilled(self, position: int) -> list[Undo]:
        """Return the last batch of spilled entries, omitting any below `position`. Raises StorageError."""
        assert self._file is not None, "entries are spilled"
        first, piece = self._pieces[-1]
        entries: list[Undo] = _DECODER.decode(self._file.read([piece])[0])
        return entries[max(0, position - first) : self.spilled - first]

    def drop_spilled(self, count: int) -> None:
        """Pop `count` entries that `last_spilled` returned, after they have been undone."""
        self.spilled -= count
        if self.spilled == self._pieces[-1][0]:
            self._pieces.pop()
        if not self._pieces:
            self._file = None
