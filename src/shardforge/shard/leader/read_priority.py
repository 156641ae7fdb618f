"""Reads go before the steps of a resolution. They share one thread, and only the reads have a client that waits.

A query is often a chain of short reads. Without a pause, each of them would wait for a whole step.
Invariant: a process makes a step for each resolving transaction about once in `PAUSE_SECONDS`, however many reads come.
"""

from __future__ import annotations

import asyncio
from typing import Final

from shardforge.ids import TxnId
from shardforge.ports import Clock
from shardforge.shard.locks.pending import PendingCommit

PAUSE_SECONDS: Final = 0.025
QUIET_SECONDS: Final = 0.005
"""A pause ends early when no read has come for this long."""


class ReadPriority:
    """The pauses of all resolutions of one process. They follow each other, so reads pass between any two steps."""

    def __init__(self, clock: Clock) -> None:
        self.reads = 0
        """It rises whenever a leader of this process is read."""
        self._clock = clock
        self._pausing = asyncio.Lock()
        self._waiting: list[TxnId] = []

    def is_due(self, commit: PendingCommit | None, reads: int) -> bool:
        """Whether a step should wait, because reads have come since that count. Who waits for its commit goes first."""
        if commit is None:
            return self.reads != reads
        return (self.reads != reads or commit.is_scanned) and not commit.is_awaited

    async def pause(self, txn: TxnId, commit: PendingCommit | None) -> None:
        """Return when a transaction's next step may be proposed."""
        self._waiting.append(txn)
        try:
            async with self._pausing:
                left, reads = PAUSE_SECONDS / len(set(self._waiting)), -1
                while left > 0 and self.is_due(commit, reads):
                    reads, began_ns = self.reads, self._clock.monotonic_ns()
                    await self._clock.sleep(min(left, QUIET_SECONDS))
                    left -= max(QUIET_SECONDS, (self._clock.monotonic_ns() - began_ns) / 1e9)
        finally:
            self._waiting.remove(txn)
        if commit is not None:
            commit.is_scanned = False
