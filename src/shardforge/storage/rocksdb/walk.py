"""Implements `Walk`, the engine's point-in-time iterator, for RocksDB.

There are two kinds. A *brief* iterator comes from a pool, and *gives up* (stops early) after a few tombstones. A
*thorough* iterator steps over any number of tombstones, and reports the time that this takes, so that the engine can
decide to flush.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from shardforge import unpatched

if TYPE_CHECKING:
    from shardforge.storage.rocksdb.reader import RocksReader

STEP_SECONDS: Final = 5e-6
"""A step or seek takes less CPU time than this, unless it has to skip tombstones."""


class RocksWalk:
    """A `Walk` over a RocksDB iterator. It exposes the iterator's own methods, so each step costs only one call."""

    def __init__(self, engine: RocksReader, cursor: Any, pool: list[Any], bound: bytes | None, brief: bool) -> None:
        """Wrap a cursor. `pool` is the engine's pool of iterators over the current state.

        A `brief` cursor is one that gives up after a few tombstones. It comes from the pool, and `close` returns it
        there.
        """
        self.key: Any = cursor.key
        self.value: Any = cursor.value
        self.next: Any = cursor.next
        self.previous: Any = cursor.prev
        self.bound = bound
        """The cursor's upper bound. rocksdict only borrows these bytes, so they must outlive the cursor."""
        self._engine = engine
        self._database: Any = engine._database
        self._pieces = engine._pieces.reader
        self._cursor = cursor
        self._kept = pool
        self._brief = brief
        self._began = 0.0
        """The thread's CPU time at a read's first seek, or 0. A brief cursor is never slow, so it is not timed."""

    def seek(self, start: bytes, end: bytes, reverse: bool) -> None:
        """Seek to the span's first pair, or to its last if `reverse`.

        Subsequent steps must go in the same direction.
        """
        if not self._brief and not self._began:
            self._began = unpatched.thread_time()
        if not reverse:
            self._cursor.seek(start)
            return
        self._cursor.seek_for_prev(end)
        if self.key() == end:
            self.previous()

    def gave_up(self) -> bool:
        """Whether the iterator stopped because of too many tombstones, and not at the end. Raises StorageError."""
        if not self._brief:
            self._engine.check(self._cursor, self._database)
            return False
        try:
            self._cursor.status()
        except Exception:  # noqa: BLE001 - it gave up, or a thorough iterator will report the error
            return True
        return False

    def whole(self, key: bytes, stub: bytes) -> bytes:
        """Read the large value for a stub. This may yield, and the iterator needs a new seek afterwards."""
        self._began = 0.0
        return self._engine.whole(self._cursor, [(key, stub)], self._database, self._pieces, yields=True)[0][1]

    def end_read(self, steps: int) -> None:
        """Report to the engine how much time the read spent skipping tombstones."""
        if self._began:
            lost = unpatched.thread_time() - self._began - steps * STEP_SECONDS
            self._began = 0.0
            if lost > 0:
                self._engine.note_lost_time(lost)

    def is_current(self) -> bool:
        """Whether nothing has been written since the iterator was opened."""
        return not self._engine._is_writing and self._kept is self._engine._cursors

    def close(self) -> None:
        """Return the iterator to the engine's pool, if it came from there."""
        if self._brief:
            self._kept.append(self._cursor)
