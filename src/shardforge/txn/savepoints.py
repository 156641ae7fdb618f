"""The savepoints of one transaction: positions in its undo log of writes, and in its log of locks."""

from __future__ import annotations

from bisect import bisect_right
from typing import final

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.yielding import each, free_later, yield_point
from shardforge.txn.rows import HeldLock


@final
class Savepoints:
    """A savepoint is its number here. The *depth* of a write or a lock is the number of savepoints before it."""

    def __init__(self) -> None:
        self.writes: list[int] = []
        """The position of each in the `UndoLog`."""
        self.locks: list[int] = []
        """The position of each in `lock_log`."""
        self.lock_log: list[tuple[bytes, HeldLock | None]] = []
        """The locks taken since the first savepoint, each with the one that the row had before."""
        self.locked_earlier: KeyTable[None] = KeyTable()
        """Streamed keys with a savepoint between their lock and their first write. No intent can stand for the lock."""

    def add(self, position: int) -> int:
        """Set a savepoint at a position of the undo log."""
        self.writes.append(position)
        self.locks.append(len(self.lock_log))
        return len(self.writes) - 1

    def keep(self, count: int) -> None:
        """Forget all but the first savepoints."""
        del self.writes[count:]
        del self.locks[count:]
        if not count:
            free_later(self.lock_log)

    def note_first_writes(self, positions: KeyTable[int]) -> None:
        """Find the keys of `locked_earlier` among locked ones, by the positions of their first writes. It yields."""
        for place, (key, before) in enumerate(each(self.lock_log)):
            position = positions.pop(key)
            depth = bisect_right(self.locks, place) if before is None else 0
            if position is not None and depth < bisect_right(self.writes, position):
                self.locked_earlier[key] = None
        self.locked_earlier.set_all(each(positions), None)  # they were locked before the first savepoint

    def forget_locks(self, held: KeyTable[HeldLock]) -> None:
        """Forget all locks but these, because spans hold the others until the transaction ends. It yields."""
        log: list[tuple[bytes, HeldLock | None]] = Pile()
        earlier: KeyTable[None] = KeyTable()
        locks: list[int] = []
        for start, end in zip(self.locks, [*self.locks[1:], len(self.lock_log)], strict=True):
            locks.append(len(log))
            log += [entry for entry in each(self.lock_log[start:end]) if entry[0] in held]
            yield_point()
        earlier.set_all([key for key in each(self.locked_earlier) if key in held], None)
        free_later(self.lock_log)
        self.lock_log, self.locks, self.locked_earlier = log, locks, earlier
