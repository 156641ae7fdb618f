"""Finds the address at which a client reaches one particular process.

That is the process's advertised address, unless it is the first of several on its machine. Such a process hands the
clients of that address to the others, so it opens a *direct port* when it is first asked for one.
"""

from __future__ import annotations

from collections.abc import Callable

from shardforge.cluster.processes import ports_of_neighbours
from shardforge.config.values import join_address, split_address
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.node.agent import NodeAgent
from shardforge.ports import Clock
from shardforge.rpc.calls import NOTHING, Method
from shardforge.server.server import Server
from shardforge.versions import ClusterVersion

DIRECT_PORT = Method("node.direct_port", NOTHING, int, 0.5, ClusterVersion.V0_7)
"""Gives the distance from the node's port to its direct port. The advertised port may differ from the bound one."""
CACHE_NS = 2 * 10**9
"""How long an answer is reused. A restarted process has no direct port until it is asked again."""


class ClientAddresses:
    """Answers for any node of the cluster."""

    def __init__(
        self, node: NodeId, advertised: Callable[[], str], peering: NodeAgent, server: Server, clock: Clock
    ) -> None:
        self._node = node
        self._advertised = advertised
        self._peering = peering
        self._server = server
        self._clock = clock
        self._distances: dict[NodeId, tuple[int, int]] = {}
        """The last answer of each first process, and when it expires."""
        peering.calls.answer(DIRECT_PORT, self._on_direct_port)

    async def of(self, node: NodeId) -> str | None:
        """Return the node's address, or its machine's if the node takes no direct clients, or None if it is unknown."""
        book = self._peering.book
        address = self._advertised() if node == self._node else dict(book.nodes).get(node)
        if not address or node not in book.machines.values() or not self._peering.gate.allows(DIRECT_PORT.since):
            return address
        if book.reservations is not None and node in book.reservations.reserved:
            return address
        host, port = split_address(address)
        return join_address(host, port + await self._distance(node))

    async def _distance(self, node: NodeId) -> int:
        distance, expires_ns = self._distances.get(node, (0, 0))
        if self._clock.monotonic_ns() >= expires_ns:
            try:
                distance = await self._peering.calls.to(node, DIRECT_PORT, None)
            except DatabaseError:
                distance = 0
            self._distances[node] = distance, self._clock.monotonic_ns() + CACHE_NS
        return distance

    async def _on_direct_port(self, _: None) -> int:
        listener = self._server.listener
        if listener is None or listener.hand_on is None:
            return 0
        return listener.open_direct_port(ports_of_neighbours(dict(self._peering.book.nodes), self._node, 0))
