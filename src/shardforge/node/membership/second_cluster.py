"""Stops a node that has founded a cluster at the address of another cluster's member.

A first node that comes back with an empty disk, while the other members are down, cannot tell that from a first start.
It learns of its mistake when they dial it. It then stops for good, and keeps its data.
Invariant: a caller that has proved nothing stops no node.
"""

from __future__ import annotations

from functools import partial

from shardforge.cluster.founding import is_second_cluster
from shardforge.cluster.members import machine_count
from shardforge.config import SecurityConfig
from shardforge.node.agent import NodeAgent
from shardforge.node.membership.discovery import WHO, survey
from shardforge.server.peer.endpoint import Endpoint
from shardforge.server.peer.opening import Standing


async def objection_of_callers(network: Endpoint, peering: NodeAgent, security: SecurityConfig, founder: bool) -> str:
    """Return why this node must stop, given the members of other clusters that have dialled it; or else ""."""
    callers, network.foreign_callers = network.foreign_callers, {}
    # A node that was given no key or certificate can check only that the caller would be its superuser anyway.
    least = Standing.PROVEN if security.cluster_key_file or security.tls_ca else Standing.TRUSTED
    believed = {address: cluster for address, (cluster, standing) in callers.items() if standing >= least}
    if not believed:
        return ""
    ask = partial(network.ask, method=WHO.name, body=b"", timeout=WHO.seconds, proves=False)
    answers, _ = await survey(ask, believed)
    machines = max(machine_count(peering.book.members), peering.book.machines_ever)
    for address, caller in sorted(answers.items()):
        if caller.cluster_id == believed[address] and is_second_cluster(caller, network.node, founder, machines):
            return (
                f"it has founded a second cluster with an empty data directory, and the node at {address} expects"
                " a member of the first one here. What was written since is kept in this directory"
            )
    return ""
