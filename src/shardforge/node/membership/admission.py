"""Implements the cluster's side of joining. A member that receives a join request forwards it to the controller.

The controller (the meta shard's leader) checks that the new node has *proved* that it knows the cluster key or has
presented a certificate. It then dials the node's address to verify it, commits the member's row, and responds with the
node's id, the members' addresses and the key.

Invariant: only the controller admits a node, by committing its row on a majority. A retried request gets the same id.

Invariant: a node without the key or a certificate is admitted only while all nodes are on loopback, no role has a
password, and the access rules trust the superuser there (`cluster.admission`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from shardforge.cluster.admission import beyond_loopback, is_exposed
from shardforge.cluster.founding import Presence
from shardforge.cluster.members import present
from shardforge.config import SecurityConfig, join_address, split_address
from shardforge.config.values import is_loopback, is_wildcard
from shardforge.errors import ConsensusError, DatabaseError, NetworkError
from shardforge.ids import STAND_IN, NodeId
from shardforge.node.agent import NodeAgent
from shardforge.node.controller.loop import ClusterController
from shardforge.node.keyring import Keyring
from shardforge.node.membership.discovery import WHO
from shardforge.node.membership.invitation import Invitation, invite
from shardforge.node.membership.join import JOIN, Admission, JoinRequest, key_required_error
from shardforge.node.membership.own_address import OwnAddress
from shardforge.rpc.calls import NOTHING, Method, pack, unpack
from shardforge.server.peer.endpoint import Endpoint
from shardforge.server.peer.opening import TrustLevel
from shardforge.server.sessions import Sessions
from shardforge.sql.session.process import Origin
from shardforge.storage.layout import NodeIdentity
from shardforge.versions import ClusterVersion

IS_OPEN: Final = Method("join.open", NOTHING, bool)  # COMPAT 0.6
"""Nodes of release 0.6 ask the controller whether any machine may join, in order to log a warning."""
DIAL: Final = Method("join.dial", JoinRequest, str, WHO.seconds + 1, since=ClusterVersion.V0_7)
"""Asks a member to dial a joining node. Returns why that failed, or ""."""
LOOPBACK: Final = Origin("127.0.0.1", 0)

log = logging.getLogger("shardforge.cluster")


class AdmissionService:
    """Handles the join requests that one node receives."""

    def __init__(
        self,
        identity: NodeIdentity,
        sessions: Sessions,
        network: Endpoint,
        address: OwnAddress,
        peering: NodeAgent,
        keyring: Keyring,
        controller: Callable[[], ClusterController | None],
    ) -> None:
        self._identity = identity
        self._sessions = sessions
        self._network = network
        self._address = address
        self._peering = peering
        self._keyring = keyring
        self._controller = controller
        network.serve_strangers(JOIN.name, self.on_join_request)
        peering.calls.serve(JOIN, self._admit)
        peering.calls.serve(IS_OPEN, self._is_open)
        peering.calls.answer(DIAL, self._why_unreachable)

    @property
    def _security(self) -> SecurityConfig:
        return self._sessions.live.now.security

    async def invite(self, invitation: Invitation) -> NodeId:
        """Invite a waiting node to join through this one, and return its id. Raises DatabaseError."""
        key = await self._keyring.held()
        await self._address.locate([invitation.address])
        from_here = replace(invitation, member=self._address(), cluster_id=self._identity.cluster_id)
        return await invite(self._network, from_here, key.secret)

    async def on_join_request(self, standing: TrustLevel, body: bytes) -> bytes:
        """Handle a join request from a node that is not a member yet."""
        request = replace(unpack(body, JoinRequest), proven=standing >= TrustLevel.PROVEN)
        if request.proven and request.machine == self._identity.node_id:
            request = replace(request, address=_on_host_of(self._address(), request.address))
        if not request.proven and self._security.require_cluster_key and self._requires_authentication(request):
            raise _key_needed(request)  # the controller may have a different configuration, or an older release
        before = self._keyring.key
        admission = await self._peering.calls.to_controller(JOIN, request)
        # Omit the secret if the node has proved that it knows it, to avoid sending it in the clear. During a key
        # rotation the node needs the second secret, so nothing is omitted.
        if standing is TrustLevel.PROVEN and admission.key.accepted == before.accepted == (before.secret,):
            admission = replace(admission, key=replace(admission.key, secret=""))
        return pack(admission)

    def _requires_authentication(self, request: JoinRequest) -> bool:
        """Whether this node's configuration or address book makes joining require authentication.

        False implies that all nodes, including the joining one, are on loopback.
        """
        addresses = (request.address, *(address for _, address in self._peering.book.nodes))
        is_local = not is_exposed(self._sessions.config.cluster) and not beyond_loopback(addresses)
        # The access rules are unknown until this node has a SQL instance.
        distrusts = self._sessions.instance is not None and not self._sessions.trusts(LOOPBACK)
        return not is_local or self._security.tls_required or distrusts

    async def _is_open(self, _nothing: None) -> bool:
        return not self._security.tls_ca and not self._security.require_cluster_key

    def _admits_unauthenticated(self, request: JoinRequest) -> bool:
        if self._security.tls_ca:
            # With mutual TLS every request was sent with a certificate, even one that an older node forwarded.
            return not self._security.mixed_tls
        if not self._security.require_cluster_key:
            return True
        controller, instance = self._controller(), self._sessions.instance
        if controller is None or instance is None:
            raise _not_controlling()
        reports = (controller.reports.get(member.id) for member in present(controller.members))
        if any(report is not None and report.is_exposed for report in reports):
            return False
        return not self._requires_authentication(request) and not instance.catalog.has_passwords

    async def _admit(self, request: JoinRequest) -> Admission:
        if not (request.proven or self._admits_unauthenticated(request)):
            raise _key_needed(request)
        if self._keyring.key.required and self._security.require_cluster_key and not request.takes_key:
            raise ConsensusError("the node's release has no cluster keys", "55000", hint="Install a newer version.")
        controller = self._controller()
        if controller is None:
            raise _not_controlling()
        await self._keyring.held()  # a node without the key would lose its connections once the key is required
        if request.run:
            await self._dial_back(request, controller)
        await self._address.locate([request.address])
        member = await controller.admit(request)
        identity = self._identity
        return Admission(member.id, identity.cluster_id, identity.cluster_name, self._peering.book, self._keyring.key)

    async def _dial_back(self, request: JoinRequest, controller: ClusterController) -> None:
        """Raise F0000 unless the new node is reachable at its address. It would otherwise be ready but unreachable.

        Every machine dials a stand-in. It starts without an operator, so its port may be closed, and a firewall would
        still let the controller reach the stand-in on its own machine.
        """
        dials = [self._why_unreachable(request)]
        if request.process == STAND_IN:
            others = controller.sight().alive - self._peering.book.machines.keys() - {self._identity.node_id}
            dials += [self._why_unreachable_from(node, request) for node in sorted(others)]
        if why := next(filter(None, await asyncio.gather(*dials)), ""):
            log.warning("a node was not admitted, because it is unreachable at %s: %s", request.address[:200], why)
            raise NetworkError(
                f"the cluster does not reach this node at {request.address}: {why}",
                "F0000",
                hint="--advertise names the address at which other nodes reach it. Its certificate must name that too.",
            )

    async def _why_unreachable(self, request: JoinRequest) -> str:
        try:
            there = unpack(await self._network.ask(request.address, WHO.name, b"", WHO.seconds, proves=False), Presence)
        except DatabaseError as error:
            return error.message
        return "" if there.run == request.run else "another node answers there"

    async def _why_unreachable_from(self, node: NodeId, request: JoinRequest) -> str:
        try:
            why = await self._peering.calls.to(node, DIAL, request)
        except DatabaseError:  # a member that has just failed says nothing about the new node
            return ""
        return why and f"{why} (from node {node})"


def _on_host_of(first: str, address: str) -> str:
    """Return the address of an additional process of this machine, using the host of the machine's first process.

    This replaces only a loopback host, which is all that a process knows if it listens on a wildcard address.
    """
    host, _ = split_address(first)
    if beyond_loopback([address]) or is_loopback(host) or is_wildcard(host):
        return address
    return join_address(host, int(address.rpartition(":")[2] or 0))


def _key_needed(request: JoinRequest) -> NetworkError:
    log.warning("a node that calls itself %r was not admitted: it has no cluster key", request.address[:200])
    return key_required_error()


def _not_controlling() -> ConsensusError:
    return ConsensusError("this node is still becoming the controller", hint="Try again.")
