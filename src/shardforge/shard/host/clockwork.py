"""The one timer that ticks all Raft groups of a node."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from shardforge.ports import Clock
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.shard.replica.replica import Replica

if TYPE_CHECKING:
    from shardforge.shard.host.host import Host

EXPIRY_TICKS = 40
HEARTBEATS_AT_ONCE = 2
"""An idle node wakes up only once in this many heartbeats, and then takes all their ticks at once.

A node is idle if it leads nothing, or nothing that was used of late. Wake-ups are its main cost. An election timeout
lasts many more heartbeats, and the leases still hold.
"""
PATIENCE_MAX = 2.0
"""If the event loop is often late, its followers' election timeout is stretched, by this factor at most."""
LATE_MS = 5.0
"""A timer that is later than this shows a pause of the event loop, and not merely the clock's resolution."""
TURNS = 2
"""The iterations of the event loop after which all that has arrived has been read."""

log = logging.getLogger("shardforge.shard")


class Clockwork:
    """The ticks of one host."""

    def __init__(self, host: Host, clock: Clock) -> None:
        self.lag_ms = 0.0
        """The event loop's largest recent delay. Followers wait that much longer before they suspect their leader."""
        self._host = host
        self._clock = clock
        self._sleep = host.sleep
        self._timing = host.timing
        self._owed = 0.0
        """The part of a tick that the followers have not had yet."""
        self._ticks = self._beaten = 0
        self._due = 1, 0.0
        """The ticks of the next round, and the milliseconds by which it is late."""

    def job(self) -> Job:
        """The job of the ticks. It never backs off for longer than a heartbeat, which would cost elections."""
        tick = self._timing.tick_ms / 1000
        return Job(
            "raft ticks", Lifetime.PROCESS, self.run, self._wait, backoff=(tick, tick * self._timing.heartbeat_ticks)
        )

    async def _wait(self) -> None:
        """Sleep until ticks are due. Where nothing is urgent, several come at once.

        A pause of the event loop adds no ticks, because the messages of that time have not been read yet.
        """
        steps = self._steps()
        seconds = self._host.pause(steps * self._timing.tick_ms / 1000)
        before = self._clock.monotonic_ns()
        await self._clock.sleep(seconds)
        if self._late_ms(before, seconds) > LATE_MS:
            for _ in range(TURNS):  # what arrived during a pause is heard before it counts as silence
                await self._clock.sleep(0)
        self._due = steps, self._late_ms(before, seconds)

    async def run(self) -> None:
        """Tick all groups that are awake."""
        (steps, late_ms), self._due = self._due, (1, 0.0)  # a repeated round must not run ahead of the time
        for _ in range(steps):
            self.lag_ms = max(late_ms, self.lag_ms * 0.995)
            patience = min(PATIENCE_MAX, 1 + self.lag_ms / self._timing.tick_ms / 4)
            self._owed += 1 / patience
            followers_too = self._owed >= 1
            self._owed -= followers_too
            self._sleep.tick_leaders()
            if followers_too:
                self._sleep.tick_followers()
            for replica in self._host.awake():
                if followers_too or replica.led_term:
                    self._tick_one(replica)
            self._ticks += 1
            if self._ticks % EXPIRY_TICKS == 0:
                self._host.look_after_replicas()
        if self._ticks - self._beaten >= self._timing.heartbeat_ticks:
            self._beaten = self._ticks
            still = self._timing.may_skip_heartbeats and self._host.stillness is not None
            self._sleep.beat([one.group for one in self._host.awake()], still=still)

    @staticmethod
    def _tick_one(replica: Replica) -> None:
        try:
            replica.tick()
        except Exception as error:
            log.exception("shard %d: a tick", replica.id)
            replica.fail(error)

    def _steps(self) -> int:
        """Return the number of ticks to sleep: one while a shard has no leader, or else those of whole heartbeats."""
        if not self._timing.may_skip_heartbeats:
            return 1  # several ticks at once could end a short timeout between two heartbeats
        groups = [replica.group for replica in self._host.awake()]
        # The winner of a hurried election still says `hurries`.
        calm = self._host.meta_leads and self._host.slumber is not None
        if self._sleep.hurries or (not calm and any(group.lead is None or group.hurries for group in groups)):
            return 1
        leading = bool(self._sleep.led_since_us) or any(group.lead == self._host.node for group in groups)
        at_once = 1 if leading and not self._host.at_rest() else HEARTBEATS_AT_ONCE
        return self._timing.heartbeat_ticks * at_once

    def _late_ms(self, before_ns: int, seconds: float) -> float:
        """The milliseconds by which a pause of `seconds`, begun at `before_ns`, ends late."""
        return (self._clock.monotonic_ns() - before_ns) / 1e6 - seconds * 1000
