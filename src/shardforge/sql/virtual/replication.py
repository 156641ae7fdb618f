"""The catalog tables of logical replication: publications, slots and subscriptions."""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.replication.descriptors import ACTIONS, Subscription
from shardforge.sql.catalog.replication.publishing import publications, sent_columns, tables_of
from shardforge.sql.catalog.replication.row_positions import restart_position
from shardforge.sql.catalog.replication.slots import PLUGIN
from shardforge.sql.stored.definitions import Definitions
from shardforge.sql.types.datetime.calendar import UNIX_EPOCH_TO_2000_US
from shardforge.sql.types.network import client_address
from shardforge.sql.types.values import Array, Interval
from shardforge.sql.virtual.base import Record, reader_of, rows_of
from shardforge.sql.virtual.indexes import vector


@rows_of("pg_publication")
def pg_publication(ctx: VirtualContext) -> Iterator[Record]:
    """One row for each publication."""
    for found in publications(ctx.snapshot):
        yield {
            "oid": found.id,
            "pubname": found.name,
            "pubowner": found.owner,
            "puballtables": found.all_tables,
            "pubviaroot": found.via_root,
            "pubgencols": "n",
            **{f"pub{action}": action in found.actions for action in ACTIONS},
        }


@rows_of("pg_publication_rel")
def pg_publication_rel(ctx: VirtualContext) -> Iterator[Record]:
    """One row for each table that a publication names."""
    for found in publications(ctx.snapshot):
        for entry in found.tables:
            yield {
                "oid": entry.oid,
                "prpubid": found.id,
                "prrelid": entry.table,
                "prqual": entry.condition,
                "prattrs": vector(list(entry.columns)) if entry.columns else None,
            }


@rows_of("pg_publication_namespace")
def pg_publication_namespace(ctx: VirtualContext) -> Iterator[Record]:
    """One row for each schema that a publication names."""
    for found in publications(ctx.snapshot):
        yield from ({"oid": entry.oid, "pnpubid": found.id, "pnnspid": entry.schema} for entry in found.schemas)


@rows_of("pg_publication_tables")
def pg_publication_tables(ctx: VirtualContext) -> Iterator[Record]:
    """One row for each table that a subscriber of a publication must have."""
    shown = Definitions(reader_of(ctx))
    for found in publications(ctx.snapshot):
        for _, table, listed in tables_of(ctx.snapshot, found):
            yield {
                "pubname": found.name,
                "schemaname": ctx.snapshot.qualified_name(table)[0],
                "tablename": table.name,
                "attnames": Array(tuple(column.name for column in sent_columns(table, listed))),
                "rowfilter": listed and listed.condition and shown.expression(table, listed.condition, pretty=False),
            }


# ---- slots ---------------------------------------------------------------------------------------


@rows_of("pg_replication_slots")
def pg_replication_slots(ctx: VirtualContext) -> Iterator[Record]:
    """One row for each slot. Positions and `safe_wal_size` are measured in microseconds."""
    pid_by_slot = {one.slot: one.process_id for one in ctx.sending()}
    databases = {database.id: database.name for database in ctx.snapshot.databases()}
    limit = ctx.live.now.replication.slot_keep_sec * 1_000_000
    for slot in ctx.slots():
        remaining_us = limit - ctx.age_us(slot.kept)
        if slot.name in pid_by_slot or not slot.temporary:
            yield {
                "slot_name": slot.name,
                "plugin": PLUGIN,
                "slot_type": "logical",
                "datoid": slot.database,
                "database": databases.get(slot.database),
                "temporary": slot.temporary,
                "active": slot.name in pid_by_slot,
                "active_pid": pid_by_slot.get(slot.name),
                "restart_lsn": None if slot.lost else restart_position(slot),
                "confirmed_flush_lsn": slot.confirmed,
                "wal_status": "lost" if slot.lost else "reserved" if remaining_us > limit // 2 else "unreserved",
                "safe_wal_size": None if slot.lost else remaining_us,
                "two_phase": False,
                "conflicting": False,
                "invalidation_reason": "wal_removed" if slot.lost else None,
                "failover": False,
                "synced": False,
            }


@rows_of("pg_stat_replication_slots")
def pg_stat_replication_slots(ctx: VirtualContext) -> Iterator[Record]:
    """One row for each slot. Nothing is spilled or streamed before its commit, and the totals are not counted."""
    zeros = {f"{what}_{unit}": 0 for what in ("spill", "stream") for unit in ("txns", "count", "bytes")}
    zeros |= {"total_txns": 0, "total_bytes": 0}
    return ({"slot_name": slot["slot_name"], **zeros} for slot in pg_replication_slots(ctx))


