"""The cluster's side of joining: whoever is asked to admit a node has the controller do so.

Invariant: only the controller admits, by a row that a majority has; a repeated request gets the same id.
Invariant: a node without the key or a certificate is admitted only while all nodes are on loopback, no role has a
password, and the rules trust the superuser there (`cluster.admission`).
"""

from __future__ import annotations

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
from shardforge.ids import NodeId
from shardforge.node.agent import NodeAgent
from shardforge.node.controller.loop import ClusterController
from shardforge.node.keyring import Keyring
from shardforge.node.membership.discovery import WHO
from shardforge.node.membership.invitation import Invitation, invite
from shardforge.node.membership.join import JOIN, Admission, JoinRequest, key_needed
from shardforge.node.membership.own_address import OwnAddress
from shardforge.rpc.calls import NOTHING, Method, pack, unpack
from shardforge.server.peer.endpoint import Endpoint
from shardforge.server.peer.opening import Standing
from shardforge.server.sessions import Sessions
from shardforge.sql.session.process import Origin
from shardforge.storage.layout import NodeIdentity

IS_OPEN: Final = Method("join.open", NOTHING, bool)  # COMPAT 0.6
"""Nodes of release 0.6 ask the controller whether any machine may join, in order to warn of it."""
LOOPBACK: Final = Origin("127.0.0.1", 0)

log = logging.getLogger("shardforge.cluster")


class AdmissionService:
    """One node's answers to those who want to join."""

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
        network.serve_strangers(JOIN.name, self.on_stranger)
        peering.calls.serve(JOIN, self._admit)
        peering.calls.serve(IS_OPEN, self._is_open)

    @property
    def _security(self) -> SecurityConfig:
        return self._sessions.live.now.security

    async def invite(self, invitation: Invitation) -> NodeId:
        """Have a node that waits join through this one, and return its id. Raises DatabaseError."""
        key = await self._keyring.held()
        await self._address.locate([invitation.address])
        from_here = replace(invitation, member=self._address(), cluster_id=self._identity.cluster_id)
        return await invite(self._network, from_here, key.secret)

    async def on_stranger(self, standing: Standing, body: bytes) -> bytes:
        """Answer a node that asks this one to let it join."""
        request = replace(unpack(body, JoinRequest), proven=standing >= Standing.PROVEN)
        if request.proven and request.machine == self._identity.node_id:
            request = replace(request, address=_on_host_of(self._address(), request.address))
        if not request.proven and self._security.require_cluster_key and self._is_closed_here(request):
            raise _key_needed(request)  # the controller may have another configuration, or an older release
        before = self._keyring.key
        admission = await self._peering.calls.to_controller(JOIN, request)
        # A secret that it has proved must not travel in the clear. During a rotation it needs a second one.
        if standing is Standing.PROVEN and admission.key.accepted == before.accepted == (before.secret,):
            admission = replace(admission, key=replace(admission.key, secret=""))
        return pack(admission)

    def _is_closed_here(self, request: JoinRequest) -> bool:
        """Whether this node's configuration or address book demands a proof. If not, the caller is on this machine."""
        addresses = (request.address, *(address for _, address in self._peering.book.nodes))
        is_local = not is_exposed(self._sessions.config.cluster) and not beyond_loopback(addresses)
        distrusts = self._sessions.instance is not None and not self._sessions.trusts(LOOPBACK)  # else it cannot know
        return not is_local or self._security.tls_required or distrusts

    async def _is_open(self, _nothing: None) -> bool:
        return not self._security.tls_ca and not self._security.require_cluster_key

    def _admits_unproven(self, request: JoinRequest) -> bool:
        if self._security.tls_ca:
            # With mutual TLS every request has come with a certificate, also through a node of an older version.
            return not self._security.mixed_tls
        if not self._security.require_cluster_key:
            return True
        controller, instance = self._controller(), self._sessions.instance
        if controller is None or instance is None:
            raise _not_controlling()
        reports = (controller.reports.get(member.id) for member in present(controller.members))
        if any(report is not None and report.is_exposed for report in reports):
            return False
        return not self._is_closed_here(request) and not instance.catalog.has_passwords

    async def _admit(self, request: JoinRequest) -> Admission:
        if not (request.proven or self._admits_unproven(request)):
            raise _key_needed(request)
        if self._keyring.key.required and self._security.require_cluster_key and not request.takes_key:
            raise ConsensusError("the node's version knows no cluster keys", "55000", hint="Install a newer version.")
        controller = self._controller()
        if controller is None:
            raise _not_controlling()
        await self._keyring.held()  # a newcomer without the key would lose its connections once the key is required
        if request.run:
            await self._dial_back(request)
        await self._address.locate([request.address])
        member = await controller.admit(request)
        identity = self._identity
        return Admission(member.id, identity.cluster_id, identity.cluster_name, self._peering.book, self._keyring.key)

    async def _dial_back(self, request: JoinRequest) -> None:
        """Raises F0000 unless the newcomer is at its address: it would say that it is ready, and never be reached."""
        try:
            there = unpack(await self._network.ask(request.address, WHO.name, b"", WHO.seconds, proves=False), Presence)
            why = "" if there.run == request.run else "another node answers there"
        except DatabaseError as error:
            why = error.message
        if why:
            log.warning("a node was not let in, as it is not reached at %s: %s", request.address[:200], why)
            raise NetworkError(
                f"the cluster does not reach this node at {request.address}: {why}",
                "F0000",
                hint="--advertise names the address at which other nodes reach it. Its certificate must name that too.",
            )


def _on_host_of(first: str, further: str) -> str:
    """The address of a further process. One that listens at a wildcard has found only its loopback address yet."""
    host, _ = split_address(first)
    if beyond_loopback([further]) or is_loopback(host) or is_wildcard(host):
        return further
    return join_address(host, int(further.rpartition(":")[2] or 0))


def _key_needed(request: JoinRequest) -> NetworkError:
    log.warning("a node that calls itself %r was not let in: it has no cluster key", request.address[:200])
    return key_needed()


def _not_controlling() -> ConsensusError:
    return ConsensusError("this node begins to lead at this moment", hint="Try again.")
