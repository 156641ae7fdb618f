"""Answers a process that asks whether it may use its node id, or that takes the id over (`takeover`).

A process whose data directory was moved or copied consults the other members, its *witnesses*, before it acts as its
node. If it only inquires, the witness checks whether a *rival* process still responds as that node. For a takeover, the
witness persists the process's *claim*, a fencing number, and rejects lower claims from then on. On request, the
response includes an *account* of the Raft progress of each local replica. `cluster.claims` has the rules.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from shardforge.cluster.claims import Account, Inquiry, Testimony
from shardforge.cluster.founding import Presence
from shardforge.errors import DatabaseError, NetworkError
from shardforge.ids import NodeId
from shardforge.node.agent import NodeAgent
from shardforge.node.membership.discovery import WHO
from shardforge.rpc.calls import Method, pack, unpack
from shardforge.server.peer.endpoint import Endpoint
from shardforge.shard.host.host import Host

INQUIRE: Final = Method("inquire", Inquiry, Testimony, WHO.seconds + 2)
"""Queries a witness. It is sent to an address instead of a node id, because neither side may hold its id yet."""


async def presence_at(network: Endpoint, address: str, node: NodeId) -> Presence | None:
    """The process that responds as `node` at an address, if there is one."""
    if not address:
        return None
    try:
        presence = unpack(await network.ask(address, WHO.name, b"", WHO.seconds), Presence)
    except DatabaseError:
        return None
    return presence if (presence.cluster_id, presence.node) == (network.cluster_id, node) else None


def is_rival(presence: Presence | None, run: str, claim: int) -> bool:
    """Whether `presence` is a different process that this claim does not supersede."""
    return presence is not None and presence.run != run and presence.claim >= claim


def accounts_of(host: Host, about: NodeId) -> list[Account]:
    """The progress of each of a host's replicas, and for leaders, the entry that node `about` has acknowledged."""
    accounts = []
    for replica in host.replicas:
        raft, floor = replica.group.raft, host.floors.get(replica.id)
        match = replica.group.followers().get(about, 0) if replica.group.is_leader else 0
        term, last = max(raft.term, floor.term if floor else 0), (raft.log.last_term, raft.log.last_index)
        counted = raft.log.term(match) or 0, match
        accounts.append(Account(replica.id, replica.group.members, replica.machine.applied, term, last, counted))
    return accounts


class Witness:
    """Handles inquiries as soon as the replicas are open, even while this process is taking over its own id."""

    def __init__(self, host: Host, peering: NodeAgent, network: Endpoint, keep: Callable[[], Awaitable[None]]) -> None:
        """`keep` persists the known claims."""
        self.askers: dict[NodeId, str] = {}
        """The address from which each node last inquired.

        If all nodes have moved, they find each other through these.
        """
        self._host = host
        self._peering = peering
        self._network = network
        self._persist = keep
        self._claim_addresses: dict[NodeId, str] = {}
        """The addresses of accepted claims, which the address book may not have yet."""
        network.serve_by_address(INQUIRE.name, self._on_inquiry)

    async def _on_inquiry(self, body: bytes) -> bytes:
        inquiry, claims, own = unpack(body, Inquiry), self._network.claims, self._host.node
        node = inquiry.node
        if inquiry.cluster_id != self._network.cluster_id or node == own:
            raise NetworkError(f"node {own} is not a witness for that process", "08P01")
        self.askers[node], rival = inquiry.address, ""
        if not inquiry.takes_over:
            rival = await self._rival_of(inquiry)
        elif claims.admit(node, inquiry.claim):
            self._claim_addresses[node] = inquiry.address
            if node in dict(self._peering.book.nodes):  # otherwise it has left, and learns so when it announces itself
                self._peering.network.set_address(node, inquiry.address)
            await self._persist()
        book = dict(self._peering.book.nodes)
        addresses = sorted({at for other, at in (*book.items(), *self.askers.items()) if other != node})
        claim, address = claims.known.get(node, 0), self._claim_addresses.get(node) or book.get(node, "")
        # Read the accounts only now, when no further message from the previous process can be accepted.
        accounts = accounts_of(self._host, node) if inquiry.moves else []
        return pack(Testimony(own, claims.holds, claim, address, rival, list(book), addresses, accounts))

    async def _rival_of(self, inquiry: Inquiry) -> str:
        node = inquiry.node
        addresses = sorted({dict(self._peering.book.nodes).get(node, ""), self._claim_addresses.get(node, "")})
        found = await asyncio.gather(*(presence_at(self._network, address, node) for address in addresses))
        rivals = (at for at, there in zip(addresses, found, strict=True) if is_rival(there, inquiry.run, inquiry.claim))
        return next(rivals, "")
