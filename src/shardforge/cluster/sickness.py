"""Detects sick nodes, which run and respond but are much slower than the majority (gray failures).

Each node compares its own measurements (`vitals.py`) with those of the majority, and reports its symptom to the others.
From all symptoms, every node then computes the same small set of sick nodes. This needs no controller, which matters
because the controller may be the sick node. See docs/internals/sickness.md.

PURE: time is measured in rounds, and no clock is read.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

import msgspec

from shardforge.cluster.probation import Probation
from shardforge.cluster.vitals import Vitals, Weights, majority_value
from shardforge.ids import NodeId

WORSE: Final = 4
"""A measurement is an outlier if it exceeds the majority's by more than this factor."""
CONFIRMING_ROUNDS: Final = 3
"""The rounds for which a symptom must persist. If all nodes slow down at once, their vitals arrive within this time."""
LAG_MULTIPLE: Final = 5
"""A sync or a probe waits for an event loop about this many times, so this multiple of the lag is tolerated."""
SYNC_MS: Final = 100
PAUSE_MS: Final = 8
CORE_WAIT_MS: Final = 400
ROUND_TRIP_MS: Final = 40
"""A measurement below its limit (this one or the three above) is harmless, however the other nodes compare."""
SUSPECT_TRIP_MS: Final = ROUND_TRIP_MS // 4


class Cause(enum.StrEnum):
    """Why a node is sick, most severe first. The values appear in the status and in the metric."""

    DISK = "disk"
    PAUSES = "pauses"
    PROCESSOR = "processor"
    LOSS = "loss"
    DELAY = "delay"


_DESCRIPTIONS: Final = {
    Cause.DISK: "its disk takes {} ms for a sync",
    Cause.PAUSES: "its process stalls so often that messages wait for {} ms",
    Cause.PROCESSOR: "it waits for a core for {} ms of each second",
    Cause.LOSS: "its links lose packets or stall, so a round trip takes {} ms",
    Cause.DELAY: "it is far from the others, and a round trip takes {} ms",
}


class Symptom(msgspec.Struct, frozen=True, array_like=True):
    """A problem that a node has detected in itself."""

    cause: Cause
    milliseconds: int
    is_over: bool = False
    """Whether the problem has cleared and the node is on probation."""

    @property
    def verdict(self) -> str:
        """The description of a node that is sick with this symptom."""
        return f"is sick ({self.cause}): {self.words}"

    @property
    def words(self) -> str:
        """The cause as a clause."""
        if self.is_over:
            return "it has recovered, and has to stay healthy for a while"
        return _DESCRIPTIONS[self.cause].format(self.milliseconds)


class Condition(NamedTuple):
    """The latest report of a running node."""

    vitals: Vitals
    symptom: Symptom | None = None


def majority_vitals(conditions: Mapping[NodeId, Condition], weights: Weights) -> Vitals | None:
    """For each measurement, the level that a majority does not exceed. None unless a majority is running."""
    rows = {node: msgspec.structs.astuple(one.vitals) for node, one in conditions.items()}
    levels = []
    for index in range(len(Vitals.__struct_fields__)):
        level = majority_value({node: row[index] for node, row in rows.items()}, weights)
        if level is None:
            return None
        levels.append(round(level))
    return Vitals(*levels)


def symptom_of(own: Vitals, usual: Vitals) -> Symptom | None:
    """Return the most severe way in which a node is much worse than the majority, or None.

    Slowness that is caused by the node's own workload is not a symptom.
    """
    if _stands_out(own.sync, usual.sync, SYNC_MS + LAG_MULTIPLE * own.lag):
        return Symptom(Cause.DISK, own.sync)
    if _stands_out(own.pause, usual.pause, PAUSE_MS):
        return Symptom(Cause.PAUSES, own.pause)
    # The busiest node of an overloaded cluster also waits for its core, but it gets more CPU time than the others.
    if _stands_out(own.core_wait, usual.core_wait, CORE_WAIT_MS) and own.work <= usual.work:
        return Symptom(Cause.PROCESSOR, own.core_wait)
    if _has_slow_links(own, usual, ROUND_TRIP_MS):
        return Symptom(Cause.DELAY if 2 * own.quickest_trip > own.round_trip else Cause.LOSS, own.round_trip)
    return None


def _stands_out(own: int, usual: int, harmless: int) -> bool:
    return own > harmless and own > WORSE * usual


def _has_slow_links(own: Vitals, usual: Vitals, limit: int) -> bool:
    return _stands_out(own.round_trip, usual.round_trip, limit + LAG_MULTIPLE * max(own.lag, usual.lag))


class Diagnosis:
    """Tracks a node's own symptom across rounds."""

    def __init__(self) -> None:
        self.symptom: Symptom | None = None
        self._bad_rounds = 0
        self._probation = Probation()

    def end_round(self, found: Symptom | None) -> None:
        """Record the result of `symptom_of` for this round."""
        probation = self._probation
        self._bad_rounds = 0 if found is None else self._bad_rounds + 1
        if self._bad_rounds < CONFIRMING_ROUNDS:
            probation.note_good_round()
            lasts = self.symptom is not None and probation.lasts
            self.symptom = msgspec.structs.replace(self.symptom, is_over=True) if self.symptom and lasts else None
            return
        if self.symptom is None:
            probation.begin()
        probation.note_bad_round()
        self.symptom = found


def sick_nodes(
    conditions: Mapping[NodeId, Condition], weights: Weights, excluded: Collection[NodeId]
) -> dict[NodeId, Symptom]:
    """Return the sick nodes, which must not lead any shard, with their symptoms.

    Nodes with symptoms are taken most severe first, and only as long as the remaining nodes form a majority.
    """
    able = (conditions.keys() & weights.keys()).difference(excluded)
    spare = sum(weights[node] for node in able) - sum(weights.values()) // 2
    symptoms = {node: symptom for node in able if (symptom := conditions[node].symptom) is not None}
    sick = {}
    for node in sorted(symptoms, key=lambda one: (symptoms[one].is_over, list(Cause).index(symptoms[one].cause), one)):
        if weights[node] < spare:
            spare -= weights[node]
            sick[node] = symptoms[node]
    return sick


def badly_linked(conditions: Mapping[NodeId, Condition], weights: Weights) -> frozenset[NodeId]:
    """The nodes that are the likely cause when one of their links is cut, because their other links are also poor."""
    usual = majority_vitals(conditions, weights)
    return frozenset(
        node
        for node, (vitals, symptom) in conditions.items()
        if (symptom is not None and symptom.cause in (Cause.LOSS, Cause.DELAY))
        or (usual is not None and _has_slow_links(vitals, usual, SUSPECT_TRIP_MS))
    )
