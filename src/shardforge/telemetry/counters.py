"""A node's metrics, as plain counters and histograms that are cheap enough for the hot path.

Exporters live elsewhere. Each name includes its unit. Histograms measure seconds, and their buckets are made cumulative
on export, as Prometheus requires.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from shardforge.telemetry.execution_paths import ALL, ORDINARY, PathCount
from shardforge.telemetry.labels import OTHER, admitted
from shardforge.telemetry.statement_tallies import StatementTable
from shardforge.telemetry.usage import DatabaseCounts

COMPILED: Final = not __file__.endswith(".py")
"""Whether the hot modules, including this one, run as C extensions (`hatch_build.py`)."""

LATENCY_BOUNDS: Final[tuple[float, ...]] = (
    0.0001,
    0.00025,
    0.0005,
    0.001,
    0.0025,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
    30.0,
    100.0,
    300.0,
    1000.0,
    3600.0,
)

SAMPLE_SECONDS: Final = 5
SAMPLES_MAX: Final = 3600 // SAMPLE_SECONDS + 1


class Labelled(NamedTuple):
    """A metric with several samples, keyed by their label values."""

    labels: tuple[str, ...]
    samples: Mapping[tuple[str, ...], float]


class Histogram:
    """A latency histogram. `counts[i]` is the bucket up to LATENCY_BOUNDS[i], and the last bucket is unbounded."""

    __slots__ = ("counts", "total")

    def __init__(self) -> None:
        self.counts = [0] * (len(LATENCY_BOUNDS) + 1)
        self.total = 0.0

    def observe(self, seconds: float) -> None:
        """Count one observation."""
        bucket = 0
        for bound in LATENCY_BOUNDS:  # a linear search, since most values fall in the first buckets
            if seconds <= bound:
                break
            bucket += 1
        self.counts[bucket] += 1
        self.total += seconds

    @property
    def count(self) -> int:
        """The number of observations."""
        return sum(self.counts)


class Sample(NamedTuple):
    """A snapshot of a process's counters. `moment` is the time since 1970, in units of `SAMPLE_SECONDS`."""

    moment: int
    connections: int
    commits: int
    errors: int
    latencies: list[int]
    """The number of statements so far in each `Histogram` bucket."""


class LogTotals(NamedTuple):
    """Totals of the writes to Raft logs."""

    entries: int
    size: int
    appends: int
    syncs: int
    sync_ns: int


NO_LOG: Final = LogTotals(0, 0, 0, 0, 0)


@dataclass(slots=True)
class Telemetry:
    """One node's metrics."""

    connections: int = 0
    connections_total: int = 0
    connections_refused_total: int = 0
    logins_failed_total: int = 0
    bytes_received_total: int = 0
    bytes_sent_total: int = 0
    statement_errors: dict[tuple[str, str], int] = field(default_factory=dict)
    """By statement kind and SQLSTATE."""
    statement_seconds: dict[str, Histogram] = field(default_factory=dict)
    """The latency of successful statements, by statement kind."""
    statements: StatementTable = field(default_factory=StatementTable)
    samples: deque[Sample] = field(default_factory=deque)
    """The samples of the last hour."""
    plan_cache_hits_total: int = 0
    plan_cache_misses_total: int = 0
    plan_cache_copies_total: int = 0
    plans_made_for: dict[str, int] = field(default_factory=dict)
    planning_seconds_for: dict[str, float] = field(default_factory=dict)
    """Plan cache misses and their planning time, by reason."""
    ways: dict[str, PathCount] = field(default_factory=lambda: {way: PathCount() for way in ALL})
    columnar_queries_total: int = 0
    bulk_jobs: Counter[tuple[str, str]] = field(default_factory=Counter)
    """Bulk jobs, by kind and execution path."""
    columnar_refused_for: dict[str, int] = field(default_factory=dict)
    """Large queries that fell back to the row executor, by reason."""
    transactions_committed_total: int = 0
    transactions_rolled_back_total: int = 0
    databases: dict[int, DatabaseCounts] = field(default_factory=dict)
    """By database oid."""
    views_reset_us: dict[str, int] = field(default_factory=dict)
    """When pg_stat_reset_shared was last called, by its argument."""
    log_at_reset: LogTotals = NO_LOG
    on_connections: Callable[[int], None] | None = None
    """Called with the number of sessions whenever it changes."""

    def count_connections(self, change: int) -> None:
        """Adjust the session count by `change`."""
        self.connections += change
        if self.on_connections is not None:
            self.on_connections(self.connections)

    def count_ordinary_path(self, planned: str) -> None:
        """Count a statement on the general path, and a decline for the fast path that it was planned for, if any."""
        self.ways[ORDINARY].taken += 1
        if planned != ORDINARY:
            self.ways[planned].declined += 1

    def sample(self, moment: int) -> None:
        """Record a snapshot of the counters."""
        histograms = list(self.statement_seconds.values())
        latencies = [sum([one.counts[bucket] for one in histograms]) for bucket in range(len(LATENCY_BOUNDS) + 1)]
        errors = sum(self.statement_errors.values())
        self.samples.append(Sample(moment, self.connections, self.transactions_committed_total, errors, latencies))
        if len(self.samples) > SAMPLES_MAX:
            self.samples.popleft()

    def planned(self, reason: str, seconds: float) -> None:
        """Count a plan cache miss and its planning time."""
        self.plan_cache_misses_total += 1
        reason = admitted(self.plans_made_for, reason, OTHER)
        self.plans_made_for[reason] = self.plans_made_for.get(reason, 0) + 1
        self.planning_seconds_for[reason] = self.planning_seconds_for.get(reason, 0.0) + seconds

    def columnar_refused(self, reason: str) -> None:
        """Count a large query that fell back to the row executor."""
        reason = admitted(self.columnar_refused_for, reason, OTHER)
        self.columnar_refused_for[reason] = self.columnar_refused_for.get(reason, 0) + 1

    def committed(self, database: DatabaseCounts) -> None:
        """Count a commit."""
        self.transactions_committed_total += 1
        database.committed += 1

    def rolled_back(self, database: DatabaseCounts) -> None:
        """Count a rollback."""
        self.transactions_rolled_back_total += 1
        database.rolled_back += 1

    def statement_done(self, kind: str, seconds: float) -> None:
        """Record the latency of a successful statement."""
        histogram = self.statement_seconds.get(kind)
        if histogram is None:
            histogram = self.statement_seconds.setdefault(admitted(self.statement_seconds, kind, OTHER), Histogram())
        histogram.observe(seconds)

    def statement_failed(self, kind: str, sqlstate: str, *, is_standard: bool) -> None:
        """Count a failed statement. User-defined SQLSTATEs cannot crowd out the few standard ones."""
        key = admitted(self.statement_errors, (kind, sqlstate), (OTHER, sqlstate) if is_standard else (kind, OTHER))
        self.statement_errors[key] = self.statement_errors.get(key, 0) + 1
