"""A node's answers to the calls of the public gRPC API that run no statement."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from shardforge.ids import NodeId
from shardforge.node.membership.join import JoinRequest
from shardforge.server.grpc.gateway import Cluster, Joined

if TYPE_CHECKING:
    from shardforge.node.node import Node


def cluster_of(node: Node) -> Cluster:
    """The node's answers, which other nodes and the command line get too."""

    async def status() -> dict[str, Any]:
        return await node.operations.status()

    async def leave(member: NodeId) -> None:
        await node.operations.leave(member)

    async def join(token: str, address: str, version: str, wanted: int) -> Joined:
        request = JoinRequest(token, address, version, NodeId(wanted), takes_key=True, proven=True)  # by a superuser
        made = await node.require_parts().admitting.admit(request)
        return Joined(made.node, made.cluster_id, made.cluster_name, made.book.nodes)

    def metrics() -> str:
        from shardforge.adapters.metrics import metrics_text  # 3 MB that few nodes need

        return metrics_text(node.telemetry, node.metrics)

    async def operate(method: str, body: bytes) -> bytes:
        node.require_parts()
        return await node.network.operate(method, body)

    return Cluster(status, leave, join, metrics, operate)
