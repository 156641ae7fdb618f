"""A reader that meets a pending commit of a busy leader on its machine watches the board until the commit has ended.

A call would wait for the same commit, and would cost the leader time when it has the least.
Invariant: this only delays a reader. Afterwards it asks its copy again, and calls the leader if that still declines.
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
"""A leader with fewer pending commits is called, because its answer comes sooner than the next look."""
LOOK_SECONDS: Final = 0.001
PATIENCE_NS: Final = 50_000_000
AVOIDED_NS: Final = 1_000_000_000
"""After a wait in vain, readers call the leader at once for this long."""


class CommitEnds:
    """The waits of one process."""

    def __init__(self, clock: Clock, tasks: Tasks) -> None:
        self._clock = clock
        self._tasks = tasks
        self._avoided_until_ns = 0

    def watch(self, mirror: LeaderMirror, timestamp: int) -> Later[Done] | None:
        """Return the end of the commits that may hide keys at a timestamp, or None if a call is better."""
        txns = mirror.pending_below(timestamp)
        if len(txns) < BUSY_COMMITS or self._clock.monotonic_ns() < self._avoided_until_ns:
            return None
        ended: Later[Done] = Later()
        self._tasks.spawn(self._until_ended(mirror, txns)).add_done_callback(lambda _: ended.settle(DONE))
        return ended

    async def _until_ended(self, mirror: LeaderMirror, txns: Sequence[int]) -> None:
        deadline_ns = self._clock.monotonic_ns() + PATIENCE_NS
        while mirror.has_pending(txns):
            now_ns = self._clock.monotonic_ns()
            if now_ns >= deadline_ns:
                self._avoided_until_ns = now_ns + AVOIDED_NS
                return
            await self._clock.sleep(LOOK_SECONDS)
