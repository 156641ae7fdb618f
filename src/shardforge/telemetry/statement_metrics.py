"""Per-statement metrics, in the form that processes send to each other.

This module is not compiled, because mypyc drops the type annotations of nested tuples, which decoding needs.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple


class Identity(NamedTuple):
    """The key by which statements are grouped."""

    user: str
    database: str
    query_id: int


class StatementMetrics(NamedTuple):
    """The aggregated metrics of one statement's executions. Times are in seconds."""

    identity: Identity
    text: str
    search_path: str
    """Only the console of release 0.6.0 reads this."""
    calls: int
    rows: int
    total: float
    squares: float
    least: float
    most: float

    @property
    def deviation(self) -> float:
        """The standard deviation of the execution times."""
        mean = self.total / self.calls
        return float(max(0.0, self.squares / self.calls - mean * mean) ** 0.5)


class Example(NamedTuple):
    """One execution of a statement as its client sent it, kept for replanning. Its text is never shown."""

    text: str
    settings: dict[str, str]
    """The settings that affect the meaning of its text."""
    parameter_types: tuple[int, ...]


class Work(NamedTuple):
    """The work done by one statement's executions over some period."""

    calls: int = 0
    rows: int = 0
    keys: int = 0
    """The number of table and index keys read."""
    seconds: float = 0.0

    @property
    def keys_per_row(self) -> float:
        """Keys read per row. A call that returns no rows counts as one row, since that is a result too."""
        return self.keys / max(self.rows, self.calls)

    def plus(self, other: Work) -> Work:
        """Return the sum of both."""
        return Work(
            self.calls + other.calls, self.rows + other.rows, self.keys + other.keys, self.seconds + other.seconds
        )


class StatementStats(NamedTuple):
    """The statement metrics of one process, or of all processes."""

    statements: list[StatementMetrics]
    evictions: int
    reset_us: int


def summed(metrics: Iterable[StatementMetrics]) -> list[StatementMetrics]:
    """Merge the metrics of several processes into one entry per statement."""
    found: dict[Identity, StatementMetrics] = {}
    for one in metrics:
        before = found.get(one.identity)
        if before is not None:
            found[one.identity] = before._replace(
                calls=before.calls + one.calls,
                rows=before.rows + one.rows,
                total=before.total + one.total,
                squares=before.squares + one.squares,
                least=min(before.least, one.least),
                most=max(before.most, one.most),
            )
        else:
            found[one.identity] = one
    return list(found.values())
