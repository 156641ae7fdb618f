"""The progress of long statements, for the pg_stat_progress views. PURE."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class CopyProgress:
    """The progress of COPY FROM."""

    database: str
    table: int
    sent_bytes: int = 0
    rows: int = 0
    skipped: int = 0


@dataclass(slots=True)
class IndexProgress:
    """The progress of CREATE INDEX."""

    database: str
    table: int
    index: int
    rows_total: int = 0
    """The table's estimated number of rows; 0 when unknown."""
    rows: int = 0


Progress = CopyProgress | IndexProgress
