"""Samples one node's load and data by key, on request, with the same means as a split does (`node/shard_leaders.py`).

A sample is a list of *marks*. It knows nothing of tenants, so a node needs no catalog for it. Nothing is sampled
between requests, and nothing is kept after the response.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import NamedTuple

from shardforge.encoding.keys import is_colocated
from shardforge.errors import DatabaseError
from shardforge.ids import Bounds, ShardId
from shardforge.node.shard_leaders import SAMPLE_SECONDS, sample_loads, weigh
from shardforge.rpc.calls import NOTHING, Calls, Method
from shardforge.scheduler.yielding import each, run_preemptible
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.request_rate import RequestRate
from shardforge.shard.leader.work_sample import WorkSample
from shardforge.shard.services import ShardServices
from shardforge.versions import ClusterVersion

TENANT_KEYS: Bounds = b"g", b"h"
"""The span of all tables with a shard key."""
MARKS = 1000
"""The approximate number of marks for a node's load, and for all its data."""
SHARD_MARKS_MIN = 16
KEY_BYTES_MAX = 1024
"""A mark keeps this much of its key."""
WEIGH_SECONDS = 6.0
"""After this long, a node starts to weigh no further shard."""

log = logging.getLogger("shardforge.cluster")

Mark = tuple[bytes, float]
"""A key, and the requests per second or the bytes that it stands for."""


class NodeSample(NamedTuple):
    """One node's view of the tables with a shard key."""

    load: list[Mark]
    sizes: list[tuple[ShardId, Bounds, list[Mark]]]
    """The shards that it leads and has weighed, with their spans."""


SAMPLE = Method("tenant.sample", NOTHING, NodeSample, SAMPLE_SECONDS + WEIGH_SECONDS + 3, ClusterVersion.V0_7)


class Marks:
    """Reduces weighted keys, which are added in key order, to at most about twice `count` marks of the same total.

    The weight of an omitted key passes to a later one. A tenant's keys are adjacent, so its sum is wrong only by what
    crosses its two ends, which is on the order of the total divided by `count`.
    """

    def __init__(self, count: int) -> None:
        self._count = count
        self._marks: list[Mark] = []
        self._step = 0.0
        """The weight at which a mark is complete. Only the last mark can be lighter."""

    def add(self, key: bytes, weight: float) -> None:
        """Add a key."""
        self._append(key[:KEY_BYTES_MAX], weight)
        if len(self._marks) > 2 * self._count:
            marks, self._marks = self._marks, []
            self._step = sum(mark[1] for mark in marks) / self._count
            for mark in marks:
                self._append(*mark)

    def _append(self, key: bytes, weight: float) -> None:
        if self._marks and (self._marks[-1][1] < self._step or self._marks[-1][0] == key):
            weight += self._marks.pop()[1]
        self._marks.append((key, weight))

    def result(self) -> list[Mark]:
        """Return the marks in key order."""
        return self._marks


class TenantSampler:
    """Answers `SAMPLE`."""

    def __init__(self, services: ShardServices, calls: Calls) -> None:
        self._services = services
        self._reads = RequestRate()
        """The reads of this process that no leader counts."""
        calls.answer(SAMPLE, self._on_sample)

    def _leaders(self) -> list[Leader]:
        return [one for one in self._services.leaders.led.values() if one.descriptor.span.overlaps(*TENANT_KEYS)]

    async def _on_sample(self, _nothing: None) -> NodeSample:
        return NodeSample(await self._load(), await self._sizes())

    async def _load(self) -> list[Mark]:
        client, loads = self._services.client, [leader.load for leader in self._leaders()]
        client.on_reads = self._reads.count_all
        try:
            samples = await sample_loads([self._reads, *loads], self._services.clock)
        finally:
            if self._reads.sample is None:  # otherwise a later request is still sampling
                client.on_reads = None
        return await run_preemptible(_load_marks, samples)

    async def _sizes(self) -> list[tuple[ShardId, Bounds, list[Mark]]]:
        """Weigh the led shards, largest first. The caller can tell which ones are missing."""
        services = self._services
        found: list[tuple[ShardId, Bounds, list[Mark]]] = []
        leaders = sorted(self._leaders(), key=lambda leader: -leader.machine.size_bytes)
        total, until = sum(leader.machine.size_bytes for leader in leaders), services.client.now() + WEIGH_SECONDS
        for leader in leaders:
            if leader.over or services.client.now() > until:
                continue
            start, end = span = leader.descriptor.span.bounds
            marks = Marks(max(SHARD_MARKS_MIN, MARKS * leader.machine.size_bytes // max(1, total)))
            try:
                await leader.replica.flusher.flush()
                tenant_keys = max(start, TENANT_KEYS[0]), min(end, TENANT_KEYS[1])
                await weigh(leader.replica, tenant_keys, services.blocking, marks.add)
            except DatabaseError as error:
                log.info("shard %d could not be weighed: SQLSTATE %s", leader.descriptor.id, error.sqlstate)
                continue
            if not leader.over:  # a split may have removed keys meanwhile
                found.append((leader.descriptor.id, span, marks.result()))
        return found


def _load_marks(samples: Iterable[WorkSample]) -> list[Mark]:
    """Combine samples. Each is reduced first, so that the sort of all of them is short."""
    return _reduced([mark for sample in samples for mark in _reduced(_rates(sample))])


def _rates(sample: WorkSample) -> list[Mark]:
    return [(key, count / SAMPLE_SECONDS) for key, count in each(sample.requests()) if is_colocated(key)]


def _reduced(weighted: list[Mark]) -> list[Mark]:
    marks = Marks(MARKS)
    for key, weight in each(sorted(weighted)):
        marks.add(key, weight)
    return marks.result()
