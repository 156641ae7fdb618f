"""Blocks clients and backups from reading a recovered standby until its rows have been compared with a backup.

After `shardforge recover`, the shards may have stopped at different commits, so the standby could show a state that the
primary never had. Recovery gives the cluster a new id. Reads fail until the standby's record shows a comparison under
that id.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from shardforge.backup.standby.history import Doubt, own_doubt
from shardforge.backup.standby.record import PROMOTED_KEY, RECORD_KEY, Record, record_in
from shardforge.config.live import ClusterRole
from shardforge.errors import ConsensusError

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance
    from shardforge.txn.coordinator import Transaction


def guard_reads(instance: Instance, cluster_id: str) -> None:
    """Store the cluster id in a newly started instance, and install the read checks.

    Only `recover` changes the id, so the check of the newest rows needs to succeed only once.
    """
    instance.cluster_id = cluster_id
    instance.check_snapshot, instance.guarded_us = _check_snapshot, instance.clock.wall_us()
    if instance.live.role is ClusterRole.STANDBY:
        instance.check_rows = _check_rows


async def _check_rows(instance: Instance, older: Transaction | None) -> None:
    """Check the newest rows, and the snapshot of a transaction that may predate the comparison."""
    if not instance.rows_checked_at:
        timestamp, stored = await instance.store.coordinator.newest(RECORD_KEY)
        record = record_in(stored)
        if _is_uncompared(record, instance):
            raise ConsensusError(
                "this standby was recovered, and has not compared its rows with a backup yet",
                hint="`shardforge cluster status` shows what it waits for.",
            )
        if record is None:  # the standby may have been promoted, and still have versions from before the comparison
            timestamp, stored = await instance.store.coordinator.newest(PROMOTED_KEY)
            record = record_in(stored)
        if record is None or not record.compared:
            instance.check_rows = None
            return
        instance.rows_checked_at = timestamp
    if older is not None:
        await _check_snapshot(instance, older)


async def _check_snapshot(instance: Instance, transaction: Transaction) -> None:
    if _is_uncompared(record_in(await transaction.get(RECORD_KEY)), instance):
        raise ConsensusError(
            "this standby was recovered, and the snapshot is older than the comparison of its rows",
            hint="Begin a new transaction, or read a later time.",
        )


def _is_uncompared(record: Record | None, instance: Instance) -> bool:
    return record is not None and own_doubt(replace(record, resync=False), instance.cluster_id) is Doubt.RECOVERED
