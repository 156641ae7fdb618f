"""Gives reads priority over intent resolution. They share one thread, and only reads have a waiting client.

After a commit, the leader turns the transaction's provisional writes (intents) into row versions in background steps
(`resolution`). A query is often a chain of short reads, and each of them would wait for a whole step. So while reads
are arriving, the steps are smaller and have pauses between them.

Invariant: each resolving transaction makes a step about once per `PAUSE_SECONDS`, regardless of the read load.
"""

from __future__ import annotations

import asyncio
from typing import Final

from shardforge.ids import TxnId
from shardforge.ports import Clock
from shardforge.shard.locks.pending import PendingCommit

PAUSE_SECONDS: Final = 0.008
STEP_DIVISOR: Final = 3
"""While reads are active, a step has a third of the usual keys, because a read may have to wait for a whole step."""
RECENT_NS: Final = 50_000_000
"""How long after a read more reads are expected. Clients pause between queries."""


class ReadPriority:
    """Paces all resolutions of one process. Their pauses are serialized, so reads can run between any two steps."""

    def __init__(self, clock: Clock) -> None:
        self.reads = 0
        """Incremented on every read of a leader in this process."""
        self._seen = 0
        self._expected_until_ns = 0
        self._clock = clock
        self._pausing = asyncio.Lock()
        self._waiting: list[TxnId] = []

    def is_due(self, commit: PendingCommit | None) -> bool:
        """Whether the next step should be delayed and shortened. Waiters on the commit take priority over reads."""
        now_ns = self._clock.monotonic_ns()
        if self.reads != self._seen or (commit is not None and commit.is_scanned):
            self._seen, self._expected_until_ns = self.reads, now_ns + RECENT_NS
        return now_ns < self._expected_until_ns and (commit is None or not commit.is_awaited)

    async def pause(self, txn: TxnId, commit: PendingCommit | None) -> None:
        """Wait until the transaction's next step may be proposed."""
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
