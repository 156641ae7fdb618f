"""The writes of its own transaction that a statement or a cursor must not see, because it began before them.

For each such key it keeps what the statement sees instead. That goes to a temporary file when the writes are streamed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, final

import msgspec

from shardforge.scheduler.keytables import KeyTable
from shardforge.storage.spill import SpillSpace
from shardforge.storage.spill_table import SpillTable

type Before = tuple[bool | None, bytes | None]
"""Whether a key had been written, and what. None: not in memory, but it may have been an intent."""

_DECODER: Final = msgspec.msgpack.Decoder(tuple[bool | None, bytes | None])


@final
class HiddenWrites:
    """The keys that were written since one moment, each with its state at that moment."""

    __slots__ = ("_spilled", "recent")

    def __init__(self) -> None:
        self.recent: KeyTable[Before] = KeyTable()
        """A key here may be in the file too, whose older state counts. So a write need not look into the file."""
        self._spilled: SpillTable | None = None

    def __bool__(self) -> bool:
        return self._spilled is not None or len(self.recent) > 0

    def __contains__(self, key: bytes) -> bool:
        return key in self.recent or (self._spilled is not None and self._spilled.get(key) is not None)

    def get(self, key: bytes) -> Before | None:
        """The key's state at that moment; None if it was not written since."""
        data = None if self._spilled is None else self._spilled.get(key)
        if data is None:
            return self.recent.get(key)
        before: Before = _DECODER.decode(data)
        return before

    def note(self, key: bytes, before: Before) -> None:
        """The key is about to be written."""
        if key not in self.recent:
            self.recent[key] = before

    def spill(self, keys: Sequence[bytes], space: SpillSpace) -> None:
        """Move a few of the recent keys to the file. Raises 53100, 53400, 58030."""
        if self._spilled is None:
            self._spilled = SpillTable(space)
        self._spilled.add([(key, msgspec.msgpack.encode(self.recent[key])) for key in keys])
        for key in keys:
            del self.recent[key]
