"""The one place that chooses whether workers do a piece of bulk work, or the node does it row by row.

Both ways give the same rows and the same errors. A caller says how large its job is, and whether a worker can compute
it exactly. Whether a worker's process is running already does not count, so the same script takes the same code.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, Literal

from shardforge import limits
from shardforge.ids import INFINITY
from shardforge.sql.bulk.workers import IDLE_SECONDS, Workers

type Kind = Literal["copy", "index", "rewrite", "check", "columns", "digest", "backup", "restore"]

# The node does a job of each of these sizes in about the time that a worker needs to start.
COPY_BYTES: Final = limits.declare(__name__, "COPY_BYTES", 1 << 20, small=20)
DDL_ROWS: Final = limits.declare(__name__, "DDL_ROWS", 20_000, small=1)
COLUMNS_ROWS: Final = limits.declare(__name__, "COLUMNS_ROWS", 50_000, small=1)
DIGEST_BYTES: Final = limits.declare(__name__, "DIGEST_BYTES", 4 << 20, small=512)
BACKUP_BYTES: Final = limits.declare(__name__, "BACKUP_BYTES", 2 << 20, small=512)

BACKUP_BYTES_IN_MEMORY: Final = 512
"""A node in memory starts no process."""
SERIES_ROWS: Final = 1000
"""A session's DDL over tables of at least this size adds up, as in the restore of a dump: one start serves them all."""
_DDL: Final = ("index", "rewrite", "check")


class Chooser:
    """Chooses for one session, or for the node's own work."""

    def __init__(self, workers: Workers | None, setting: Callable[[], str] = lambda: "") -> None:
        """`setting` returns the session's `shardforge.bulk_work`. If that is empty, the node's applies."""
        self._workers = workers
        self._setting = setting
        self._series_rows = 0
        self._series_until = 0.0

    def choose(self, kind: Kind, size: int = 0, *, exact: bool = True, waits: bool = False) -> Workers | None:
        """Count a job, and return the workers if they are to do it.

        No setting gives them a job that is not `exact`. While all are busy, they get only one that `waits` for them.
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
        """The size from which a job goes to workers. A caller need not measure beyond it, or prepare a smaller job."""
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
        """A pause ends the series, or a pooled session would pay for a start with each of its rare statements."""
        return self._series_rows if asyncio.get_running_loop().time() < self._series_until else 0
