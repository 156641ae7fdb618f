"""Runs the background work (*chores*) of the loop that makes periodic backups (`series`).

The chores are finishing a full backup, merging and pruning. They must never delay the periodic backups.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from math import inf
from typing import Final

from shardforge.backup.schedule.rules import chore_backoff, stall_seconds
from shardforge.errors import DatabaseError, StorageError
from shardforge.scheduler.waiting import Tasks

FULL: Final = "the full backup"
MERGING: Final = "merging"
PRUNING: Final = "pruning"
CHAIN: Final = "the chain of backups"
"""A pseudo-chore that is reported as failing while the newest backup's chain contains a corrupt backup."""

Tell = Callable[[str, DatabaseError | None], None]
"""A callback that receives a chore's name and its error, or None if the chore is healthy."""


class Chore:
    """One kind of background work. At most one run is in progress, and the backoff grows with each failure.

    A failed chore is not retried automatically. The loop calls `begin` again when it has fresh proof that this cluster
    still owns the backup destination.
    """

    def __init__(self, name: str, owner: Tasks, report: Tell, interval_seconds: float = 0.0) -> None:
        self.task: asyncio.Task[None] | None = None
        self.failing_since: float | None = None
        """The event loop time of the first consecutive failure, or None if the chore is healthy."""
        self._name = name
        self._owner = owner
        self._tell = report
        self._interval_seconds = interval_seconds
        self._now = asyncio.get_running_loop().time
        self._failures = 0
        self._due_at = -inf

    def begin(self, work: Callable[[], Awaitable[object]]) -> None:
        """Start the work, unless it is already running or is not due yet."""
        if self.task is not None and self.task.done():
            task, self.task = self.task, None
            if not task.cancelled():
                task.result()  # propagate a bug
        if self.task is None and self._now() >= self._due_at:
            self._due_at = self._now() + self._interval_seconds
            self.task = self._owner.spawn(self._run(work), self._name)

    def cancel(self) -> None:
        """Cancel the work. Every chore can be interrupted safely at any point."""
        if self.task is not None:
            self.task.cancel()

    def reset_backoff(self) -> None:
        """Reset the backoff, because earlier failures must not delay new work."""
        self.failing_since, self._due_at = None, -inf

    def works(self) -> None:
        """Record that the work has succeeded or is making progress."""
        self._failures, self.failing_since = 0, None
        self._tell(self._name, None)

    def fails(self, error: DatabaseError) -> None:
        """Record that the work has failed or is hanging."""
        if self.failing_since is None:
            self.failing_since = self._now()
        self._tell(self._name, error)

    async def _run(self, work: Callable[[], Awaitable[object]]) -> None:
        try:
            await work()
        except DatabaseError as error:
            self._failures += 1
            self._due_at = max(self._due_at, self._now() + chore_backoff(self._failures))
            self.fails(error)
        else:
            self.works()


class Pace:
    """Detects a stalled backup from the pages that it reads. A hanging upload stops those reads too."""

    def __init__(self) -> None:
        self._now = asyncio.get_running_loop().time
        self._progress_at = self._now()
        self._read_bytes = 0

    def tell(self, done: int, _total: int) -> None:
        """Record progress."""
        self._progress_at, self._read_bytes = self._now(), done

    def stall(self) -> StorageError | None:
        """Return an error if the attempt has made no progress for too long."""
        limit = stall_seconds(self._read_bytes)
        if self._now() - self._progress_at <= limit:
            return None
        return StorageError(f"the backup has read no page and stored no file for {limit:.0f} s")
