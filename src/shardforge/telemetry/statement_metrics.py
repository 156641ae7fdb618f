"""The metrics of statements, as processes send them to each other.

This module is not compiled: mypyc drops the types of nested tuples, by which messages are read.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple


class Identity(NamedTuple):
    """Statements are counted together if they agree in these."""

    user: str
    database: str
    query_id: int


class StatementMetrics(NamedTuple):
    """What is known of the runs of one statement. Times are in seconds."""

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
        """The standard deviation of the times."""
        mean = self.total / self.calls
        return float(max(0.0, self.squares / self.calls - mean * mean) ** 0.5)


class Example(NamedTuple):
    """One run of a statement as its client sent it, from which it can be planned again. Nobody is shown its text."""

    text: str
    settings: dict[str, str]
    """Those on which the meaning of its text depends."""
    parameter_types: tuple[int, ...]


class Work(NamedTuple):
    """What the runs of one statement have done in some time."""

    calls: int = 0
    rows: int = 0
    keys: int = 0
    """The keys of tables and indexes that they have read."""
    seconds: float = 0.0

    @property
    def keys_per_row(self) -> float:
        """A call without rows counts as one row, because it has an answer too."""
        return self.keys / max(self.rows, self.calls)

    def plus(self, other: Work) -> Work:
        """The work of both."""
        return Work(
            self.calls + other.calls, self.rows + other.rows, self.keys + other.keys, self.seconds + other.seconds
        )


class Counted(NamedTuple):
    """The metrics of one process, or of all."""

    statements: list[StatementMetrics]
    evictions: int
    reset_us: int


def summed(metrics: Iterable[StatementMetrics]) -> list[StatementMetrics]:
    """One sum for each statement, of the metrics of several processes."""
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
