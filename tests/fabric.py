"""A network between nodes of one process: immediate, in order, and cut where a test cuts it."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from random import Random

from shardforge.errors import NetworkError
from shardforge.ids import NodeId
from shardforge.ports import CALL_SECONDS, CallHandler
from shardforge.server.peer.network import PeerNetwork


class Fabric:
    """All nodes' networks."""

    def __init__(self) -> None:
        self.nodes: dict[NodeId, LocalNetwork] = {}
        self.cut: set[tuple[NodeId, NodeId]] = set()
        self.frames = 0

    def network(self, node: NodeId) -> LocalNetwork:
        """The network as `node` sees it; a node that comes back gets a new one."""
        self.nodes[node] = LocalNetwork(self, node)
        return self.nodes[node]

    def endpoint(self, node: NodeId) -> NodeNetwork:
        """The same for a whole `Node`."""
        made = self.nodes[node] = NodeNetwork(self, node)
        return made

    def remove(self, node: NodeId) -> None:
        """Nothing reaches the node any more."""
        del self.nodes[node]

    def isolate(self, node: NodeId) -> None:
        """Cut a node off from all others."""
        others = [other for other in self.nodes if other != node]
        self.cut |= {(node, other) for other in others} | {(other, node) for other in others}

    def reach(self, sender: NodeId, receiver: NodeId) -> LocalNetwork | None:
        """The receiver's network, if there is a way to it."""
        if (sender, receiver) in self.cut or sender not in self.nodes:
            return None
        return self.nodes.get(receiver)


class LocalNetwork:
    """`ports.Network` over a fabric."""

    def __init__(self, fabric: Fabric, node: NodeId) -> None:
        self._fabric = fabric
        self._node = node
        self._take: Callable[[NodeId, bytes], None] = lambda _sender, _frame: None
        self._answer: dict[bytes, CallHandler] = {}
        self._reached: Counter[NodeId] = Counter()

    def set_address(self, node: NodeId, address: str) -> None:
        """Nodes are found by their ids."""

    def forget(self, node: NodeId) -> None:
        """Nothing is kept of a node."""

    def send(self, node: NodeId, frame: bytes) -> None:
        """Deliver the frame in the next turn of the loop."""
        self._fabric.frames += 1
        asyncio.get_running_loop().call_soon(self._deliver, node, frame)

    def _deliver(self, node: NodeId, frame: bytes) -> None:
        to = self._fabric.reach(self._node, node)
        if to is not None:
            to._take(self._node, frame)

    def send_back(self, node: NodeId, frame: bytes) -> None:
        """Send it as any other frame."""
        self.send(node, frame)

    def call(self, node: NodeId, method: str, body: bytes, seconds: float = CALL_SECONDS) -> asyncio.Future[bytes]:
        """Let the node's handler answer."""
        asking = asyncio.ensure_future(self._ask(node, method, body, seconds))
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()  # its caller may settle it

        def asked(_: object) -> None:
            error = None if asking.cancelled() else asking.exception()
            if answer.done() or asking.cancelled():
                answer.cancel()
            elif error is not None:
                answer.set_exception(error)
            else:
                answer.set_result(asking.result())

        asking.add_done_callback(asked)
        return answer

    async def _ask(self, node: NodeId, method: str, body: bytes, seconds: float) -> bytes:
        to = self._fabric.reach(self._node, node)
        if to is None:
            raise NetworkError(f"node {node} cannot be reached", "08006")
        self._reached[node] += 1
        if method.encode() not in to._answer:
            raise NetworkError(f"node {node} does not know {method}", "57P03")
        answer = to._answer[method.encode()](self._node, body)
        if isinstance(answer, bytes):
            return answer
        answering = asyncio.ensure_future(answer)
        try:
            await asyncio.wait({answering}, timeout=seconds)
            if not answering.done():
                raise NetworkError(f"node {node} does not answer", "08006")
            return answering.result()
        finally:
            answering.cancel()

    def progress(self, node: NodeId) -> int:
        """The calls that have reached a node."""
        return self._reached[node]

    def on_frame(self, handler: Callable[[NodeId, bytes], None]) -> None:
        """Who takes frames."""
        self._take = handler

    def is_clear(self, node: NodeId) -> bool:
        """Whether there is a way there and back."""
        return None not in (self._fabric.reach(self._node, node), self._fabric.reach(node, self._node))

    def on_broken(self, handler: Callable[[NodeId], None]) -> None:
        """Connections do not break."""

    def on_lost(self, handler: Callable[[NodeId], None]) -> None:
        """Connections do not break."""

    def serve(self, method: str, handler: CallHandler) -> None:
        """Who answers calls of a method."""
        self._answer[method.encode()] = handler


class NodeNetwork(LocalNetwork, PeerNetwork):
    """Members come over the fabric, and operators over TCP."""

    def __init__(self, fabric: Fabric, node: NodeId) -> None:
        PeerNetwork.__init__(self, node, "", Random(node))
        super().__init__(fabric, node)
        self._answer = self._handlers.of_members

    @property
    def nodes(self) -> list[NodeId]:
        return list(self._fabric.nodes)


def no_peers() -> LocalNetwork:
    """The network of a node that is alone and stays so."""
    return Fabric().network(NodeId(0))
