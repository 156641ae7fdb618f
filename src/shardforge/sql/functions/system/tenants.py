"""ShardForge's own functions, with which a client connects to the process that leads a tenant's shard."""

from __future__ import annotations

from shardforge.scheduler.yielding import wait_here
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types.values import Array, Record
from shardforge.versions import ClusterVersion


@implements("shardforge_leader", context=True, since=ClusterVersion.V0_7)
def leader(context: EvalContext, table: int, tenant: Array) -> Record:
    """The address of a tenant's leader, or NULL if none is known, and the id and epoch of its shard."""
    found = wait_here(context.session.leader_of(table, list(tenant.elements)))
    return Record(found, (oids.TEXT, oids.INT8, oids.INT8))


@implements("shardforge_cluster_id", context=True, since=ClusterVersion.V0_7)
def cluster_id(context: EvalContext) -> str:
    """The cluster's id. An address can lead elsewhere from a client's network, which this lets the client detect."""
    return context.session.instance.cluster_id
