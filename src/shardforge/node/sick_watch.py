"""Measures a node's vitals, and acts on the set of sick nodes (docs/internals/sickness.md).

*Vitals* are the recent latencies of a node's disk, event loop and links. A node is *sick* if it runs, but its vitals
are much worse than the majority's. `LinkWatch` calls `nap` and `note_trip` during each probe round, and `end_round` at
its end. A *nap* is a short sleep whose lateness measures the event loop's delay.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from math import lcm
from typing import Final

from shardforge.cluster.sickness import (
    ROUND_TRIP_MS,
    Condition,
    Diagnosis,
    Symptom,
    badly_linked,
    majority_vitals,
    sick_nodes,
    symptom_of,
)
from shardforge.cluster.vitals import Chart, Nap, Vitals, Weights
from shardforge.ids import NodeId
from shardforge.node.reports import AddressBook
from shardforge.shard.services import ShardServices

NAP_SECONDS: Final = (0.03, 0.22)
LATE_MS: Final = 10
SHORTER: Final = 5
"""After a nap has ended late, naps are this many times shorter for one second.

Any work that the process does during a nap can mask a pause.
"""
GOLDEN_RATIO: Final = 0.618034
"""Varies the nap length. Equal naps could run in phase with a CPU quota, and never observe its throttling."""

log = logging.getLogger("shardforge.cluster")


class SickWatch:
    """One node's vitals and symptom, and its view of which nodes are sick."""

    def __init__(self, services: ShardServices, book: Callable[[], AddressBook]) -> None:
        self.vitals = Vitals()
        self.sick: dict[NodeId, Symptom] = {}
        self.ailing: list[NodeId] = []
        """The nodes that are sick, or have been sick and have not recovered.

        Such a node drops out of `sick` while it is excluded, unresponsive, or needed for a majority.
        """
        self.has_slow_link = False
        """Whether a recent probe was slow, so that extra probes are worth their cost."""
        self._services = services
        self._host = services.host
        self._clock = services.clock
        self._book = book
        self._chart = Chart(self._host.node)
        self._diagnosis = Diagnosis()
        self._phase = 0.0
        self._short_until_ns = 0

    @property
    def condition(self) -> Condition:
        """The condition that this node reports to the others."""
        return Condition(self.vitals, self._diagnosis.symptom)

    def sickness(self) -> str:
        """Why this node is sick. Empty if it is not."""
        symptom = self.sick.get(self._host.node)
        return "" if symptom is None else f"this node {symptom.verdict}"

    def badly_linked(self, others: Mapping[NodeId, Condition]) -> frozenset[NodeId]:
        """The nodes whose links are poor in general. When a link is cut, they are excluded in preference to others."""
        return badly_linked({**others, self._host.node: self.condition}, self._weights())

    # ---- measuring -------------------------------------------------------------------------------

    async def nap(self, seconds_max: float) -> None:
        """Sleep for part of the round, and record how late the sleep ends. An idle node sleeps for the whole round."""
        seconds, before = self._nap_seconds(seconds_max), self._readings()
        await self._clock.sleep(seconds)
        *times, read = (now - then for now, then in zip(self._readings(), before, strict=True))
        elapsed, ran, waited, work = (nanoseconds / 1e6 for nanoseconds in times)
        nap = Nap(1000 * seconds, max(0.0, elapsed - 1000 * seconds), ran, waited, work, read)
        self._chart.record_sleep(nap)
        if nap.late > LATE_MS:
            self._short_until_ns = self._clock.monotonic_ns() + 1_000_000_000

    def _nap_seconds(self, seconds_max: float) -> float:
        if self._host.stillness is not None or self._services.client.is_alone():
            return seconds_max
        self._phase = (self._phase + GOLDEN_RATIO) % 1
        shortest, longest = NAP_SECONDS
        seconds = shortest + self._phase * (longest - shortest)
        if self._clock.monotonic_ns() < self._short_until_ns:
            seconds /= SHORTER
        return seconds if seconds + shortest < seconds_max else seconds_max

    def _readings(self) -> tuple[int, ...]:
        return self._clock.monotonic_ns(), *self._clock.busy_ns(), *self._clock.spent()

    def note_trip(self, node: NodeId, taken_ns: int) -> None:
        """Record the round-trip time of a probe."""
        self._chart.note_trip(node, taken_ns / 1e6)
        self.has_slow_link = self.has_slow_link or taken_ns > ROUND_TRIP_MS * 1e6

    # ---- evaluating ------------------------------------------------------------------------------

    def end_round(self, others: Mapping[NodeId, Condition], excluded: Collection[NodeId]) -> None:
        """Compute this node's vitals, and compare them with those of the other running nodes."""
        host, chart, weights = self._host, self._chart, self._weights()
        chart.end_round(host.take_longest_sync_ns() / 1e6, set(self._services.nodes()))
        self.vitals, self.has_slow_link = chart.vitals(weights), chart.slowest_trip() > ROUND_TRIP_MS
        self._allow_for_distances(weights)
        usual = majority_vitals({**others, host.node: self.condition}, weights)
        self._diagnosis.end_round(None if usual is None else symptom_of(self.vitals, usual))
        conditions, was_ailing = {**others, host.node: self.condition}, host.node in self.ailing
        self.sick = sick_nodes(conditions, weights, excluded)
        host.surroundings.sick = frozenset(self.sick)
        well = {node for node, one in conditions.items() if one.symptom is None}
        self.ailing = sorted({*self.ailing, *self.sick} - well)
        if was_ailing != (host.node in self.ailing):
            log.warning("%s", self.sickness() or "this node is healthy again")

    def _allow_for_distances(self, weights: Weights) -> None:
        """Adjust the lease and election timeouts to the measured round-trip times."""
        surroundings, timing, trips = self._host.surroundings, self._host.timing, self._chart.round_trips()
        surroundings.longer_us = {node: timing.longer_us(taken) for node, taken in trips.items()}
        surroundings.round_trip_ticks = timing.round_trip_ticks(self._chart.to_majority(trips, weights))

    def _weights(self) -> Weights:
        book = self._book()
        machines = {
            node: book.machines.get(node, node) for node in self._services.nodes() if node not in book.observers
        }
        processes = Counter(machines.values())
        machine_weight = lcm(*processes.values())
        return {node: machine_weight // processes[machine] for node, machine in machines.items()}
