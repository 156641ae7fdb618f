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

PAUSE_SECONDS: Final = 0.008
STEP_PARTS: Final = 3
"""Beside reads, a step has a third of its keys, because a read may have to wait for a whole one."""
RECENT_NS: Final = 50_000_000
"""For this long after a read, more are expected. A client pauses between its queries."""


class ReadPriority:
    """The pauses of all resolutions of one process. They follow each other, so reads pass between any two steps."""

    def __init__(self, clock: Clock) -> None:
        self.reads = 0
        """It rises whenever a leader of this process is read."""
        self._seen = 0
        self._expected_until_ns = 0
        self._clock = clock
        self._pausing = asyncio.Lock()
        self._waiting: list[TxnId] = []

    def is_due(self, commit: PendingCommit | None) -> bool:
        """Whether the next step should wait, and be short. Whoever waits for its commit goes before the reads."""
        now_ns = self._clock.monotonic_ns()
        if self.reads != self._seen or (commit is not None and commit.is_scanned):
            self._seen, self._expected_until_ns = self.reads, now_ns + RECENT_NS
        return now_ns < self._expected_until_ns and (commit is None or not commit.is_awaited)

    async def pause(self, txn: TxnId, commit: PendingCommit | None) -> None:
        """Return when a transaction's next step may be proposed."""
        self._waiting.append(txn)
        try:
            await self._pausing.acquire()
            try:
                await self._clock.sleep(PAUSE_SECONDS / len(set(self._waiting)))
            finally:
                self._pausing.release()
        finally:
            self._waiting.remove(txn)
        if commit is not None:
            commit.is_scanned = False
