"""Lets a reader wait for a busy leader's pending commits by polling shared memory instead of calling the leader.

This applies to a leader in another process of this machine, which the reader reads through a `LeaderMirror`. A call
would wait for the same commits, and would add load to the leader when it is busiest.

Invariant: this only delays a reader. Afterwards the reader retries the mirror, and calls the leader if the mirror still
cannot serve the read.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.ports import Clock
from shardforge.scheduler.waiting import Tasks
from shardforge.shard.calls.messages import DONE, Done
from shardforge.shard.calls.replies import Later
from shardforge.shard.copies.mirror import LeaderMirror

BUSY_COMMITS: Final = 4
"""A leader with fewer pending commits is called instead, because it responds sooner than the next poll."""
LOOK_SECONDS: Final = 0.001
PATIENCE_NS: Final = 50_000_000
AVOIDED_NS: Final = 1_000_000_000
"""After a wait times out, readers call the leader directly for this long."""


class CommitEnds:
    """Runs one process's waits for pending commits."""

    def __init__(self, clock: Clock, tasks: Tasks) -> None:
        self._clock = clock
        self._tasks = tasks
        self._bypass_until_ns = 0

    def watch(self, mirror: LeaderMirror, timestamp: int) -> Later[Done] | None:
        """Return a future for the end of the commits that block reads at `timestamp`, or None to call instead."""
        txns = mirror.pending_below(timestamp)
        if len(txns) < BUSY_COMMITS or self._clock.monotonic_ns() < self._bypass_until_ns:
            return None
        ended: Later[Done] = Later()
        self._tasks.spawn(self._until_ended(mirror, txns)).add_done_callback(lambda _: ended.settle(DONE))
        return ended

    async def _until_ended(self, mirror: LeaderMirror, txns: Sequence[int]) -> None:
        deadline_ns = self._clock.monotonic_ns() + PATIENCE_NS
        while mirror.has_pending(txns):
            now_ns = self._clock.monotonic_ns()
            if now_ns >= deadline_ns:
                self._bypass_until_ns = now_ns + AVOIDED_NS
                return
            await self._clock.sleep(LOOK_SECONDS)
