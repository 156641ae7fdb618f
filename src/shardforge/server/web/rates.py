"""Computes the cluster-wide rates and latencies for the web console's charts. PURE.

Every process samples its cumulative counters once per interval of `SAMPLE_SECONDS`. A sample's `moment` is the number
of that interval since 1970, so the samples of different processes line up. `series` turns each process's consecutive
samples into rates, and sums them over all processes.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import pairwise

from shardforge.ids import NodeId
from shardforge.scheduler.yielding import each
from shardforge.telemetry.counters import LATENCY_BOUNDS, SAMPLE_SECONDS, SAMPLES_MAX, Sample

Series = dict[str, list[float | None]]


class Readings:
    """The last hour's samples of other processes. They are cached here, so that they remain after a process exits."""

    def __init__(self) -> None:
        self._by_node: dict[NodeId, list[Sample]] = {}

    def known_until(self, nodes: Iterable[NodeId]) -> int:
        """Return the last interval up to which the samples of all these nodes are cached."""
        return min(map(self._last_interval, nodes), default=0)

    def add(self, arrived: Mapping[NodeId, Sequence[Sample]], now: int) -> None:
        """Add new samples, and drop those that are more than an hour older than the interval `now`."""
        for node, samples in arrived.items():
            last = self._last_interval(node)
            self._by_node[node] = [*self._by_node.get(node, ()), *(one for one in samples if one.moment > last)]
        recent = {
            node: [one for one in samples[-SAMPLES_MAX:] if one.moment > now - SAMPLES_MAX]
            for node, samples in self._by_node.items()
        }
        self._by_node = {node: samples for node, samples in recent.items() if samples}

    def with_own(self, own: Sequence[Sample], responsive: Collection[NodeId]) -> list[list[Sample]]:
        """Return the samples of all processes. The newest interval is omitted until every responding node has it."""
        last = own[-1].moment if own else 0
        if any(self._last_interval(node) == last - 1 for node in responsive):
            last -= 1
        return [[one for one in samples if one.moment <= last] for samples in (own, *self._by_node.values())]

    def _last_interval(self, node: NodeId) -> int:
        return self._by_node[node][-1].moment if self._by_node.get(node) else 0


def series(processes: Iterable[Sequence[Sample]]) -> Series:
    """Return a value for each interval that has any sample. Times are seconds since 1970, latencies milliseconds."""
    steps: dict[int, list[list[float]]] = {}
    for samples in processes:
        for before, after in each(list(pairwise(samples))):
            seconds = max(after.moment - before.moment, 1) * SAMPLE_SECONDS
            counters = [(one.commits, one.errors, *one.latencies) for one in (before, after)]
            rates = [(new - old) / seconds for old, new in zip(*counters, strict=True)]
            if min(rates) < 0:  # the process has restarted
                rates = [count / seconds for count in counters[1]]
            steps.setdefault(after.moment, []).append([after.connections, *rates])
    found: Series = {name: [] for name in ("time", "connections", "commits", "errors", "statements", "p50", "p99")}
    for interval in each(sorted(steps)):
        connections, commits, errors, *buckets = map(sum, zip(*steps[interval], strict=True))
        values = connections, commits, errors, sum(buckets), quantile(buckets, 0.5), quantile(buckets, 0.99)
        for column, value in zip(found.values(), (interval * SAMPLE_SECONDS, *values), strict=True):
            column.append(None if value is None else round(value, 3))
    return found


def quantile(buckets: Sequence[float], share: float) -> float | None:
    """Return the latency quantile `share` in milliseconds, or None if there were no statements."""
    remaining = sum(buckets) * share
    if not remaining:
        return None
    for count, (low, high) in zip(buckets, pairwise((0.0, *LATENCY_BOUNDS)), strict=False):
        if remaining <= count:
            return 1000 * (low + (high - low) * remaining / count)
        remaining -= count
    return 1000 * LATENCY_BOUNDS[-1]
