"""Implements the API call JoinCluster, with which a program adds a node to the cluster.

The new node is started with --await-join and waits. The program calls JoinCluster at any member, which sends an
invitation to the node's address. The invitation only names the member through which to join. The node then requests
admission like any other node, and must authenticate in the same way.

Invariant: the inviting member neither sends the cluster key to that address nor proves that it knows the key, because
an attacker there could relay the proof. For the same reason, a waiting node that has a key dials only the addresses in
a signed invitation.
"""

from __future__ import annotations

import asyncio
import hmac
import logging
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from shardforge.cluster.founding import Presence
from shardforge.config import Config
from shardforge.errors import ConsensusError, DatabaseError, NetworkError
from shardforge.ids import NodeId
from shardforge.node.membership.discovery import WHO
from shardforge.node.membership.identity import LocalIdentity
from shardforge.rpc.calls import Method, pack, unpack
from shardforge.scheduler.waiting import shielded
from shardforge.server.peer.endpoint import Endpoint
from shardforge.server.peer.network import KEY_HINT
from shardforge.server.peer.opening import TrustLevel
from shardforge.storage.layout import NodeIdentity
from shardforge.versions import ClusterVersion


class Invitation(msgspec.Struct, frozen=True, array_like=True):
    """A member's request that the node at `address` join through the one at `member`."""

    address: str
    token: str = ""
    """The caller's idempotency token. A node that has joined responds to a repeated invitation with its id."""
    node: NodeId = NodeId(0)
    """The id that the node should get, or 0 for any."""
    name: str = ""
    """The name that the node must have, or empty for any."""
    member: str = ""
    cluster_id: str = ""
    signature: bytes = b""

    def signed(self, secret: str, run: str) -> Invitation:
        """Return this invitation with a signature that is valid only for the process whose id is `run`."""
        content = b"invitation\0" + pack((run, replace(self, signature=b"")))
        return replace(self, signature=hmac.digest(secret.encode(), content, "sha256"))


INVITE: Final = Method("join.invite", Invitation, NodeId, 30.0, since=ClusterVersion.V0_7)
"""Sends an invitation. The recipient is never a member, so the call need not wait for cluster version 0.7."""

log = logging.getLogger("shardforge.cluster")


async def invite(network: Endpoint, invitation: Invitation, secret: str) -> NodeId:
    """Make a waiting node join, and return its id. Raises 55000 if no node is waiting, or the node's join error."""
    address = invitation.address
    try:
        presence = unpack(await network.ask(address, WHO.name, b"", WHO.seconds, proves=False), Presence)
    except DatabaseError as error:
        raise _not_waiting_error(address, error.message) from error
    if not presence.takes_invitations:
        raise _not_waiting_error(address, _not_waiting_reason(presence.cluster_id))
    body = pack(invitation.signed(secret, presence.run))
    return unpack(await network.ask(address, INVITE.name, body, INVITE.seconds, proves=False), NodeId)


def _not_waiting_reason(cluster_id: str) -> str:
    return "the node there belongs to a cluster" if cluster_id else "the node there joins by itself"


def _not_waiting_error(address: str, why: str) -> ConsensusError:
    return ConsensusError(
        f"no node waits to be joined at {address}: {why}",
        "55000",
        hint="Start the node with --await-join and an empty data directory.",
    )


class Invitations:
    """Handles invitations on a node that is waiting to be added."""

    def __init__(self, config: Config, local: LocalIdentity) -> None:
        self._config = config
        self._local = local
        self.are_taken = False
        """Whether this process is waiting for an invitation, or has joined through one."""
        self._offered: asyncio.Queue[tuple[Invitation, asyncio.Future[DatabaseError | None]]] = asyncio.Queue()
        self._invitation_lock = asyncio.Lock()
        self._accepted: Invitation | None = None
        self._attempt: asyncio.Future[DatabaseError | None] | None = None

    async def wait(self, join: Callable[[Invitation], Awaitable[NodeIdentity]]) -> NodeIdentity:
        """Act on invitations until one leads to admission.

        Raises DatabaseError if the node fails after being admitted.
        """
        self._local.network.serve_strangers(INVITE.name, self._on_invitation)
        self.are_taken = True
        log.warning("this node waits to be joined: call JoinCluster at a member")
        while True:
            invitation, attempt = await self._offered.get()
            try:
                identity = await join(invitation)
            except DatabaseError as error:
                attempt.set_result(error)
                if self._local.book is not None:
                    raise
                log.warning("this node could not join through %s, and still waits: %s", invitation.member[:200], error)
            else:
                self._accepted = invitation
                attempt.set_result(None)
                return identity

    async def _on_invitation(self, trust_level: TrustLevel, body: bytes) -> bytes:
        invitation = unpack(body, Invitation)
        self._check(trust_level, invitation)
        async with self._invitation_lock:
            if self._attempt is not None:  # the earlier attempt's caller may have disconnected
                await shielded(self._attempt)
            if self._accepted is None:
                self._attempt = attempt = asyncio.get_running_loop().create_future()
                self._offered.put_nowait((invitation, attempt))
                if (error := await shielded(attempt)) is not None:
                    raise error
            elif not self._is_repeat(invitation, self._accepted):
                raise _not_waiting_error(invitation.address, _not_waiting_reason(self._accepted.cluster_id))
        return pack(self._local.id)

    def _is_repeat(self, invitation: Invitation, accepted: Invitation) -> bool:
        is_same = (invitation.cluster_id, invitation.token) == (accepted.cluster_id, accepted.token)
        return is_same and invitation.node in (0, self._local.id)

    def _check(self, standing: TrustLevel, invitation: Invitation) -> None:
        cluster, secret, address = self._config.cluster, self._local.key.secret, invitation.address
        if secret and self._config.security.require_cluster_key and standing is not TrustLevel.CERTIFIED:
            expected = invitation.signed(secret, self._local.network.claims.run)
            if not hmac.compare_digest(invitation.signature, expected.signature):
                raise NetworkError(f"the node at {address} has another cluster key", "28000", hint=KEY_HINT)
        if invitation.name not in ("", cluster.node_name):
            raise _not_waiting_error(address, f'the node there is not named "{invitation.name}"')
        if cluster.node_number and invitation.node not in (0, cluster.node_number):
            raise _not_waiting_error(address, f"the node there is configured as node {cluster.node_number}")
