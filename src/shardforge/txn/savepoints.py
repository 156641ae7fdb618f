"""Tracks a transaction's savepoints, as positions in its undo log of writes and in its log of locks."""

from __future__ import annotations

from bisect import bisect_right
from typing import final

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.yielding import each, free_later, yield_point
from shardforge.txn.rows import HeldLock


@final
class Savepoints:
    """The savepoints of one transaction, each identified by its index.

    The *depth* of a write or lock is the number of savepoints before it.
    """

    def __init__(self) -> None:
        self.writes: list[int] = []
        """Each savepoint's position in the `UndoLog`."""
        self.locks: list[int] = []
        """Each savepoint's position in `lock_log`."""
        self.lock_log: list[tuple[bytes, HeldLock | None]] = []
        """The locks taken since the first savepoint, each with the row's previous lock."""
        self.locked_earlier: KeyTable[None] = KeyTable()
        """Keys that were locked before a savepoint, and first written (and sent to their shard) after it.

        Lock escalation normally drops the row lock of such a write, because the uncommitted value in the shard (the
        *intent*) marks the key as locked. These keys must keep their row locks, because ROLLBACK TO would remove the
        intent while the lock has to remain.
        """

    def add(self, position: int) -> int:
        """Add a savepoint at a position of the undo log, and return its index."""
        self.writes.append(position)
        self.locks.append(len(self.lock_log))
        return len(self.writes) - 1

    def keep(self, count: int) -> None:
        """Discard all but the first `count` savepoints."""
        del self.writes[count:]
        del self.locks[count:]
        if not count:
            free_later(self.lock_log)

    def note_first_writes(self, positions: KeyTable[int]) -> None:
        """Add to `locked_earlier`, given the undo log position of each locked key's first write. May yield."""
        for index, (key, before) in enumerate(each(self.lock_log)):
            position = positions.pop(key)
            depth = bisect_right(self.locks, index) if before is None else 0
            if position is not None and depth < bisect_right(self.writes, position):
                self.locked_earlier[key] = None
        self.locked_earlier.set_all(each(positions), None)  # they were locked before the first savepoint

    def forget_locks(self, held: KeyTable[HeldLock]) -> None:
        """Drop the log entries of locks not in `held`, which span locks now cover until the transaction ends.

        May yield.
        """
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
