"""Computes a node's vitals: recent latency measurements of its disk, its event loop and its links.

`sickness.py` compares them between nodes to detect a node that is unusually slow. Each probe round yields one sample of
each measurement. A vital is the mean of the recent samples excluding the worst one, so a single stall does not affect
it, however long the stall was.

PURE: the caller measures the times, which are in milliseconds.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

import msgspec

from shardforge.ids import NodeId

ROUNDS: Final = 6
PAUSE_ROUNDS: Final = 12
"""A longer window for pauses, because a process that pauses repeatedly may run normally for some rounds in between."""
RECENT_ROUNDS: Final = 4
QUICKEST_ROUNDS: Final = 3
"""The window for the fastest probes.

It is short, so that by the time a slowdown is detected, the window has no sample from before the slowdown.
"""
MS_PER_READ_BYTE: Final = 10 / 4096
"""The time allowed per byte read. Even a healthy disk may have to seek for each page."""
SILENT_ROUNDS: Final = 3
"""After this many rounds without a response, a link's round-trip times are stale."""

type Weights = Mapping[NodeId, int]
"""Each node's weight toward a majority. All machines have equal weight, and observers are omitted."""


class Vitals(msgspec.Struct, frozen=True, array_like=True):
    """One node's vitals, in milliseconds."""

    sync: int = 0
    """The duration of the longest log sync, including one that is still in progress."""
    lag: int = 0
    """How long a message waits for the event loop, for any reason.

    The worst sample is included here, because this value is used to discount the other vitals.
    """
    pause: int = 0
    """The part of the lag in which the process was not running, reading a disk or waiting for a core."""
    work: int = 0
    """The CPU time per second."""
    core_wait: int = 0
    """The time spent waiting for a core, per second."""
    round_trip: int = 0
    """The probe round-trip time on the slowest link that the node needs to reach a majority."""
    quickest_trip: int = 0
    """Like `round_trip`, but for the fastest probes. It stays low under packet loss."""


class Nap(NamedTuple):
    """Measurements of one timer sleep on the event loop, which should have ended after `asked`."""

    asked: float
    late: float
    ran: float
    """The CPU time of the event loop's thread during the sleep."""
    waited: float
    """The time that the thread waited for a core."""
    work: float
    """The CPU time of all threads."""
    read: int = 0
    """The bytes that the thread read from disk."""

    @property
    def paused(self) -> float:
        """The part of the delay that no work explains."""
        # Another thread may hold the GIL, and is assumed to wait for a core as much as this one does.
        others = max(0.0, self.work - self.ran) * (1 + self.waited / max(self.ran, 1.0))
        return max(0.0, self.late - self.ran - self.waited - others - self.read * MS_PER_READ_BYTE)


class Series:
    """A sliding window with one sample per round."""

    def __init__(self, rounds: int = ROUNDS) -> None:
        self.figures = deque([0.0] * rounds, maxlen=rounds)

    @property
    def level(self) -> int:
        """The mean of the samples, excluding the worst one."""
        return round((sum(self.figures) - max(self.figures)) / (len(self.figures) - 1))

    @property
    def recent(self) -> float:
        """The second worst of the newest samples. It reacts to a change sooner than `level`."""
        return sorted(list(self.figures)[-RECENT_ROUNDS:])[-2]


class _Link:
    """The round-trip times to one node. A round without a response adds no sample."""

    def __init__(self) -> None:
        self.trips: list[float] = []
        self.means, self.quickest = Series(), Series(QUICKEST_ROUNDS)
        self.silent_rounds = SILENT_ROUNDS

    def end_round(self) -> None:
        trips, self.trips = self.trips, []
        self.silent_rounds = 0 if trips else self.silent_rounds + 1
        if trips:
            self.means.figures.append(sum(trips) / len(trips))
            self.quickest.figures.append(min(trips))


class Chart:
    """Collects one node's measurements and computes its vitals."""

    def __init__(self, node: NodeId) -> None:
        self._node = node
        self._sleeps: list[Nap] = []
        self._links: dict[NodeId, _Link] = {}
        self._sync, self._lag, self._work, self._core_wait = Series(), Series(), Series(), Series()
        self._pause = Series(PAUSE_ROUNDS)

    def record_sleep(self, nap: Nap) -> None:
        """Record a sleep of the event loop."""
        self._sleeps.append(nap)

    def note_trip(self, node: NodeId, taken: float) -> None:
        """Record the round-trip time of a probe."""
        if node not in self._links:
            self._links[node] = _Link()
        self._links[node].trips.append(taken)

    def end_round(self, longest_sync: float, others: Collection[NodeId]) -> None:
        """Turn this round's measurements into samples."""
        naps, self._sleeps = self._sleeps, []
        elapsed = max(1.0, sum(nap.asked + nap.late for nap in naps))
        self._sync.figures.append(longest_sync)
        self._lag.figures.append(sum(_waiting(nap.asked, nap.late) for nap in naps) / elapsed)
        self._pause.figures.append(sum(_waiting(nap.asked, nap.paused) for nap in naps) / elapsed)
        self._work.figures.append(1000 * sum(nap.work for nap in naps) / elapsed)
        self._core_wait.figures.append(1000 * sum(nap.waited for nap in naps) / elapsed)
        self._links = {node: link for node, link in self._links.items() if node in others}
        for link in self._links.values():
            link.end_round()

    def vitals(self, weights: Weights) -> Vitals:
        """The vitals as of the last round."""
        links = self._responsive_links()
        return Vitals(
            self._sync.level,
            round(sum(self._lag.figures) / ROUNDS),
            self._pause.level,
            self._work.level,
            self._core_wait.level,
            self.to_majority({node: link.means.level for node, link in links.items()}, weights),
            self.to_majority({node: min(link.quickest.figures) for node, link in links.items()}, weights),
        )

    def round_trips(self) -> dict[NodeId, float]:
        """The recent round-trip time to each responsive node."""
        return {node: link.means.recent for node, link in self._responsive_links().items()}

    def slowest_trip(self) -> float:
        """The worst sample of any responsive link."""
        return max((max(link.means.figures) for link in self._responsive_links().values()), default=0.0)

    def to_majority(self, trips: Mapping[NodeId, float], weights: Weights) -> int:
        """The round-trip time within which this node reaches a majority, or else all responsive nodes."""
        found = majority_value({**trips, self._node: 0.0}, weights)
        return round(max(trips.values(), default=0.0) if found is None else found)

    def _responsive_links(self) -> dict[NodeId, _Link]:
        return {node: link for node, link in self._links.items() if link.silent_rounds < SILENT_ROUNDS}


def _waiting(requested: float, late: float) -> float:
    """The total wait of messages that arrive once per millisecond, during the sleep and during the delay after it."""
    return requested * late + late * late / 2


def majority_value(values: Mapping[NodeId, float], weights: Weights) -> float | None:
    """The smallest value that a majority does not exceed, or None if no majority has a value."""
    missing = sum(weights.values()) // 2
    for node in sorted(values.keys() & weights.keys(), key=values.__getitem__):
        missing -= weights[node]
        if missing < 0:
            return values[node]
    return None
