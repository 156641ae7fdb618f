"""Exports Prometheus metrics at `monitoring.metrics_port`. The node's counters are read at scrape time."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Any

from prometheus_client import (
    CollectorRegistry,
    PlatformCollector,
    ProcessCollector,
    generate_latest,
)
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.exposition import choose_encoder
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.registry import Collector

from shardforge import __version__
from shardforge.adapters import long_turns
from shardforge.adapters.collector import collection_times
from shardforge.scheduler import fast_paths
from shardforge.telemetry.counters import COMPILED, LATENCY_BOUNDS, Histogram, Labelled, Telemetry
from shardforge.telemetry.labels import exported

StoreMetrics = Callable[[], Mapping[str, Any]]

SCRAPE_SECONDS = 3.0
"""The timeout for a machine's first process to scrape one of the other processes."""
_LOOPBACK = {"0.0.0.0": "127.0.0.1", "::": "::1"}


def _buckets(histogram: Histogram) -> list[tuple[str, float]]:
    total, buckets = 0, []
    for bound, count in zip((*LATENCY_BOUNDS, "+Inf"), histogram.counts, strict=True):
        total += count
        buckets.append((str(bound), float(total)))
    return buckets


def _samples(value: Any) -> tuple[Sequence[str], Iterable[tuple[Sequence[str], float]]]:
    if isinstance(value, Labelled):
        return value.labels, exported(value.labels, value.samples).items()
    if isinstance(value, Mapping):
        return ["shard"], [([str(shard)], number) for shard, number in sorted(value.items())]
    return [], [([], value)]


class NodeCollector(Collector):
    """Converts a node's metrics to Prometheus metric families.

    Group and store metrics whose names end in `_total` are counters, and the rest are gauges. A metric whose value is a
    mapping becomes one sample per shard.
    """

    def __init__(self, telemetry: Telemetry, store: StoreMetrics) -> None:
        self._telemetry = telemetry
        self._store = store

    def collect(self) -> Iterator[Metric]:
        """Yield the metric families for a scrape."""
        yield from self._sessions()
        yield from _pauses()
        for name, value in sorted(self._store().items()):
            family = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
            labels, samples = _samples(value)
            metric = family(f"shardforge_{name}", name.replace("_", " "), labels=labels)
            for values, number in samples:
                metric.add_metric(values, float(number))
            yield metric

    def _sessions(self) -> Iterator[Metric]:
        telemetry = self._telemetry
        build = GaugeMetricFamily("shardforge_build_info", "the release and build", labels=["version", "compiled"])
        build.add_metric([__version__, str(COMPILED).lower()], 1)
        yield build
        yield GaugeMetricFamily("shardforge_connections", "open client sessions", value=telemetry.connections)
        for name in (
            "connections_total",
            "connections_refused_total",
            "logins_failed_total",
            "bytes_received_total",
            "bytes_sent_total",
            "plan_cache_hits_total",
            "plan_cache_misses_total",
            "plan_cache_copies_total",
            "columnar_queries_total",
            "transactions_committed_total",
            "transactions_rolled_back_total",
        ):
            yield CounterMetricFamily(f"shardforge_{name}", name.replace("_", " "), value=getattr(telemetry, name))
        yield CounterMetricFamily(
            "shardforge_fast_path_failures_total", "fast-path bugs that caused a fallback", fast_paths.failures.count
        )
        paths = CounterMetricFamily("shardforge_statement_ways_total", "statements by path", labels=["way", "outcome"])
        for path, counts in telemetry.ways.items():
            paths.add_metric([path, "taken"], counts.taken)
            paths.add_metric([path, "declined"], counts.declined)
        yield paths
        bulk = CounterMetricFamily("shardforge_bulk_jobs_total", "bulk jobs by execution path", labels=["kind", "way"])
        for kind_and_path, jobs in sorted(telemetry.bulk_jobs.items()):
            bulk.add_metric(kind_and_path, jobs)
        yield bulk
        yield _by_reason("columnar_refused_total", "fallbacks to the row executor", telemetry.columnar_refused_for)
        yield _by_reason("plans_made_total", "plan cache misses", telemetry.plans_made_for)
        yield _by_reason("planning_seconds_total", "time spent planning", telemetry.planning_seconds_for)
        seconds = HistogramMetricFamily("shardforge_statement_seconds", "statement latency", labels=["kind"])
        done = CounterMetricFamily("shardforge_statements_total", "statements", labels=["kind", "outcome"])
        for kind, histogram in sorted(telemetry.statement_seconds.items()):
            seconds.add_metric([kind], _buckets(histogram), histogram.total)
            done.add_metric([kind, "ok"], histogram.count)
        for (kind, sqlstate), count in sorted(telemetry.statement_errors.items()):
            done.add_metric([kind, sqlstate], count)
        yield seconds
        yield done


