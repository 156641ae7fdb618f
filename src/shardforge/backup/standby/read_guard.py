"""Keeps clients and backups from the rows of a recovered standby until it has compared them with a backup.

Its shards may have stopped at different commits, which shows a state that the primary never had.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from shardforge.backup.standby.history import Doubt, own_doubt
from shardforge.backup.standby.record import read_record
from shardforge.config.live import ClusterRole
from shardforge.errors import ConsensusError

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance


def guard_reads(instance: Instance, cluster_id: str) -> None:
    """Give a new instance its cluster's id. Only `recover` changes that, so one successful check is enough."""
    instance.cluster_id = cluster_id
    if instance.live.role is ClusterRole.STANDBY:
        instance.check_rows = _check_rows


async def _check_rows(instance: Instance) -> None:
    record = await read_record(instance.store.coordinator)
    if record is not None and own_doubt(replace(record, resync=False), instance.cluster_id) is Doubt.RECOVERED:
        raise ConsensusError(
            "this standby was recovered, and has not compared its rows with a backup yet",
            hint="`shardforge cluster status` shows what it waits for.",
        )
    instance.check_rows = None
