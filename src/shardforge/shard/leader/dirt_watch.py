"""Decides when a shard's dirty key prefixes no longer contain garbage and can be forgotten.

A shard records the prefixes of recently written keys (`shard/state/dirty_prefixes.py`), so that a *sweep*, the garbage
collector's scan for obsolete versions, can skip all other keys. The prefixes are kept in two generations, and new
writes go to the newer one. Once the garbage of all commits in the older generation has been collected, the leader
proposes `Age`, which drops that generation and starts a new one.

The garbage collector decides this from its queue and its sweeps. A mistake here cannot lose a row. It would only leave
garbage that no later leader looks for.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from shardforge.ids import Timestamp
from shardforge.shard.state.command import Age, Outcome

if TYPE_CHECKING:
    from shardforge.shard.leader.leader import Leader

BUSY_US = 60_000_000
"""The minimum interval between new generations in a shard that is written continuously."""


class DirtWatch:
    """Tracks one leader's progress in cleaning the older generation, and proposes to drop it."""

    def __init__(self, leader: Leader, now_us: int) -> None:
        self.swept = Timestamp(0)
        """A complete sweep has removed the garbage of all commits up to this timestamp."""
        self._leader = leader
        self._older_until = Timestamp(0)
        self._older_is_wide = True
        self._last_age_us = now_us
        self._applied = 0
        self._ordered = False

    @property
    def older_until(self) -> Timestamp:
        """An upper bound on the commit timestamps of the older generation."""
        return self._older_until or self._leader.tenure

    @property
    def is_swept(self) -> bool:
        """Whether the older generation is clean, regardless of garbage from later commits."""
        return not self._leader.machine.dirt.older or self.older_until <= self.swept

    def is_due(self, now_us: int) -> bool:
        """Whether starting a new generation is worth a log entry.

        A generation of only a few keys is cheap to sweep, so it does not justify an entry.
        """
        leader = self._leader
        dirt, applied = leader.machine.dirt, leader.machine.applied
        is_idle, self._applied = self._applied == applied, applied
        if self._ordered or not leader.open:
            return False
        if not (dirt.is_wide or (self._older_is_wide and dirt.older)):
            return False
        return is_idle or not dirt.number or now_us - self._last_age_us >= BUSY_US

    def age(self, now_us: int) -> None:
        """Propose to drop the older generation and start a new one. The caller knows that the older one is clean."""
        leader, dirt = self._leader, self._leader.machine.dirt
        self._ordered, self._last_age_us = True, now_us
        leader.propose(Age(dirt.number), partial(self._aged, dirt.number, dirt.is_wide))

    def _aged(self, generation: int, was_wide: bool, _outcome: Outcome) -> None:
        self._ordered = False
        leader = self._leader
        if leader.machine.dirt.number != generation:  # `outcome` is unreliable, because a repair may skip the entry
            pending = [commit.timestamp for commit in leader.pending.commits.values()]
            self._older_until, self._older_is_wide = max([leader.oracle.last, *pending]), was_wide
