"""The cluster's side of joining: whoever is asked to admit a node has the controller do so.

Invariant: only the controller admits, by a row that a majority has; a repeated request gets the same id.
Invariant: a cluster that has a password, or requires TLS, admits only nodes with its key or a certificate.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from shardforge.cluster.founding import Presence
from shardforge.config import SecurityConfig
from shardforge.config.live import LiveConfig
from shardforge.config.values import is_loopback
from shardforge.errors import ConsensusError, DatabaseError, NetworkError
from shardforge.ids import NodeId
from shardforge.node.agent import NodeAgent
from shardforge.node.controller.loop import ClusterController
from shardforge.node.keyring import Keyring
from shardforge.node.membership.discovery import WHO
from shardforge.node.membership.invitation import Invitation, invite
from shardforge.node.membership.join import JOIN, Admission, JoinRequest
from shardforge.node.membership.own_address import OwnAddress
from shardforge.ports import Clock
from shardforge.rpc.calls import NOTHING, Method, pack, unpack
from shardforge.server.peer.endpoint import Endpoint
from shardforge.server.peer.network import KEY_HINT
from shardforge.server.peer.opening import Standing
from shardforge.sql.session.instance import Instance
from shardforge.storage.layout import NodeIdentity

IS_OPEN: Final = Method("join.open", NOTHING, bool)
"""Asks the controller whether any machine may join."""
ASK_AGAIN_SECONDS: Final = 1.0

log = logging.getLogger("shardforge.cluster")


class AdmissionService:
    """One node's answers to those who want to join."""

    def __init__(
        self,
        identity: NodeIdentity,
        live: LiveConfig,
        network: Endpoint,
        address: OwnAddress,
        peering: NodeAgent,
        keyring: Keyring,
        controller: Callable[[], ClusterController | None],
        instance: Callable[[], Instance | None],
    ) -> None:
        self._identity = identity
        self._live = live
        self._network = network
        self._address = address
        self._peering = peering
        self._keyring = keyring
        self._controller = controller
        self._instance = instance
        network.serve_strangers(JOIN.name, self.on_stranger)
        peering.calls.serve(JOIN, self._admit)
        peering.calls.serve(IS_OPEN, self._is_open)

    @property
    def _security(self) -> SecurityConfig:
        return self._live.now.security

    async def invite(self, invitation: Invitation) -> NodeId:
        """Have a node that waits join through this one, and return its id. Raises DatabaseError."""
        key = await self._keyring.held()
        await self._address.locate([invitation.address])
        from_here = replace(invitation, member=self._address(), cluster_id=self._identity.cluster_id)
        return await invite(self._network, from_here, key.secret)

    async def on_stranger(self, standing: Standing, body: bytes) -> bytes:
        """Answer a node that asks this one to let it join."""
        request = replace(unpack(body, JoinRequest), proven=standing >= Standing.PROVEN)
        if not request.proven and self._security.tls_required and self._security.require_cluster_key:
            raise _key_needed(request)  # the controller's own configuration may not require TLS yet
        admission = await self._peering.calls.to_controller(JOIN, request)
        if standing is Standing.PROVEN:  # it has the secret, which must not travel in the clear
            admission = replace(admission, key=replace(admission.key, secret=""))
        return pack(admission)

    async def warn_if_open(self, host: str, clock: Clock) -> None:
        """Warn if this node listens at `host` beyond loopback, and any machine may join."""
        while not is_loopback(host):
            try:
                if await self._peering.calls.to_controller(IS_OPEN, None):
                    why = "no role has a password yet"
                    log.warning(
                        "any machine that reaches this node can join the cluster and read all data, because %s",
                        why if self._security.require_cluster_key else "security.require_cluster_key is false",
                    )
                return
            except DatabaseError:  # there is no controller yet
                await clock.sleep(ASK_AGAIN_SECONDS)

    async def _is_open(self, _nothing: None) -> bool:
        security, instance = self._security, self._instance()
        if security.tls_ca or not security.require_cluster_key:
            return not security.tls_ca
        if instance is None:
            raise _not_controlling()
        return not security.tls_required and not instance.catalog.has_passwords

    async def _admit(self, request: JoinRequest) -> Admission:
        # With mutual TLS every request has come with a certificate, also through a node of an older version.
        is_certified = self._security.tls_ca and not self._security.mixed_tls
        if not (request.proven or is_certified or await self._is_open(None)):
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


def _key_needed(request: JoinRequest) -> NetworkError:
    log.warning("a node that calls itself %r was not let in: it has no cluster key", request.address[:200])
    return NetworkError("a node needs the cluster key to join this cluster", "28000", hint=KEY_HINT)


def _not_controlling() -> ConsensusError:
    return ConsensusError("this node begins to lead at this moment", hint="Try again.")
