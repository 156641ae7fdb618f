"""Continuously reads all of a node's files at a low rate, to detect corruption while other replicas are intact.

Each file is first read raw, on a thread that blocks nothing else. Its checksums are then verified from the page cache.
The scrub does not report corruption itself: the engine and the log record the reads that failed.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Iterable
from functools import partial

from shardforge.errors import DatabaseError
from shardforge.ports import Blocking, Clock
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.shard.replica.replica import Replica

WEEK_SECONDS = 7 * 86_400
PIECE_BYTES = 1 << 20
PAUSE_SECONDS_MAX = 600.0
"""The longest pause after each piece, however little data the node has."""
REST_SECONDS = 5.0
"""The pause before each round."""

log = logging.getLogger("shardforge.shard")


class Scrub:
    """Reads all files of one node's replicas."""

    def __init__(
        self,
        replicas: Callable[[], Iterable[Replica]],
        clock: Clock,
        blocking: Blocking,
        randomness: random.Random,
        rate: float,
    ) -> None:
        """`rate` is in bytes per second. If it is 0, the rate is chosen so that everything is read once a week."""
        self.bytes = 0
        """The total number of bytes read."""
        self._replicas = replicas
        self._clock = clock
        self._blocking = blocking
        self._random = randomness
        self._rate = rate

    def job(self) -> Job:
        """Return the background job that runs the scrub."""
        return Job("scrub", Lifetime.PROCESS, self.run, REST_SECONDS)

    async def run(self) -> None:
        """Read all replicas in random order, so that even a node that restarts often eventually reads everything."""
        replicas = list(self._replicas())
        self._random.shuffle(replicas)
        for replica in replicas:
            try:
                await self._read(replica)
            except (DatabaseError, OSError) as error:  # the engine or the log has recorded any corruption
                log.debug("the scrub of shard %d did not finish: %s", replica.id, error)

    async def _read(self, replica: Replica) -> None:
        pace = self._bytes_per_second()  # computed once, because it sums the sizes of all replicas
        for check in replica.machine.checks():
            more = True
            while more and replica.failure is None and replica.damage is None:
                size, more = await self._blocking.run(partial(check, PIECE_BYTES))
                self.bytes += size
                await self._clock.sleep(min(PAUSE_SECONDS_MAX, size / pace))

    def _bytes_per_second(self) -> float:
        return self._rate or max(1.0, sum(replica.machine.size_bytes for replica in self._replicas()) / WEEK_SECONDS)
