"""The work that a series does beside its backups, which must not wait for it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from math import inf
from typing import Final

from shardforge.backup.schedule.rules import chore_pause, stall_seconds
from shardforge.errors import DatabaseError, StorageError
from shardforge.scheduler.waiting import Tasks

FULL: Final = "the full backup"
MERGING: Final = "merging"
PRUNING: Final = "pruning"
CHAIN: Final = "the chain of backups"
"""This counts as a failing chore while the newest backup continues a damaged one."""

Tell = Callable[[str, DatabaseError | None], None]
"""Learns that a chore has failed, or with None that it works."""


class Chore:
    """One kind of work. It runs once at a time, and rests longer after each failure.

    The runner of jobs must not repeat it: it needs a fresh proof that the place is still this cluster's.
    """

    def __init__(self, name: str, owner: Tasks, tell: Tell, rest_seconds: float = 0.0) -> None:
        self.task: asyncio.Task[None] | None = None
        self.failing_since: float | None = None
        """By the loop's clock."""
        self._name = name
        self._owner = owner
        self._tell = tell
        self._rest_seconds = rest_seconds
        self._now = asyncio.get_running_loop().time
        self._failures = 0
        self._due_at = -inf

    def begin(self, work: Callable[[], Awaitable[object]]) -> None:
        """Do the work, unless it is under way or rests."""
        if self.task is not None and self.task.done():
            task, self.task = self.task, None
            if not task.cancelled():
                task.result()  # a mistake of ours
        if self.task is None and self._now() >= self._due_at:
            self._due_at = self._now() + self._rest_seconds
            self.task = self._owner.spawn(self._run(work), self._name)

    def cancel(self) -> None:
        """Interrupt the work. Each chore may be cut off anywhere."""
        if self.task is not None:
            self.task.cancel()

    def start_over(self) -> None:
        """Note that there is new work, which the failures of the old one must not hold back."""
        self.failing_since, self._due_at = None, -inf

    def works(self) -> None:
        """Note that the work has ended well, or is getting on."""
        self._failures, self.failing_since = 0, None
        self._tell(self._name, None)

    def fails(self, error: DatabaseError) -> None:
        """Note that the work has failed, or hangs."""
        if self.failing_since is None:
            self.failing_since = self._now()
        self._tell(self._name, error)

    async def _run(self, work: Callable[[], Awaitable[object]]) -> None:
        try:
            await work()
        except DatabaseError as error:
            self._failures += 1
            self._due_at = max(self._due_at, self._now() + chore_pause(self._failures))
            self.fails(error)
        else:
            self.works()


class Pace:
    """Whether one attempt at a backup gets on. It reads its next pages only when the last file is stored."""

    def __init__(self) -> None:
        self._now = asyncio.get_running_loop().time
        self._heard_at = self._now()
        self._read_bytes = 0

    def tell(self, done: int, _total: int) -> None:
        """Note progress."""
        self._heard_at, self._read_bytes = self._now(), done

    def stall(self) -> StorageError | None:
        """The error of an attempt that has been silent for too long."""
        limit = stall_seconds(self._read_bytes)
        if self._now() - self._heard_at <= limit:
            return None
        return StorageError(f"the backup has read no page and stored no file for {limit:.0f} s")
