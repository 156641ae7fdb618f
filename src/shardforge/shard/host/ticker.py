"""Ticks all Raft groups of a node from a single timer.

A mostly idle node runs several ticks per wake-up. When the event loop runs late, followers get fewer ticks, so that a
stall does not trigger needless elections. Idle groups *sleep*: they get no ticks, and share one heartbeat
(`replica/sleep.py`).
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from shardforge.ports import Clock
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.shard.replica.replica import Replica

if TYPE_CHECKING:
    from shardforge.shard.host.host import Host

EXPIRY_TICKS = 40
IDLE_HEARTBEAT_BATCH = 2
"""An idle node wakes only once per this many heartbeat intervals, and then runs all their ticks together.

A node is idle if it leads no shard that was used recently. Wake-ups are the main cost of an idle node. The election
timeout is many heartbeats longer, and leases remain valid.
"""
TIMEOUT_STRETCH_MAX = 2.0
"""The maximum factor by which followers' election timeouts are stretched when the event loop often runs late."""
LATE_MS = 5.0
"""A timer that fires later than this indicates an event loop stall, rather than just the clock's resolution."""
TURNS = 2
"""The number of event loop iterations needed to read all messages that have already arrived."""

log = logging.getLogger("shardforge.shard")


class Ticker:
    """The Raft tick timer of one host."""

    def __init__(self, host: Host, clock: Clock) -> None:
        self.lag_ms = 0.0
        """The event loop's largest recent delay. The longer it is, the longer followers wait before an election."""
        self._host = host
        self._clock = clock
        self._sleep = host.sleep
        self._timing = host.timing
        self._follower_tick_fraction = 0.0
        """The fraction of a tick that the followers have not received yet."""
        self._ticks = self._last_heartbeat_tick = 0
        self._due = 1, 0.0
        """The number of ticks in the next round, and how late that round is in milliseconds."""

    def job(self) -> Job:
        """Return the tick job. Its backoff is at most one heartbeat interval, because more would trigger elections."""
        tick = self._timing.tick_ms / 1000
        return Job(
            "raft ticks", Lifetime.PROCESS, self.run, self._wait, backoff=(tick, tick * self._timing.heartbeat_ticks)
        )

    async def _wait(self) -> None:
        """Sleep until ticks are due. If nothing is urgent, several ticks are batched into one wake-up.

        An event loop stall adds no ticks, because the messages that arrived during the stall have not been read yet.
        """
        steps = self._steps()
        seconds = self._host.pause(steps * self._timing.tick_ms / 1000)
        before = self._clock.monotonic_ns()
        await self._clock.sleep(seconds)
        if self._late_ms(before, seconds) > LATE_MS:
            for _ in range(TURNS):  # process messages that arrived during the stall before counting timeouts
                await self._clock.sleep(0)
        self._due = steps, self._late_ms(before, seconds)

    async def run(self) -> None:
        """Tick all groups that are awake."""
        (steps, late_ms), self._due = self._due, (1, 0.0)  # a retried round must not run the same ticks again
        for _ in range(steps):
            self.lag_ms = max(late_ms, self.lag_ms * 0.995)
            stretch = min(TIMEOUT_STRETCH_MAX, 1 + self.lag_ms / self._timing.tick_ms / 4)
            self._follower_tick_fraction += 1 / stretch
            ticks_followers = self._follower_tick_fraction >= 1
            self._follower_tick_fraction -= ticks_followers
            self._sleep.tick_leaders()
            if ticks_followers:
                self._sleep.tick_followers()
            for replica in self._host.awake():
                if ticks_followers or replica.led_term:
                    self._tick_one(replica)
            self._ticks += 1
            if self._ticks % EXPIRY_TICKS == 0:
                self._host.maintain_replicas()
        if self._ticks - self._last_heartbeat_tick >= self._timing.heartbeat_ticks:
            self._last_heartbeat_tick = self._ticks
            is_idle = self._timing.may_skip_heartbeats and self._host.stillness is not None
            self._sleep.beat([one.group for one in self._host.awake()], still=is_idle)

    @staticmethod
    def _tick_one(replica: Replica) -> None:
        try:
            replica.tick()
        except Exception as error:
            log.exception("shard %d: Raft tick failed", replica.id)
            replica.fail(error)

    def _steps(self) -> int:
        """Return how many ticks to sleep: one while a shard has no leader, and whole heartbeat intervals otherwise."""
        if not self._timing.may_skip_heartbeats:
            return 1  # batched ticks could make a short timeout expire between two heartbeats
        groups = [replica.group for replica in self._host.awake()]
        # `hurries` marks an expedited election, and remains set on its winner.
        calm = self._host.meta_leads and self._host.slumber is not None
        if self._sleep.hurries or (not calm and any(group.lead is None or group.hurries for group in groups)):
            return 1
        leading = bool(self._sleep.led_since_us) or any(group.lead == self._host.node for group in groups)
        heartbeats = 1 if leading and not self._host.at_rest() else IDLE_HEARTBEAT_BATCH
        return self._timing.heartbeat_ticks * heartbeats

    def _late_ms(self, before_ns: int, seconds: float) -> float:
        """Return how many milliseconds late a sleep of `seconds` that started at `before_ns` has ended."""
        return (self._clock.monotonic_ns() - before_ns) / 1e6 - seconds * 1000
