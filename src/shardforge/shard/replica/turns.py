"""Implements group commit for a node. In each *turn*, all replicas convert their queued commands into log entries.

An entry has a fixed cost for its write, sync, messages and engine batch, regardless of its contents. So turns are
spaced apart by a *gap* while the CPU core is saturated (`pacing`). The entries of a turn share one frame to each peer,
and their syncs start together.

Invariant: without a gap, a turn never waits for a timer. It is postponed only while each iteration of the event loop
brings more commands.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from shardforge.ports import Clock
from shardforge.shard.replica.pacing import (
    GAP_NS_MAX,
    STEP_NS,
    TICK_NS,
    UNPACED_NS,
    VAIN_WAITS_MAX,
    is_late,
    next_gap_ns,
    skips_turn,
)

if TYPE_CHECKING:
    from shardforge.shard.replica.replica import Replica

PATIENCE_NS: Final = 2_000_000
"""The maximum time for which a turn is postponed while commands keep arriving."""
SATURATED_NS: Final = 1_000_000_000


class Turns:
    """Schedules the turns of one node."""

    def __init__(self, clock: Clock, make_entries: Callable[[], None]) -> None:
        self.on_turn: Callable[[], None] = lambda: None
        """Called when a turn starts. It may still queue commands for that turn."""
        self.is_alone: Callable[[], bool] = lambda: False
        """Whether the process knows of no other process."""
        self.gap_ns = 0
        self._several_entries = False
        """Whether any turn since the last tick had commands for several shards."""
        self._clock = clock
        self._make_entries = make_entries
        self._replicas: dict[Replica, int] = {}
        """The replicas with queued commands, each with the earliest time its first command may have arrived."""
        self._wanted = self._open = self._had_late_joiner = False
        self._scheduled_ns = self._turn_ns = self._tick_ns = self._futile_waits = 0
        self._commands = self._commands_before = 0
        """The number of commands that have requested the next turn, and the same for the previous turn."""
        self._saturated_until_ns = 0
        self._reading = (0, 0)
        """When the CPU busy time was last read, and its value."""

    @property
    def gathers_most(self) -> bool:
        """Whether the gap reached its maximum within the last second, which means that the process is saturated."""
        return self._clock.monotonic_ns() < self._saturated_until_ns

    def want(self) -> None:
        """Schedule a turn soon."""
        self._commands += 1
        if not self._wanted:
            self._wanted, self._scheduled_ns = True, self._clock.monotonic_ns()
            asyncio.get_running_loop().call_soon(self._maybe_begin, 0)
        elif not self._had_late_joiner:
            self._had_late_joiner = is_late(self.gap_ns, self._clock.monotonic_ns() - self._turn_ns)

    def join(self, replica: Replica) -> None:
        """Add a replica that has queued a command to the next turn."""
        self._replicas.setdefault(replica, self._turn_ns - self.gap_ns if self._open else self._turn_ns)
        if not self._open:
            self.want()

    def reopen(self) -> None:
        """Reopen the last turn until `release`, so that commits that had to wait for their timestamps can join it."""
        self._open = True

    def release(self) -> None:
        """End the turn, and let the replicas create their entries."""
        replicas, self._replicas, self._open = self._replicas, {}, False
        self._several_entries = self._several_entries or len(replicas) > 1
        sizes = {replica: replica.queued_bytes() for replica in replicas} if self.gap_ns and len(replicas) > 1 else {}
        largest = max(sizes.values()) if sizes else 0
        for replica, since_ns in replicas.items():
            if sizes and skips_turn(self.gap_ns, self._turn_ns - since_ns, sizes[replica], largest):
                self._replicas[replica] = since_ns
            else:
                replica.take_turn()
        if self._replicas and not self._wanted:
            self.want()

    def _maybe_begin(self, commands_seen: int) -> None:
        now_ns = self._clock.monotonic_ns()
        if now_ns - self._tick_ns >= TICK_NS:
            self._tick(now_ns)
        remaining_ns = self._turn_ns + self.gap_ns - now_ns
        if remaining_ns * 2 > STEP_NS:  # timers have millisecond resolution
            asyncio.get_running_loop().call_later(remaining_ns / 1e9, self._end_gap)
        elif self._commands > commands_seen and now_ns - self._scheduled_ns < PATIENCE_NS:
            asyncio.get_running_loop().call_soon(self._maybe_begin, self._commands)
        else:
            self._begin()

    def _tick(self, now_ns: int) -> None:
        share = 0.0
        # On a lone process whose turns have one entry each, an entry costs less than idling through a gap.
        is_costly, self._several_entries = self._several_entries or not self.is_alone(), False
        # The busy share matters only in this case. Not reading it otherwise saves system calls for a single client.
        if is_costly and self._had_late_joiner:
            before, self._reading = self._reading, (now_ns, sum(self._clock.busy_ns()))
            share = (self._reading[1] - before[1]) / (now_ns - before[0])
        self.gap_ns = next_gap_ns(self.gap_ns, now_ns - self._tick_ns, share, late_company=self._had_late_joiner)
        self._tick_ns, self._had_late_joiner = now_ns, False
        if self.gap_ns == GAP_NS_MAX:
            self._saturated_until_ns = now_ns + SATURATED_NS

    def _end_gap(self) -> None:
        self._futile_waits = self._futile_waits + 1 if self._commands == self._commands_before else 0
        if self._futile_waits >= VAIN_WAITS_MAX:
            self.gap_ns, self._tick_ns = 0, self._clock.monotonic_ns() + UNPACED_NS
        self._begin()

    def _begin(self) -> None:
        self._wanted, self._open, self._turn_ns = False, True, self._clock.monotonic_ns()
        self._commands_before, self._commands = self._commands, 0
        try:
            self.on_turn()
        finally:
            if self._open:
                self.release()
        self._make_entries()
