"""Quarantines a replica whose rows may be wrong without an error, until an operator accepts the loss.

A quarantined replica stays in its Raft group, and keeps its files. It is not read, lent, split, merged or moved.
While it leads, its shard answers XX001 (`shard/leader/quarantine.py`).
Invariant: a tenure is quarantined from its beginning to its end, or not at all.
"""

from __future__ import annotations

import logging

from shardforge.ids import META_SHARD, ShardId
from shardforge.shard.host.host import Host
from shardforge.shard.replica.replica import Replica

log = logging.getLogger("shardforge.shard")
error_log = logging.getLogger("shardforge.error")


def quarantine_of(host: Host, replica: Replica) -> str:
    """Return why a replica must not answer as leader, or "".

    No login works without the meta shard, so that one always answers. Its quarantine applies to the data shards.
    """
    if replica.id == META_SHARD:
        return ""
    meta = host.find_meta()
    if replica.files.quarantine or meta is None or not meta.files.quarantine:
        return replica.files.quarantine
    return f"shard {META_SHARD} has the catalog, and {meta.files.quarantine}"


def quarantine(host: Host, replica: Replica, reason: str) -> None:
    """Quarantine a replica at once, and durably. This blocks for one small write. Raises OSError."""
    if replica.files.quarantine:
        return
    for logger in (log, error_log):
        logger.error("shard %d is quarantined: %s", replica.id, reason)
    try:
        replica.files.put_in_quarantine(reason)
    finally:
        _announce(host, replica)


async def accept_loss(host: Host, shard: ShardId) -> None:
    """End the quarantine of this node's replica, if it has one. Raises StorageError, OSError."""
    replica = host.find(shard)
    if replica is None or not (reason := replica.files.quarantine):
        return
    replica.files.accept_loss()
    replica.files.tell(f"an operator has accepted this loss: {reason}")
    if shard in host.frozen and replica.files.kept is None:
        await host.reopen(replica)  # its engine was opened without compactions
    _announce(host, host.find(shard) or replica)


def _announce(host: Host, replica: Replica) -> None:
    """Renew the affected tenures. That invalidates all copies, read indexes and watches of their shards."""
    replica.group.rouse()  # the reports of sleeping groups are cached
    host.announce(replica)
