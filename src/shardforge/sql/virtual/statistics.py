"""pg_stat_database, pg_stat_*_tables, pg_stat_*_indexes and pg_statio_*: what was done since the node began to serve.

Caches work for a whole node, not for a table, so what PostgreSQL counts in blocks is NULL.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from shardforge.sql.catalog.descriptors import Index
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.types import oids
from shardforge.sql.virtual.base import Record, rows_of
from shardforge.sql.virtual.listings import schema_name
from shardforge.sql.virtual.relations import visible_indexes


@rows_of("pg_stat_database")
def pg_stat_database(ctx: VirtualContext) -> Iterator[Record]:
    """Sessions, transactions and rows of each database. Nothing is written to temporary files."""
    connected = Counter(session.database for session in ctx.activity())
    for database in ctx.snapshot.databases():
        metrics = ctx.database_metrics(database.name)
        yield {
            "datid": database.id,
            "datname": database.name,
            "numbackends": connected[database.name],
            "xact_commit": metrics.committed,
            "xact_rollback": metrics.rolled_back,
            "tup_returned": metrics.rows_read,
            "tup_fetched": metrics.rows_read,
            "tup_inserted": metrics.inserted,
            "tup_updated": metrics.updated,
            "tup_deleted": metrics.deleted,
            "conflicts": 0,
            "parallel_workers_to_launch": 0,
            "parallel_workers_launched": 0,
            "temp_files": 0,
            "temp_bytes": 0,
            "blk_read_time": 0.0,
            "blk_write_time": 0.0,
            "stats_reset": ctx.started_us,
        }


@rows_of("pg_stat_database_conflicts")
def pg_stat_database_conflicts(ctx: VirtualContext) -> Iterator[Record]:
    """Queries that were cancelled for the sake of recovery: a replica never cancels one to apply its log."""
    causes = ("tablespace", "lock", "snapshot", "bufferpin", "deadlock", "active_logicalslot")
    for database in ctx.snapshot.databases():
        yield {"datid": database.id, "datname": database.name, **{f"confl_{cause}": 0 for cause in causes}}


@rows_of("pg_stat_user_tables")
@rows_of("pg_stat_all_tables")
def pg_stat_tables(ctx: VirtualContext) -> Iterator[Record]:
    """Scans, changes and rows of each table. Old versions are removed by themselves, without VACUUM."""
    for table in ctx.snapshot.tables():
        metrics = ctx.table_metrics(table)
        samples = ctx.analysis_metrics(table)
        used = [ctx.index_scans(index) for index in table.indexes]
        yield {
            "relid": table.id,
            "schemaname": schema_name(ctx, table.schema_id),
            "relname": table.name,
            "seq_scan": metrics.scans,
            "seq_tup_read": metrics.rows_scanned,
            "idx_scan": sum(scans for scans, _ in used),
            "idx_tup_fetch": sum(rows for _, rows in used),
            "n_tup_ins": metrics.inserted,
            "n_tup_upd": metrics.updated,
            "n_tup_del": metrics.deleted,
            "n_tup_hot_upd": 0,
            "n_tup_newpage_upd": 0,
            "n_live_tup": metrics.live,
            "n_dead_tup": metrics.dead,
            "vacuum_count": 0,
            "autovacuum_count": 0,
            "total_vacuum_time": 0.0,
            "total_autovacuum_time": 0.0,
            "n_mod_since_analyze": samples.mod_since_analyze,
            "last_analyze": samples.last_analyze_time,
            "last_autoanalyze": samples.last_autoanalyze_time,
            "analyze_count": samples.analyze_count,
            "autoanalyze_count": samples.autoanalyze_count,
        }


@rows_of("pg_stat_user_indexes")
@rows_of("pg_stat_all_indexes")
def pg_stat_indexes(ctx: VirtualContext) -> Iterator[Record]:
    """Scans of each index."""
    for index, record in _indexes(ctx):
        scans, rows = ctx.index_scans(index)
        yield {**record, "idx_scan": scans, "idx_tup_read": rows, "idx_tup_fetch": rows}


def _indexes(ctx: VirtualContext) -> Iterator[tuple[Index, Record]]:
    for table in ctx.snapshot.tables():
        for index in visible_indexes(table):
            yield (
                index,
                {
                    "relid": table.id,
                    "indexrelid": index.id,
                    "schemaname": schema_name(ctx, table.schema_id),
                    "relname": table.name,
                    "indexrelname": index.name,
                },
            )


@rows_of("pg_statio_user_tables")
@rows_of("pg_statio_all_tables")
def pg_statio_tables(ctx: VirtualContext) -> Iterator[Record]:
    """The tables."""
    for table in ctx.snapshot.tables():
        yield {"relid": table.id, "schemaname": schema_name(ctx, table.schema_id), "relname": table.name}


@rows_of("pg_statio_user_indexes")
@rows_of("pg_statio_all_indexes")
def pg_statio_indexes(ctx: VirtualContext) -> Iterator[Record]:
    """The indexes."""
    for _, record in _indexes(ctx):
        yield record


@rows_of("pg_statio_user_sequences")
@rows_of("pg_statio_all_sequences")
def pg_statio_sequences(ctx: VirtualContext) -> Iterator[Record]:
    """The sequences."""
    for sequence in ctx.snapshot.sequences():
        yield {"relid": sequence.id, "schemaname": schema_name(ctx, sequence.schema_id), "relname": sequence.name}


@rows_of("pg_stat_bgwriter")
def pg_stat_bgwriter(ctx: VirtualContext) -> Iterator[Record]:
    """There are no shared buffers, so all counts are 0."""
    yield _zeros(ctx, "pg_stat_bgwriter")


@rows_of("pg_stat_checkpointer")
def pg_stat_checkpointer(ctx: VirtualContext) -> Iterator[Record]:
    """There are no checkpoints, so all counts are 0: the log makes every commit durable."""
    yield _zeros(ctx, "pg_stat_checkpointer")


def _zeros(ctx: VirtualContext, view: str) -> Record:
    columns = ctx.snapshot.virtual["pg_catalog", view].columns
    zeros = {column.name: 0.0 if column.type_oid == oids.FLOAT8 else 0 for column in columns}
    return {**zeros, "stats_reset": ctx.started_us}


@rows_of("pg_stat_archiver")
def pg_stat_archiver(ctx: VirtualContext) -> Iterator[Record]:
    """No log files are archived: `shardforge backup` reads from the running cluster."""
    yield {"archived_count": 0, "failed_count": 0, "stats_reset": ctx.started_us}
