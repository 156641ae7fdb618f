"""A node's vitals: how slow its disk, its event loop and its links have been of late.

Each round of probes gives one figure of each kind. A vital is the mean of the last figures without the worst one, so
a single stall does not show in it, however long that was.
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
"""A process that pauses again and again may run well for some rounds in between."""
RECENT_ROUNDS: Final = 4
QUICKEST_ROUNDS: Final = 3
"""So few that they all lie after a change, when that is found."""
MS_A_READ_BYTE: Final = 10 / 4096
"""A sound disk may have to seek for each page."""
SILENT_ROUNDS: Final = 3
"""After this many rounds without an answer, the round trips of a link tell nothing any more."""

type Weights = Mapping[NodeId, int]
"""How much each node counts towards a majority. All machines weigh the same, and observers are missing."""


class Vitals(msgspec.Struct, frozen=True, array_like=True):
    """One node's vitals, in milliseconds."""

    sync: int = 0
    """The longest sync of a log, finished or not."""
    lag: int = 0
    """How long a message waits for the event loop, for whatever reason. It explains other vitals, so a stall counts."""
    pause: int = 0
    """The part of the lag in which the process has neither worked, read a disk nor waited for a core."""
    work: int = 0
    """The processor time of each second."""
    core_wait: int = 0
    """The wait for a core in each second."""
    round_trip: int = 0
    """A probe and its answer, on the slowest link that the node needs for a majority."""
    quickest_trip: int = 0
    """The same of the quickest probes. It stays low where packets are lost."""


class Nap(NamedTuple):
    """One sleep of the event loop's thread, which should have ended after `asked`."""

    asked: float
    late: float
    ran: float
    """The thread's processor time meanwhile."""
    waited: float
    """Its wait for a core."""
    work: float
    """The processor time of all threads."""
    read: int = 0
    """The bytes that the thread has read from disks."""

    @property
    def paused(self) -> float:
        """The lateness that no work explains."""
        # Another thread may hold the interpreter, and waits for a core as much as this one does.
        others = max(0.0, self.work - self.ran) * (1 + self.waited / max(self.ran, 1.0))
        return max(0.0, self.late - self.ran - self.waited - others - self.read * MS_A_READ_BYTE)


class Series:
    """The figures of the last rounds."""

    def __init__(self, rounds: int = ROUNDS) -> None:
        self.figures = deque([0.0] * rounds, maxlen=rounds)

    @property
    def level(self) -> int:
        """Their mean, without the worst one."""
        return round((sum(self.figures) - max(self.figures)) / (len(self.figures) - 1))

    @property
    def recent(self) -> float:
        """The second worst of the newest figures. It follows a change sooner than the level."""
        return sorted(list(self.figures)[-RECENT_ROUNDS:])[-2]


class _Link:
    """The round trips to one node. A round without an answer has no figure."""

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
    """The measurements of one node, from which its vitals are made."""

    def __init__(self, node: NodeId) -> None:
        self._node = node
        self._naps: list[Nap] = []
        self._links: dict[NodeId, _Link] = {}
        self._sync, self._lag, self._work, self._core_wait = Series(), Series(), Series(), Series()
        self._pause = Series(PAUSE_ROUNDS)

    def note_nap(self, nap: Nap) -> None:
        """The event loop has woken."""
        self._naps.append(nap)

    def note_trip(self, node: NodeId, taken: float) -> None:
        """A probe was answered."""
        if node not in self._links:
            self._links[node] = _Link()
        self._links[node].trips.append(taken)

    def end_round(self, longest_sync: float, others: Collection[NodeId]) -> None:
        """Make the figures of a round."""
        naps, self._naps = self._naps, []
        whole = max(1.0, sum(nap.asked + nap.late for nap in naps))
        self._sync.figures.append(longest_sync)
        self._lag.figures.append(sum(_waiting(nap.asked, nap.late) for nap in naps) / whole)
        self._pause.figures.append(sum(_waiting(nap.asked, nap.paused) for nap in naps) / whole)
        self._work.figures.append(1000 * sum(nap.work for nap in naps) / whole)
        self._core_wait.figures.append(1000 * sum(nap.waited for nap in naps) / whole)
        self._links = {node: link for node, link in self._links.items() if node in others}
        for link in self._links.values():
            link.end_round()

    def vitals(self, weights: Weights) -> Vitals:
        """The vitals as of the last round."""
        links = self._answering()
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
        """The recent round trip to each node that answers."""
        return {node: link.means.recent for node, link in self._answering().items()}

    def slowest_trip(self) -> float:
        """The worst figure of any link that answers."""
        return max((max(link.means.figures) for link in self._answering().values()), default=0.0)

    def to_majority(self, trips: Mapping[NodeId, float], weights: Weights) -> int:
        """The round trip within which this node reaches a majority, or else all that answer."""
        found = of_majority({**trips, self._node: 0.0}, weights)
        return round(max(trips.values(), default=0.0) if found is None else found)

    def _answering(self) -> dict[NodeId, _Link]:
        return {node: link for node, link in self._links.items() if link.silent_rounds < SILENT_ROUNDS}


def _waiting(asked: float, late: float) -> float:
    """The sum of the waits of messages that come once a millisecond: those of the sleep, and those of the lateness."""
    return asked * late + late * late / 2


def of_majority(values: Mapping[NodeId, float], weights: Weights) -> float | None:
    """The least value that a majority does not exceed; None if no majority has a value."""
    missing = sum(weights.values()) // 2
    for node in sorted(values.keys() & weights.keys(), key=values.__getitem__):
        missing -= weights[node]
        if missing < 0:
            return values[node]
    return None
