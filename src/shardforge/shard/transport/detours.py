"""Implements a `ports.Network` that relays frames and calls through other nodes when a direct link is broken.

For example, if node 1 cannot reach node 3 but both reach node 2, node 1 sends its messages for node 3 through node 2. A
*frame* is a one-way batch of messages (`peers`).

Replication and the controller's maintenance traffic are relayed, so a broken link loses no vote and no replica. The
calls of sessions are not. The sender specifies the whole route, so messages cannot loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

import msgspec

from shardforge.errors import NetworkError
from shardforge.ids import NodeId
from shardforge.ports import CALL_SECONDS, CallHandler, Network
from shardforge.rpc.calls import Method, pack, unpack

FRAME: Final = ""
"""The method name that marks a relayed frame."""


class Relayed(msgspec.Struct, frozen=True, array_like=True):
    """A call or a frame that is being relayed."""

    origin: NodeId
    way: Sequence[NodeId]
    """The remaining hops after the receiver. The last one is the destination."""
    method: str
    body: bytes
    seconds: float
    claim: int = 0
    """Identifies which process the origin is, among those that have claimed its node id. A higher value is newer.

    Only the destination checks it, because intermediate nodes may not know of a higher one.
    """


RELAY: Final = Method("relay", Relayed, bytes)


class Detours:
    """One node's network, with routes around its broken links."""

    def __init__(self, node: NodeId, network: Network) -> None:
        self.ways: Mapping[NodeId, Sequence[NodeId]] = {}
        """The route to each node whose direct link is broken, ending with that node."""
        self.claim = 0
        """This node's fencing number, which is 0 unless it has ever taken over its id."""
        self.admit: Callable[[NodeId, int], bool] = lambda _node, _claim: True
        """Returns whether a process with this claim may act as that node."""
        self._node = node
        self._network = network
        self._handlers: dict[str, CallHandler] = {}
        network.serve(RELAY.name, self._on_relayed)

    def set_address(self, node: NodeId, address: str) -> None:
        """Set the address of the direct link."""
        self._network.set_address(node, address)

    def forget(self, node: NodeId) -> None:
        """Close the direct link."""
        self._network.forget(node)

    def progress(self, node: NodeId) -> int:
        """The progress of the direct link."""
        return self._network.progress(node)

    def is_clear(self, node: NodeId) -> bool:
        """Whether the direct link is in use and is not congested or broken."""
        return node not in self.ways and self._network.is_clear(node)

    def on_broken(self, handler: Callable[[NodeId], None]) -> None:
        """Set the handler for when a direct connection closes."""
        self._network.on_broken(handler)

    def on_lost(self, handler: Callable[[NodeId], None]) -> None:
        """Set the handler for a broken direct link."""
        self._network.on_lost(handler)

    def send(self, node: NodeId, frame: bytes) -> None:
        """Send a frame. It may be lost, and if it is relayed it may also be reordered."""
        if node in self.ways:
            self.call(node, FRAME, frame).add_done_callback(lambda sent: sent.cancelled() or sent.exception())
        else:
            self._network.send(node, frame)

    def send_back(self, node: NodeId, frame: bytes) -> None:
        """Send a frame of answers. Their calls arrived on the direct link, which may have broken since."""
        (self.send if node in self.ways else self._network.send_back)(node, frame)

    def call(self, node: NodeId, method: str, body: bytes, seconds: float = CALL_SECONDS) -> asyncio.Future[bytes]:
        """Call a node, and return its handler's answer or a DatabaseError."""
        route = self.ways.get(node)
        if route is None:
            return self._network.call(node, method, body, seconds)
        return self._pass_on(Relayed(self._node, route, method, body, seconds, self.claim))

    def on_frame(self, handler: Callable[[NodeId, bytes], None]) -> None:
        """Set the handler for incoming frames, whether direct or relayed."""

        def take(origin: NodeId, frame: bytes) -> bytes:
            handler(origin, frame)
            return b""

        self._handlers[FRAME] = take
        self._network.on_frame(handler)

    def serve(self, method: str, handler: CallHandler) -> None:
        """Register `handler` for the calls of one method, whether direct or relayed."""
        self._handlers[method] = handler
        self._network.serve(method, handler)

    def _pass_on(self, relayed: Relayed) -> asyncio.Future[bytes]:
        body = pack(msgspec.structs.replace(relayed, way=relayed.way[1:]))
        return self._network.call(relayed.way[0], RELAY.name, body, relayed.seconds)

    def _on_relayed(self, _sender: NodeId, body: bytes) -> bytes | Awaitable[bytes]:
        relayed = unpack(body, Relayed)
        if relayed.way:
            return self._pass_on(relayed)
        if not self.admit(relayed.origin, relayed.claim):
            raise NetworkError(f"another process has taken over as node {relayed.origin}", "08006")
        handler = self._handlers.get(relayed.method)
        if handler is None:
            raise NetworkError(f'node {self._node} does not answer "{relayed.method}" when it is relayed', "08P01")
        return handler(relayed.origin, relayed.body)
