"""Decides whether a bulk job, such as a COPY or an index build, runs in worker processes or row by row in the node.

A worker takes time to start, so only jobs above a size threshold use one. Both paths produce the same rows and the same
errors. The caller states the size of its job, and whether a worker can compute it exactly. The choice ignores whether a
worker process is already running, so the same script always runs the same code. No other module makes this choice.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, Literal

from shardforge import limits
from shardforge.ids import INFINITY
from shardforge.sql.bulk.workers import IDLE_SECONDS, Workers

type Kind = Literal["copy", "index", "rewrite", "check", "columns", "digest", "backup", "restore"]

# At each of these sizes, the node completes a job in about the time that a worker needs to start.
COPY_BYTES: Final = limits.declare(__name__, "COPY_BYTES", 1 << 20, small=20)
DDL_ROWS: Final = limits.declare(__name__, "DDL_ROWS", 20_000, small=1)
COLUMNS_ROWS: Final = limits.declare(__name__, "COLUMNS_ROWS", 50_000, small=1)
DIGEST_BYTES: Final = limits.declare(__name__, "DIGEST_BYTES", 4 << 20, small=512)
BACKUP_BYTES: Final = limits.declare(__name__, "BACKUP_BYTES", 2 << 20, small=512)

BACKUP_BYTES_IN_MEMORY: Final = 512
"""The threshold for an in-memory node, which starts no worker process."""
SERIES_ROWS: Final = 1000
"""The minimum rows of a table whose DDL counts towards a *series*: a session's DDL jobs in quick succession.

Restoring a dump, for example, builds indexes on many medium-sized tables. Once the rows of a series add up to
`DDL_ROWS`, its jobs of at least this size go to workers too, since one worker process can serve them all.
"""
_DDL: Final = ("index", "rewrite", "check")


class Chooser:
    """Chooses the path for the jobs of one session, or for the node's own jobs."""

    def __init__(self, workers: Workers | None, setting: Callable[[], str] = lambda: "") -> None:
        """`setting` returns the session's `shardforge.bulk_work`. If that is empty, the node's setting applies."""
        self._workers = workers
        self._setting = setting
        self._series_rows = 0
        self._series_until = 0.0

    def choose(self, kind: Kind, size: int = 0, *, exact: bool = True, waits: bool = False) -> Workers | None:
        """Record a job in the statistics, and return the workers if they should run it, or else None.

        `exact` means that a worker can compute exactly the same result as the node. Any other job runs in the node,
        whatever the setting. While all workers are busy, a job goes to them only if `waits` is set.
        """
        workers = self._workers
        if workers is None:
            return None
        if exact and kind in _DDL and size >= SERIES_ROWS:
            self._series_rows = self._rows_of_series() + size
            self._series_until = asyncio.get_running_loop().time() + IDLE_SECONDS
        is_chosen = exact and size >= self.threshold(kind) and (waits or workers.available)
        workers.counts[kind, "workers" if is_chosen else "rows"] += 1
        return workers if is_chosen else None

    def threshold(self, kind: Kind) -> int:
        """Return the minimum size at which a job goes to workers.

        A caller that measures its job can stop at this size, and need not prepare a smaller job for workers.
        """
        if self._workers is None or (setting := self._setting() or self._workers.setting) == "rows":
            return INFINITY
        if setting == "workers":
            return 1
        if kind in _DDL:
            return min(SERIES_ROWS, DDL_ROWS) if self._rows_of_series() >= DDL_ROWS else DDL_ROWS
        if kind in ("backup", "restore"):
            return BACKUP_BYTES_IN_MEMORY if self._workers.in_memory else BACKUP_BYTES
        return {"copy": COPY_BYTES, "columns": COLUMNS_ROWS, "digest": DIGEST_BYTES}[kind]

    def _rows_of_series(self) -> int:
        """Return the total rows of the session's recent DDL jobs, or 0 after a pause.

        Without that reset, a pooled session would start a worker for each of its infrequent statements.
        """
        return self._series_rows if asyncio.get_running_loop().time() < self._series_until else 0