@rows_of("pg_stat_replication")
def pg_stat_replication(ctx: VirtualContext) -> Iterator[Record]:
    """One row for each session that sends changes."""
    senders = {sender.process_id: sender for sender in ctx.sending() if sender.streams}
    for session in ctx.activity() if senders else ():
        if (sender := senders.get(session.pid)) is None:
            continue
        role = ctx.snapshot.role_named(session.user)
        row = {"pid": session.pid, "usesysid": role and role.id, "usename": session.user or None}
        row["application_name"] = session.application_name
        if session.state is None:  # the user may not see its details
            yield row
            continue
        yield row | {
            "client_addr": client_address(session.client_addr),
            "client_port": session.client_port,
            "backend_start": session.backend_start,
            "state": "streaming",
            "sent_lsn": sender.sent,
            "write_lsn": sender.written or None,
            "flush_lsn": sender.flushed or None,
            "replay_lsn": sender.applied or None,
            "sync_priority": 0,
            "sync_state": "async",
            "reply_time": sender.heard_us - UNIX_EPOCH_TO_2000_US,
        }


# ---- subscriptions -------------------------------------------------------------------------------


def subscriptions(ctx: VirtualContext) -> list[Subscription]:
    """The subscriptions of the database, by oid."""
    return sorted((one for one in ctx.snapshot.objects if isinstance(one, Subscription)), key=lambda one: one.id)


@rows_of("pg_subscription")
def pg_subscription(ctx: VirtualContext) -> Iterator[Record]:
    """One row for each subscription of this database.

    Only superusers see the connection string, and its password is omitted.
    """
    as_letter = ctx.snapshot.database.postgresql_version >= 16
    for found in subscriptions(ctx):
        yield {
            "oid": found.id,
            "subdbid": ctx.snapshot.database.id,
            "subskiplsn": found.skip if found.skip and found.skip >= ctx.applied(found.id).position else 0,
            "subname": found.name,
            "subowner": found.owner,
            "subenabled": found.enabled,
            "subbinary": found.binary,
            "substream": "ft"[found.streaming] if as_letter else found.streaming,
            "subtwophasestate": "d",
            "subdisableonerr": found.disable_on_error,
            "subpasswordrequired": True,
            "subrunasowner": True,
            "subfailover": False,
            "suborigin": "any",
            "subconninfo": found.shown_connection if ctx.access is None else "",
            "subslotname": found.slot,
            "subsynccommit": found.synchronous_commit,
            "subpublications": Array(found.publications),
        }


@rows_of("pg_subscription_rel")
def pg_subscription_rel(ctx: VirtualContext) -> Iterator[Record]:
    """One row for each table of a subscription: 'i' to be copied, 'd' being copied, 'r' ready."""
    copying = {(one.subscription, table) for one in ctx.receiving() for table in one.copying}
    for found in subscriptions(ctx):
        for table, copied in ctx.subscribed(found.id).items():
            if ctx.snapshot.table_by_id(table) is not None:
                state = "r" if copied is not None else "d" if (found.id, table) in copying else "i"
                yield {"srsubid": found.id, "srrelid": table, "srsubstate": state, "srsublsn": copied or None}


@rows_of("pg_stat_subscription")
def pg_stat_subscription(ctx: VirtualContext) -> Iterator[Record]:
    """One row for each subscription, with columns that PostgreSQL lacks: `lag`, `last_error` and `missing_rows`."""
    workers = {worker.subscription: worker for worker in ctx.receiving()}
    for found in subscriptions(ctx):
        row: Record = {"subid": found.id, "subname": found.name}
        applied = ctx.applied(found.id)
        row["missing_rows"] = applied.updates_missing + applied.deletes_missing
        row["last_error"] = applied.error if ctx.access is None else None  # only for superusers: it may quote a row
        if (worker := workers.get(found.id)) is None:
            yield row
            continue
        lag_us = worker.lag_us(ctx.statement_us)
        yield row | {
            "worker_type": "apply",
            "pid": worker.process_id,
            "received_lsn": worker.received or None,
            "last_msg_send_time": worker.sent_us or None,
            "last_msg_receipt_time": worker.received_us or None,
            "latest_end_lsn": worker.applied or None,
            "latest_end_time": worker.applied_us or None,
            "lag": None if lag_us is None else Interval(0, 0, lag_us),
        }
