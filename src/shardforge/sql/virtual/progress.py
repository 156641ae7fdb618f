"""The pg_stat_progress views for the commands that report progress: COPY FROM and CREATE INDEX."""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.catalog.progress import CopyProgress, IndexProgress
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.virtual.base import Record, rows_of


def _common(ctx: VirtualContext, pid: int, database: str, table: int) -> Record:
    known = {d.name: d.id for d in ctx.snapshot.databases()}
    return {"pid": pid, "datid": known.get(database), "datname": database, "relid": table}


@rows_of("pg_stat_progress_copy")
def pg_stat_progress_copy(ctx: VirtualContext) -> Iterator[Record]:
    """One row for each running COPY FROM. The total size is unknown."""
    for pid, progress in ctx.progress():
        if isinstance(progress, CopyProgress):
            yield {
                **_common(ctx, pid, progress.database, progress.table),
                "command": "COPY FROM",
                "type": "PIPE",
                "bytes_processed": progress.sent_bytes,
                "bytes_total": 0,
                "tuples_processed": progress.rows,
                "tuples_excluded": 0,
                "tuples_skipped": progress.skipped,
            }


@rows_of("pg_stat_progress_create_index")
def pg_stat_progress_create_index(ctx: VirtualContext) -> Iterator[Record]:
    """One row for each index that is being built."""
    for pid, progress in ctx.progress():
        if isinstance(progress, IndexProgress):
            yield {
                **_common(ctx, pid, progress.database, progress.table),
                "index_relid": progress.index,
                "command": "CREATE INDEX",
                "phase": "building index: scanning table",
                **dict.fromkeys(("lockers_total", "lockers_done", "current_locker_pid", "blocks_total"), 0),
                **dict.fromkeys(("blocks_done", "partitions_total", "partitions_done"), 0),
                "tuples_total": progress.rows_total,
                "tuples_done": progress.rows,
            }
