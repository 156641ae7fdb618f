"""Implements the calls of the public gRPC API that do not run a statement."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from shardforge.ids import NodeId
from shardforge.node.membership.invitation import Invitation
from shardforge.server.grpc.gateway import Cluster

if TYPE_CHECKING:
    from shardforge.node.node import Node


def cluster_of(node: Node) -> Cluster:
    """Bind the status, join, leave, metrics and operator calls to a node.

    They return the same results that other nodes and the command line get.
    """

    async def status() -> dict[str, Any]:
        return await node.operations.status()

    async def leave(member: NodeId) -> None:
        await node.operations.leave(member)

    async def join(address: str, token: str, requested_id: NodeId, name: str) -> NodeId:
        return await node.require_parts().admitting.invite(Invitation(address, token, requested_id, name))

    def metrics() -> str:
        from shardforge.adapters.metrics import metrics_text  # costs 3 MB, so import lazily

        return metrics_text(node.telemetry, node.metrics)

    async def operate(method: str, body: bytes) -> bytes:
        node.require_parts()
        return await node.network.operate(method, body)

    return Cluster(status, leave, join, metrics, operate)
