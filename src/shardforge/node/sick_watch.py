"""Measures a node's vitals, and acts on who is sick (docs/internals/sickness.md). `LinkWatch` drives it."""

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
    sick_nodes,
    symptom_of,
    usual_vitals,
)
from shardforge.cluster.vitals import Chart, Nap, Vitals, Weights
from shardforge.ids import NodeId
from shardforge.node.reports import AddressBook
from shardforge.shard.services import ShardServices

NAP_SECONDS: Final = (0.03, 0.22)
LATE_MS: Final = 10
SHORTER: Final = 5
"""Naps are shorter for a second after a late one, because all work during a nap excuses its lateness."""
GOLDEN_RATIO: Final = 0.618034
"""It makes the naps uneven. Even ones could keep in step with a limit of processor time, and never meet it."""

log = logging.getLogger("shardforge.cluster")


class SickWatch:
    """One node's vitals and symptom, and the sick nodes as it sees them."""

    def __init__(self, services: ShardServices, book: Callable[[], AddressBook]) -> None:
        self.vitals = Vitals()
        self.sick: dict[NodeId, Symptom] = {}
        self.ailing: list[NodeId] = []
        """Those, and the nodes that count no more but have not recovered: they are excluded, silent or needed."""
        self.has_slow_link = False
        """Whether a probe has taken long of late, so that further ones are worth their cost."""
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
        """What this node tells the others of itself."""
        return Condition(self.vitals, self._diagnosis.symptom)

    def sickness(self) -> str:
        """Why this node is sick. Empty if it is not."""
        symptom = self.sick.get(self._host.node)
        return "" if symptom is None else f"this node {symptom.verdict}"

    def badly_linked(self, others: Mapping[NodeId, Condition]) -> frozenset[NodeId]:
        """The nodes that should be excluded rather than others."""
        return badly_linked({**others, self._host.node: self.condition}, self._weights())

    # ---- measuring -------------------------------------------------------------------------------

    async def nap(self, seconds_max: float) -> None:
        """Sleep for a part of the round, and note how late that ends. A node at rest sleeps through the round."""
        seconds, before = self._length(seconds_max), self._readings()
        await self._clock.sleep(seconds)
        *times, read = (now - then for now, then in zip(self._readings(), before, strict=True))
        passed, ran, waited, work = (nanoseconds / 1e6 for nanoseconds in times)
        nap = Nap(1000 * seconds, max(0.0, passed - 1000 * seconds), ran, waited, work, read)
        self._chart.note_nap(nap)
        if nap.late > LATE_MS:
            self._short_until_ns = self._clock.monotonic_ns() + 1_000_000_000

    def _length(self, seconds_max: float) -> float:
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
        """A probe was answered."""
        self._chart.note_trip(node, taken_ns / 1e6)
        self.has_slow_link = self.has_slow_link or taken_ns > ROUND_TRIP_MS * 1e6

    # ---- judging ---------------------------------------------------------------------------------

    def end_round(self, others: Mapping[NodeId, Condition], excluded: Collection[NodeId]) -> None:
        """Make this node's vitals, and compare them with those of the others that run."""
        host, chart, weights = self._host, self._chart, self._weights()
        chart.end_round(host.take_longest_sync_ns() / 1e6, set(self._services.nodes()))
        self.vitals, self.has_slow_link = chart.vitals(weights), chart.slowest_trip() > ROUND_TRIP_MS
        self._allow_for_distances(weights)
        usual = usual_vitals({**others, host.node: self.condition}, weights)
        self._diagnosis.end_round(None if usual is None else symptom_of(self.vitals, usual))
        conditions, was_ailing = {**others, host.node: self.condition}, host.node in self.ailing
        self.sick = sick_nodes(conditions, weights, excluded)
        host.surroundings.sick = frozenset(self.sick)
        well = {node for node, one in conditions.items() if one.symptom is None}
        self.ailing = sorted({*self.ailing, *self.sick} - well)
        if was_ailing != (host.node in self.ailing):
            log.warning("%s", self.sickness() or "this node is well again")

    def _allow_for_distances(self, weights: Weights) -> None:
        """Let leases and elections follow the round trips."""
        surroundings, timing, trips = self._host.surroundings, self._host.timing, self._chart.round_trips()
        surroundings.longer_us = {node: timing.longer_us(taken) for node, taken in trips.items()}
        surroundings.round_trip_ticks = timing.round_trip_ticks(self._chart.to_majority(trips, weights))

    def _weights(self) -> Weights:
        book = self._book()
        machines = {
            node: book.machines.get(node, node) for node in self._services.nodes() if node not in book.observers
        }
        processes = Counter(machines.values())
        whole = lcm(*processes.values())
        return {node: whole // processes[machine] for node, machine in machines.items()}
