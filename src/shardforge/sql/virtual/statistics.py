"""pg_stat_database, pg_stat_*_tables, pg_stat_*_indexes, pg_statio_* and pg_stat_wal, covering all nodes.

A counter that has no equivalent in ShardForge is 0 and never NULL, because exporters drop rows that contain a NULL.
Caches are per node rather than per table, so all block counters are 0.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from decimal import Decimal
from typing import Final

from shardforge.sql.catalog.descriptors import Sequence, Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.types import oids
from shardforge.sql.types.datetime.calendar import UNIX_EPOCH_TO_2000_US
from shardforge.sql.virtual.base import Record, rows_of
from shardforge.sql.virtual.listings import schema_name
from shardforge.sql.virtual.relations import visible_indexes
from shardforge.sql.virtual.replication import subscriptions

_ZEROS: Final = {oids.INT4: 0, oids.INT8: 0, oids.FLOAT8: 0.0}


def _zeros(ctx: VirtualContext, view: str) -> Record:
    """A 0 for each counter of a view."""
    return {
        c.name: _ZEROS[c.type_oid] for c in ctx.snapshot.virtual["pg_catalog", view].columns if c.type_oid in _ZEROS
    }


def _relation(ctx: VirtualContext, relation: Table | Sequence) -> Record:
    return {"relid": relation.id, "schemaname": schema_name(ctx, relation.schema_id), "relname": relation.name}


def _counted_since(ctx: VirtualContext, reset_us: int) -> int:
    return reset_us - UNIX_EPOCH_TO_2000_US if reset_us else ctx.started_us


@rows_of("pg_stat_database")
def pg_stat_database(ctx: VirtualContext) -> Iterator[Record]:
    """The sessions, transactions and rows of each database. As in PostgreSQL, the first row is for shared catalogs."""
    connected, zeros = Counter(session.database for session in ctx.activity()), _zeros(ctx, "pg_stat_database")
    yield {**zeros, "datid": 0, "stats_reset": ctx.started_us}
    for database in ctx.snapshot.databases():
        metrics = ctx.database_metrics(database.name)
        met = metrics.sessions
        yield {
            **zeros,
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
            "temp_files": met.temp_files,
            "temp_bytes": met.temp_bytes,
            "deadlocks": met.deadlocks,
            "checksum_failures": met.damaged_reads,
            "checksum_last_failure": met.last_damage_us - UNIX_EPOCH_TO_2000_US if met.damaged_reads else None,
            "session_time": met.session_us / 1000,
            "active_time": met.active_us / 1000,
            "idle_in_transaction_time": met.idle_in_transaction_us / 1000,
            "sessions": met.sessions,
            "sessions_abandoned": met.sessions_abandoned,
            "sessions_fatal": met.sessions_fatal,
            "sessions_killed": met.sessions_killed,
            "stats_reset": _counted_since(ctx, met.reset_us),
        }


@rows_of("pg_stat_database_conflicts")
def pg_stat_database_conflicts(ctx: VirtualContext) -> Iterator[Record]:
    """Recovery conflicts. All counts are 0, because a replica never cancels a query to apply its log."""
    causes = ("tablespace", "lock", "snapshot", "bufferpin", "deadlock", "active_logicalslot")
    for database in ctx.snapshot.databases():
        yield {"datid": database.id, "datname": database.name, **{f"confl_{cause}": 0 for cause in causes}}


@rows_of("pg_stat_user_tables")
@rows_of("pg_stat_all_tables")
def pg_stat_tables(ctx: VirtualContext) -> Iterator[Record]:
    """The scans, changes and rows of each table. Old versions are garbage-collected automatically, without VACUUM."""
    zeros = _zeros(ctx, "pg_stat_all_tables")
    for table in ctx.snapshot.tables():
        metrics = ctx.table_metrics(table)
        samples = ctx.analysis_metrics(table)
        used = [ctx.index_scans(index) for index in table.indexes]
        yield {
            **zeros,
            **_relation(ctx, table),
            "seq_scan": metrics.scans,
            "seq_tup_read": metrics.rows_scanned,
            "idx_scan": sum(scans for scans, _ in used),
            "idx_tup_fetch": sum(rows for _, rows in used),
            "n_tup_ins": metrics.inserted,
            "n_tup_upd": metrics.updated,
            "n_tup_del": metrics.deleted,
            "n_live_tup": metrics.live,
            "n_dead_tup": metrics.dead,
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
            yield index, {**_relation(ctx, table), "indexrelid": index.id, "indexrelname": index.name}


@rows_of("pg_statio_user_tables")
@rows_of("pg_statio_all_tables")
def pg_statio_tables(ctx: VirtualContext) -> Iterator[Record]:
    """A row of zeros for each table."""
    zeros = _zeros(ctx, "pg_statio_all_tables")
    for table in ctx.snapshot.tables():
        yield {**zeros, **_relation(ctx, table)}


@rows_of("pg_statio_user_indexes")
@rows_of("pg_statio_all_indexes")
def pg_statio_indexes(ctx: VirtualContext) -> Iterator[Record]:
    """A row of zeros for each index."""
    for _, record in _indexes(ctx):
        yield {**record, "idx_blks_read": 0, "idx_blks_hit": 0}


@rows_of("pg_statio_user_sequences")
@rows_of("pg_statio_all_sequences")
def pg_statio_sequences(ctx: VirtualContext) -> Iterator[Record]:
    """A row of zeros for each sequence."""
    for sequence in ctx.snapshot.sequences():
        yield {**_relation(ctx, sequence), "blks_read": 0, "blks_hit": 0}


def _shared(ctx: VirtualContext, name: str) -> Record:
    """The row of a cluster-wide view, with 0 for each counter. `name` is its pg_stat_reset_shared target."""
    return {**_zeros(ctx, f"pg_stat_{name}"), "stats_reset": _counted_since(ctx, ctx.reset_us(name))}


@rows_of("pg_stat_wal")
def pg_stat_wal(ctx: VirtualContext) -> Iterator[Record]:
    """Totals over the Raft logs of all replicas. They have no full-page images, and no buffers that could fill up."""
    log = ctx.log_totals()
    yield {
        **_shared(ctx, "wal"),
        "wal_records": log.entries,
        "wal_bytes": Decimal(log.size),
        "wal_write": log.appends,
        "wal_sync": log.syncs,
        "wal_sync_time": log.sync_ns / 1e6,
    }


@rows_of("pg_stat_bgwriter")
def pg_stat_bgwriter(ctx: VirtualContext) -> Iterator[Record]:
    """There are no shared buffers, so all counts are 0."""
    yield _shared(ctx, "bgwriter")


@rows_of("pg_stat_checkpointer")
def pg_stat_checkpointer(ctx: VirtualContext) -> Iterator[Record]:
    """There are no checkpoints, so all counts are 0: the log makes every commit durable."""
    yield _shared(ctx, "checkpointer")


@rows_of("pg_stat_archiver")
def pg_stat_archiver(ctx: VirtualContext) -> Iterator[Record]:
    """No log files are archived: `shardforge backup` reads from the running cluster."""
    yield _shared(ctx, "archiver")


@rows_of("pg_stat_recovery_prefetch")
def pg_stat_recovery_prefetch(ctx: VirtualContext) -> Iterator[Record]:
    """No blocks are read ahead while a log is applied, so all counts are 0."""
    yield _shared(ctx, "recovery_prefetch")


@rows_of("pg_stat_subscription_stats")
def pg_stat_subscription_stats(ctx: VirtualContext) -> Iterator[Record]:
    """Failed attempts per subscription. All count as apply errors, because one worker both copies and applies."""
    zeros = _zeros(ctx, "pg_stat_subscription_stats")
    for found in subscriptions(ctx):
        errors = ctx.subscription_errors(found.id)
        applied = ctx.applied(found.id)
        missing = {"confl_update_missing": applied.updates_missing, "confl_delete_missing": applied.deletes_missing}
        yield {**zeros, **missing, "subid": found.id, "subname": found.name, "apply_error_count": errors}
