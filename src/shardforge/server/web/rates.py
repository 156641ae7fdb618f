"""Rates and latencies of a cluster over time, from the readings of its processes' counters. PURE."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import pairwise

from shardforge.scheduler.yielding import each
from shardforge.telemetry.counters import LATENCY_BOUNDS, SAMPLE_SECONDS, Sample

Series = dict[str, list[float | None]]


def series(processes: Iterable[Sequence[Sample]]) -> Series:
    """A value for each moment at which any process was read. Times are seconds since 1970, latencies milliseconds."""
    steps: dict[int, list[list[float]]] = {}
    for samples in processes:
        for before, after in each(list(pairwise(samples))):
            seconds = max(after.moment - before.moment, 1) * SAMPLE_SECONDS
            counters = [(one.commits, one.errors, *one.latencies) for one in (before, after)]
            rates = [(new - old) / seconds for old, new in zip(*counters, strict=True)]
            steps.setdefault(after.moment, []).append([after.connections, *rates])
    found: Series = {name: [] for name in ("time", "connections", "commits", "errors", "statements", "p50", "p99")}
    for moment in each(sorted(steps)):
        connections, commits, errors, *buckets = map(sum, zip(*steps[moment], strict=True))
        values = connections, commits, errors, sum(buckets), quantile(buckets, 0.5), quantile(buckets, 0.99)
        for column, value in zip(found.values(), (moment * SAMPLE_SECONDS, *values), strict=True):
            column.append(None if value is None else round(value, 3))
    return found


def quantile(buckets: Sequence[float], share: float) -> float | None:
    """The milliseconds within which a share of the statements have ended; None if there were none."""
    left = sum(buckets) * share
    if not left:
        return None
    for count, (low, high) in zip(buckets, pairwise((0.0, *LATENCY_BOUNDS)), strict=False):
        if left <= count:
            return 1000 * (low + (high - low) * left / count)
        left -= count
    return 1000 * LATENCY_BOUNDS[-1]
