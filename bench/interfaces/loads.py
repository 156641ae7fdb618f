"""What the loads of all interfaces share: their description, their table, and how their time is measured."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import NamedTuple

from bench.servers import Running, children_of, commands_seconds, process_clock

KEYS = 1000
"""The rows of the table that reads by key use."""


class Side(NamedTuple):
    """One way to do the work. Both ways of a load must return equal answers."""

    work: Callable[[], object]
    server: Running | None = None
    """The server whose time counts."""
    counts_client: bool = True
    """Whether the time of this process counts, with that of the commands that it has waited for."""


class Load(NamedTuple):
    """A piece of work, and the ratio of our time to the baseline's that it should not exceed."""

    name: str
    size: int
    target: float
    sides: Callable[[Running, int], AbstractContextManager[tuple[Side, Side]]]
    """Given a node and a size, prepares the baseline and our side, in that order."""


def table_sql(name: str, rows: int) -> list[str]:
    """The statements that make and fill a table."""
    return [
        f"DROP TABLE IF EXISTS {name}",
        f"CREATE TABLE {name} (id bigint PRIMARY KEY, quantity int, label text, total numeric(12,2), at timestamp)",
        f"INSERT INTO {name} SELECT n, n % 977, 'article ' || n, n % 50000 / 100.0,"
        f" timestamp '2025-03-01' + n * interval '7 seconds' FROM generate_series(1, {rows}) n",
        f"ANALYZE {name}",
    ]


def keys(count: int) -> list[int]:
    """Keys of a table of `KEYS` rows, scattered."""
    return [number * 613 % KEYS + 1 for number in range(count)]


def measured(side: Side) -> tuple[float, object]:
    """The processor seconds of one run, and its answer."""
    pids = [] if side.server is None else [side.server.process.pid, *children_of(side.server.process.pid)]

    def clock() -> float:
        own = time.process_time() + commands_seconds() if side.counts_client else 0.0
        return own + sum(map(process_clock, pids))

    gc.collect()
    before = clock()
    answer = side.work()
    return clock() - before, answer
