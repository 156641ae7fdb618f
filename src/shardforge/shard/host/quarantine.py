"""Quarantines a replica that may silently return wrong rows, until an operator accepts the loss.

A quarantined replica stays in its Raft group and keeps its files. It is not read, mirrored, split, merged or moved.
While it is the leader, calls to its shard fail with XX001 (`shard/leader/quarantine.py`).

Invariant: a tenure (one period of leadership) is quarantined either for its whole duration or not at all.
"""

from __future__ import annotations

import logging

from shardforge.ids import META_SHARD, ShardId
from shardforge.shard.host.host import Host
from shardforge.shard.replica.replica import Replica
from shardforge.storage.files import failure

log = logging.getLogger("shardforge.shard")
error_log = logging.getLogger("shardforge.error")


def quarantine_of(host: Host, replica: Replica) -> str:
    """Return why a replica must not serve as leader, or "" if it may.

    The meta shard always serves, because logins depend on it. Its quarantine applies to the data shards instead.
    """
    if replica.id == META_SHARD:
        return ""
    meta = host.find_meta()
    if replica.files.quarantine or meta is None or not meta.files.quarantine:
        return replica.files.quarantine
    return f"shard {META_SHARD} has the catalog, and {meta.files.quarantine}"


def quarantine(host: Host, replica: Replica, reason: str) -> None:
    """Quarantine a replica immediately. Callers that need this to survive a crash must await `store_quarantines`."""
    if replica.files.quarantine:
        return
    for logger in (log, error_log):
        logger.error("shard %d is quarantined: %s", replica.id, reason)
    replica.files.set_quarantine(reason)
    _announce(host, replica)


async def store_quarantines(host: Host) -> None:
    """Persist all quarantines, including those that begin during the call. Raises StorageError."""
    while due := [replica for replica in host.replicas if replica.files.has_unstored_quarantine]:
        try:
            await host.blocking.run(due[0].files.store_quarantine)
        except OSError as error:
            raise failure(error, f"store the quarantine of shard {due[0].id}") from error


async def accept_loss(host: Host, shard: ShardId) -> None:
    """Lift the quarantine of the local replica, if any: on disk, then in memory. Raises StorageError, OSError."""
    replica = host.find(shard)
    if replica is None or not (reason := replica.files.quarantine):
        return
    files = replica.files
    await host.blocking.run(files.accept_loss)
    replica = host.find(shard)
    # The replica was replaced, or a concurrent call has accepted the loss.
    if replica is None or replica.files is not files or not files.quarantine:
        return
    files.quarantine = ""
    files.tell(f"an operator has accepted this loss: {reason}")
    if shard in host.frozen and files.kept is None:
        await host.reopen(replica)  # its engine was opened without compactions
    _announce(host, host.find(shard) or replica)


def _announce(host: Host, replica: Replica) -> None:
    """Restart the affected tenures, which invalidates the local readers and change feed buffers of their shards."""
    replica.group.rouse()  # the reports of sleeping groups are cached
    host.announce(replica)
