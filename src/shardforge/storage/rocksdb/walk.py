"""An iterator over RocksDB's state at one moment, as a `Walk`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from shardforge import unpatched

if TYPE_CHECKING:
    from shardforge.storage.rocksdb.reader import RocksReader

STEP_SECONDS: Final = 5e-6
"""A step or a seek takes less processor time, unless removed keys are in its way."""


class RocksWalk:
    """A `Walk` on an iterator of RocksDB. Its steps are the iterator's own methods, so each costs one call."""

    def __init__(self, engine: RocksReader, cursor: Any, kept: list[Any], bound: bytes | None, brief: bool) -> None:
        """`kept`: the engine's iterators over this state. A `brief` cursor is one of them, and goes back there."""
        self.key: Any = cursor.key
        self.value: Any = cursor.value
        self.next: Any = cursor.next
        self.previous: Any = cursor.prev
        self.bound = bound
        """rocksdict only borrows these bytes, so they have to live as long as the cursor."""
        self._engine = engine
        self._database: Any = engine._database
        self._pieces = engine._pieces.reader
        self._cursor = cursor
        self._kept = kept
        self._brief = brief
        self._began = 0.0
        """The thread's time at the first seek of a read, or 0. A brief cursor never gets slow, and is not timed."""

    def seek(self, start: bytes, end: bytes, reverse: bool) -> None:
        """Go to the first pair of a span, or in reverse to the last. Later steps must keep that direction."""
        if not self._brief and not self._began:
            self._began = unpatched.thread_time()
        if not reverse:
            self._cursor.seek(start)
            return
        self._cursor.seek_for_prev(end)
        if self.key() == end:
            self.previous()

    def gave_up(self) -> bool:
        """Whether it stands on no pair because it met many removed keys, and not at the end. Raises StorageError."""
        if not self._brief:
            self._engine.check(self._cursor, self._database)
            return False
        try:
            self._cursor.status()
        except Exception:  # noqa: BLE001 - it gave up, or a thorough one will say what is wrong
            return True
        return False

    def whole(self, key: bytes, stub: bytes) -> bytes:
        """Return the large value for a stub. It yields meanwhile, and the walk needs a seek afterwards."""
        self._began = 0.0
        return self._engine.whole(self._cursor, [(key, stub)], self._database, self._pieces, yields=True)[0][1]

    def end_read(self, steps: int) -> None:
        """Tell the engine how much time the read has lost among removed keys."""
        if self._began:
            lost = unpatched.thread_time() - self._began - steps * STEP_SECONDS
            self._began = 0.0
            if lost > 0:
                self._engine.note_lost_time(lost)

    def is_current(self) -> bool:
        """Whether nothing has been written since the walk was made."""
        return not self._engine._is_writing and self._kept is self._engine._cursors

    def close(self) -> None:
        """Give the iterator back for the next walk, if it is one that the engine keeps."""
        if self._brief:
            self._kept.append(self._cursor)
