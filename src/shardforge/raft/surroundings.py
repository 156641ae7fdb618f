"""What a node knows of its own health and of its links, as far as its voters act on it.

The host changes these values at any time. Safety does not rest on any of them being true.
"""

from __future__ import annotations

from typing import Final

LONGER_US_MAX: Final = 1_000_000
"""A promise is at most so much longer than usual. A process that starts has to assume that it has made such a one."""


class Surroundings:
    """All voters of a node share one."""

    __slots__ = ("longer_us", "promised_until_us", "round_trip_ticks", "sick")

    def __init__(self, promised_until_us: int = 0) -> None:
        self.sick: frozenset[int] = frozenset()
        """The nodes that abstain: they leave the leadership to others. They still vote."""
        self.round_trip_ticks = 0
        """How long an answer of a quorum takes; 0 where that is next to nothing."""
        self.longer_us: dict[int, int] = {}
        """By how much the promises to each far leader are longer than usual, so that its lease outlasts their way."""
        self.promised_until_us = promised_until_us
        """The end of all longer promises. A voter that is opened again has forgotten its own."""

    def election_ticks(self, usual: int) -> int:
        """An election timeout that leaves time for two answers of a quorum."""
        return max(usual, 2 * self.round_trip_ticks)

    def lengthen(self, leader: int, until_us: int) -> int:
        """Make a promise to a leader that would usually end at that time. Return by how much it is longer."""
        longer_us = self.longer_us.get(leader, 0)
        if longer_us and until_us + longer_us > self.promised_until_us:
            self.promised_until_us = until_us + longer_us
        return longer_us
