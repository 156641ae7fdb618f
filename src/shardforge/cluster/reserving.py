"""Decides which processes are kept free of clients and data, because many others wait for their timestamps.

Only a machine's first process is ever *reserved*. It relays snapshots to the machine's other processes, and it may
become the controller if it votes in the meta shard. So it is reserved if its machine has many processes, or if it votes
in the meta shard of a large cluster. In a large cluster, such a machine also runs a *stand-in*: one more process, which
takes over the clients and the data. The voters that are not the controller are nearly idle, so they then cost no core.

A machine's only process is exempt while every machine must hold every shard. It serves follower reads, which need all
shards in one process. It also applies every commit, so it limits the cluster wherever the controller runs.

The result depends only on the members' rows, the meta shard's voters and the replication factor. A new controller
therefore reaches the same result, and neither an election nor a restart moves any data.

PURE.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable

import msgspec

from shardforge import limits
from shardforge.cluster.members import ACTIVE, Member, machine_count
from shardforge.ids import NodeId

LARGE_MACHINE = 6
"""The number of processes from which a machine is large."""
LARGE_CLUSTER = limits.declare(__name__, "LARGE_CLUSTER", 16, small=4, by_name_only=True)
"""The number of processes from which a cluster is large. Stand-ins do not count."""
STAYS_LARGE = 3 / 4
"""A cluster that has stand-ins stays large down to this share of `LARGE_CLUSTER`, so replacing a machine keeps them."""


class Reservations(msgspec.Struct, frozen=True, array_like=True):
    """The result of the rule. Each field has node ids in ascending order."""

    reserved: tuple[NodeId, ...] = ()
    """The first processes that get no clients and no data. Each has another process on its machine."""
    hosts: tuple[NodeId, ...] = ()
    """The first processes that should run a stand-in."""
    stand_ins: tuple[NodeId, ...] = ()
    """The stand-ins that have joined and are not leaving, including any whose machine is no longer a host."""


def reservations_of(members: Iterable[Member], meta_voters: Collection[int], factor: int) -> Reservations:
    """Apply the rule. Without `meta_voters`, no cluster counts as large."""
    active = sorted((member for member in members if member.state == ACTIVE), key=lambda member: member.id)
    stand_ins = [member for member in active if member.is_stand_in]
    sizes = Counter(member.first for member in active if not member.is_stand_in)
    is_large = bool(meta_voters) and sizes.total() >= LARGE_CLUSTER * (STAYS_LARGE if stand_ins else 1)
    holds_all = machine_count(active) <= factor
    voters = {node for node in meta_voters if is_large and not (holds_all and sizes[NodeId(node)] == 1)}
    awaited = [one for one in active if not one.machine and (sizes[one.id] >= LARGE_MACHINE or one.id in voters)]
    shared = {member.machine for member in active}
    return Reservations(
        tuple(member.id for member in awaited if member.id in shared),
        # A stand-in on an observer would be one more copy of every shard.
        tuple(member.id for member in awaited if is_large and not member.observer),
        tuple(member.id for member in stand_ins),
    )