def _pauses() -> Iterator[Metric]:
    turns = CounterMetricFamily("shardforge_long_turns_total", "event loop stalls above 250 ms", labels=["cause"])
    for cause, count in long_turns.counts.items():
        turns.add_metric([cause], count)
    yield turns
    help_text = "CPU time of the longest garbage collection"
    yield GaugeMetricFamily("shardforge_longest_collection_seconds", help_text, value=collection_times.longest)


def _by_reason(name: str, help_text: str, counts: Mapping[str, float]) -> Metric:
    family = CounterMetricFamily(f"shardforge_{name}", help_text, labels=["reason"])
    for reason, count in sorted(counts.items()):
        family.add_metric([reason], count)
    return family


class MachineCollector(Collector):
    """Merges the metrics of all processes on a machine, labelled by node. The other processes are scraped over HTTP."""

    def __init__(
        self, own: Collector, node: Callable[[], int], host: str, others: Callable[[], Mapping[int, int]]
    ) -> None:
        self._own = own
        self._node = node
        self._host = _LOOPBACK.get(host, host)
        self._others = others

    def collect(self) -> Iterator[Metric]:
        """Yield each merged metric family once."""
        ports = self._others()
        with ThreadPoolExecutor(len(ports) or 1) as pool:
            scraped = pool.map(self._scrape, ports.values())
            by_node = {self._node(): list(self._own.collect()), **dict(zip(ports, scraped, strict=True))}
        up = GaugeMetricFamily("shardforge_process_up", "whether the process responded", labels=["node"])
        merged: dict[str, Metric] = {up.name: up}
        for node, families in by_node.items():
            up.add_metric([str(node)], bool(families))
            for family in families:
                whole = merged.setdefault(family.name, Metric(family.name, family.documentation, family.type))
                # A replication lag metric keeps its own `node` label, which identifies the lagging Raft follower.
                whole.samples += [one._replace(labels={"node": str(node), **one.labels}) for one in family.samples]
        yield from merged.values()

    def _scrape(self, port: int) -> list[Metric]:
        try:
            with closing(HTTPConnection(self._host, port, timeout=SCRAPE_SECONDS)) as connection:
                connection.request("GET", "/metrics")
                return list(text_string_to_metric_families(connection.getresponse().read().decode()))
        except OSError, HTTPException, ValueError:
            return []


def _registry(telemetry: Telemetry, store: StoreMetrics) -> CollectorRegistry:
    registry = CollectorRegistry()
    ProcessCollector(registry=registry)
    PlatformCollector(registry=registry)
    registry.register(NodeCollector(telemetry, store))
    return registry


def metrics_text(telemetry: Telemetry, store: StoreMetrics) -> str:
    """Return the node's metrics in the Prometheus text format."""
    return generate_latest(_registry(telemetry, store)).decode()


class Exposition:
    """Renders the responses for /metrics."""

    def __init__(
        self,
        telemetry: Telemetry,
        store: StoreMetrics,
        node: Callable[[], int],
        host: str,
        others: Callable[[], Mapping[int, int]] | None,
        has_others: Callable[[], bool] = lambda: True,
    ) -> None:
        """If this `node` reports for the whole machine, `others` returns the metrics ports of the other processes.

        While `has_others` is false, the metrics are those of a single process, without the label `node`.
        """
        self._own = self._registry = own = _registry(telemetry, store)
        self._has_others = has_others
        if others is not None:
            self._registry = CollectorRegistry()
            self._registry.register(MachineCollector(own, node, host, others))

    def render(self, accepted: str, names: Sequence[str]) -> tuple[bytes, str]:
        """Return the encoded metrics, restricted to `names` if given, and their content type. Blocks."""
        encode, content_type = choose_encoder(accepted)
        whole = self._registry if self._has_others() else self._own
        registry: Any = whole.restricted_registry(names) if names else whole
        return encode(registry), content_type
