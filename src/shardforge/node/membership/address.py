"""Announces a node's address to the cluster, and detects that the node has been removed.

The controller (the meta shard's leader) polls every member continuously. A node that has just started, or is no longer
being polled, announces itself to the others. They learn its address, in case it has changed, and respond with the state
in its membership row. A partition or an election is therefore never mistaken for removal.

The node also asks the members to which it has no connection whether it is *superseded*: whether a process with a copy
of its data directory has taken over its id (`takeover`).

Invariant: a node stops only in three cases. Its row shows that it has left, a member reports that another process has
its id, or it has mistakenly founded a second cluster and the original cluster contacts it (`second_cluster`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence

import msgspec
from msgspec.structs import replace

from shardforge.cluster.members import ACTIVE, LEFT
from shardforge.errors import ConsensusError, DatabaseError
from shardforge.ids import NodeId
from shardforge.node.agent import NodeAgent
from shardforge.node.controller.loop import ClusterController
from shardforge.node.membership.discovery import asking, survey
from shardforge.node.membership.own_address import OwnAddress
from shardforge.node.membership.takeover import Claimant
from shardforge.ports import Clock
from shardforge.rpc.calls import pack, unpack
from shardforge.server.peer.endpoint import Endpoint

ANNOUNCE = "announce"
"""Announces a member's address, and returns its state, or "" if there has never been such a member."""
TICK_SECONDS = 1.0
UNASKED_SECONDS = 3.0
"""A node that has not been polled for this long announces itself. It is longer than a controller failover."""
ANSWER_SECONDS = 2.0

log = logging.getLogger("shardforge.cluster")


class Announcement(msgspec.Struct, frozen=True, array_like=True):
    """A member and its address. A recipient that is not the controller forwards it, at most once."""

    node: NodeId
    address: str
    passed_on: bool = False


class AddressAnnouncer:
    """Sends one node's announcements, and handles those of other nodes."""

    def __init__(
        self,
        peering: NodeAgent,
        network: Endpoint,
        clock: Clock,
        controller: Callable[[], ClusterController | None],
        claimant: Claimant,
        address: OwnAddress,
        seeds: Sequence[str],
        objection: Callable[[], Awaitable[str]],
    ) -> None:
        """`objection` returns the reason why this node must stop in favour of another cluster, if there is one."""
        self._objection = objection
        self._claimant = claimant
        self._address = address
        self._seeds = seeds
        self._node = network.node
        self._peering = peering
        self._network = network
        self._clock = clock
        self._controller = controller
        network.serve(ANNOUNCE, self._on_announce)

    async def end(self) -> None:
        """Announce this node whenever necessary, and return once it is known to have left. Raises SupersededError."""
        unheard = True
        while True:
            await self._address.find(self._peering.book)
            await self._claimant.persist_address()
            if unheard or self._peering.seconds_since_poll > UNASKED_SECONDS:
                states = await self._announce()
                unheard = not any(states)
                if LEFT in states:
                    log.warning("node %d has left the cluster", self._node)
                    return
                if unheard:
                    await self._find_members()
            await self._claimant.check(seeds=unheard)
            await self._claimant.stop_if(await self._objection())
            await self._clock.sleep(TICK_SECONDS)

    async def _find_members(self) -> None:
        """Look for members at the seed addresses, in case all of them have moved at once."""
        responses, _ = await survey(asking(self._network), self._seeds)
        for address, one in responses.items():
            is_member = one.cluster_id == self._network.cluster_id and one.node in self._network.nodes
            if is_member and one.claim >= self._network.claims.known.get(one.node, 0):
                self._network.set_address(one.node, address, unless_connected=True)

    async def _announce(self) -> list[str]:
        """Announce this node, and return the state that each node reports for it."""
        if self._peering.controller_node() == self._node:
            return [ACTIVE]
        others = [node for node, _ in self._peering.book.nodes if node != self._node]
        return await asyncio.gather(*(self._announce_to(node) for node in others))

    async def _announce_to(self, node: NodeId) -> str:
        body = pack(Announcement(self._node, self._peering.address()))
        try:
            return unpack(await self._network.call(node, ANNOUNCE, body, ANSWER_SECONDS), str)
        except DatabaseError as error:
            log.debug("node %d cannot say whether this one belongs: %s", node, error)
            return ""

    async def _on_announce(self, _sender: NodeId, body: bytes) -> bytes:
        announced = unpack(body, Announcement)
        known = dict(self._peering.book.nodes).get(announced.node)
        if known is not None and known != announced.address and not self._network.is_clear(announced.node):
            # Dial the new address already. It reaches the address books only once the controller has stored it.
            self._network.set_address(announced.node, announced.address)
        controller_node = self._peering.controller_node()
        if controller_node is not None and controller_node != self._node and not announced.passed_on:
            passed = pack(replace(announced, passed_on=True))
            return await self._network.call(controller_node, ANNOUNCE, passed, ANSWER_SECONDS)
        controller = self._controller()
        if controller is None:
            raise ConsensusError(f"node {self._node} does not serve at present")
        return pack(next((m.state for m in controller.members if m.id == announced.node), ""))
