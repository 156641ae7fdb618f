"""Holds the measurements of node health and link latency that influence elections and leases.

A *promise* is a follower's commitment not to vote or campaign for some time after it hears from the leader. The
promises of a quorum give the leader its lease. A follower extends its promise to a distant leader, whose lease would
otherwise expire while the messages are in transit.

The host, which embeds the Raft members, may update the measurements at any time. Safety does not depend on their
accuracy.
"""

from __future__ import annotations

from typing import Final

from shardforge.versions import ClusterVersion, VersionGate

LONGER_US_MAX: Final = 1_000_000
"""The maximum extension of a promise. A starting process must assume that it had made a promise this long."""
TRUSTED_PROMISE_US_MAX: Final = LONGER_US_MAX
"""The longest promise that a leader relies on, because a voter may restart with a shorter election timeout."""
FIRST_PROMISE_US: Final = 150_000
"""The minimum duration of each member's promise in a new group, whatever its election timeout is."""


class PeerConditions:
    """Health and latency information that all voters on a node share."""

    __slots__ = ("_gate", "_rest_of_timeout_us", "longer_us", "promised_until_us", "round_trip_ticks", "sick")

    def __init__(self, gate: VersionGate | None = None, rest_of_timeout_us: int = 0) -> None:
        """`rest_of_timeout_us` is the election timeout minus the default promise duration."""
        self._gate = gate or VersionGate()
        self._rest_of_timeout_us = rest_of_timeout_us
        self.sick: frozenset[int] = frozenset()
        """The unusually slow nodes. They still vote, but leave the leadership to other nodes."""
        self.round_trip_ticks = 0
        """The round-trip time to a quorum, or 0 if it is negligible."""
        self.longer_us: dict[int, int] = {}
        """The promise extension for each distant leader, so that its lease outlasts the network latency."""
        self.promised_until_us = 0
        """When the last extended promise expires. It is tracked here because a reopened voter forgets its own."""

    def election_ticks(self, usual: int) -> int:
        """Return an election timeout that allows for two round trips to a quorum."""
        return max(usual, 2 * self.round_trip_ticks)

    def upgrade_margin_us(self) -> int:
        """The time added to every promise while a leader may still run release 0.6.

        Such a leader assumes that a promise lasts a whole election timeout.
        """
        return 0 if self._gate.version > ClusterVersion.V0_6 else self._rest_of_timeout_us

    def assume_promise(self, until_us: int) -> int:
        """Return the latest possible end of a promise that was forgotten in a restart.

        `until_us` is when the promise would end without extensions.
        """
        return until_us + self.upgrade_margin_us() + LONGER_US_MAX

    def lengthen(self, leader: int, until_us: int) -> int:
        """Return and record the extension of a promise to `leader` that would otherwise end at `until_us`."""
        longer_us = self.longer_us.get(leader, 0) + self.upgrade_margin_us()
        if longer_us and until_us + longer_us > self.promised_until_us:
            self.promised_until_us = until_us + longer_us
        return longer_us
