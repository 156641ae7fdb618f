"""Hides a transaction's own writes from a statement or cursor that started before they were made.

For example, a cursor must keep returning a row's old value after a later UPDATE in the same transaction. So before a
key is overwritten, its state is saved here, and the statement or cursor reads that state instead. When a large
transaction *streams* its writes (sends them to the shards before COMMIT, as *intents*), the saved states spill to a
temporary file.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, final

import msgspec

from shardforge.scheduler.keytables import KeyTable
from shardforge.storage.spill import SpillSpace
from shardforge.storage.spill_table import SpillTable

type Before = tuple[bool | None, bytes | None]
"""Whether the transaction had written a key, and the value of that write.

A flag of None means that the key was not in the write buffer, but may have been streamed as an intent.
"""

_DECODER: Final = msgspec.msgpack.Decoder(tuple[bool | None, bytes | None])


@final
class HiddenWrites:
    """The keys written since a statement or cursor started, each with the state that it had at that start."""

    __slots__ = ("_spilled", "recent")

    def __init__(self) -> None:
        self.recent: KeyTable[Before] = KeyTable()
        """The earlier states that are in memory.

        If a key is also in the spill file, the file's older state takes precedence. A write therefore never has to read
        the file.
        """
        self._spilled: SpillTable | None = None

    def __bool__(self) -> bool:
        return self._spilled is not None or len(self.recent) > 0

    def __contains__(self, key: bytes) -> bool:
        return key in self.recent or (self._spilled is not None and self._spilled.get(key) is not None)

    def get(self, key: bytes) -> Before | None:
        """Return the key's original state, or None if it has not been written since."""
        data = None if self._spilled is None else self._spilled.get(key)
        if data is None:
            return self.recent.get(key)
        before: Before = _DECODER.decode(data)
        return before

    def note(self, key: bytes, before: Before) -> None:
        """Record the state of a key that is about to be written, unless one is already recorded."""
        if key not in self.recent:
            self.recent[key] = before

    def spill(self, keys: Sequence[bytes], space: SpillSpace) -> None:
        """Move the given keys from `recent` to the spill file. Raises 53100, 53400 and 58030."""
        if self._spilled is None:
            self._spilled = SpillTable(space)
        self._spilled.add([(key, msgspec.msgpack.encode(self.recent[key])) for key in keys])
        for key in keys:
            del self.recent[key]
