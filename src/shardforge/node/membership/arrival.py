"""Decides at startup whether a node is already a member, joins, waits for an invitation, or founds a cluster.

A node with an identity on its disk keeps it. An empty node waits for an invitation if it is configured to. Otherwise it
probes its *seeds*, the configured addresses of other nodes, and joins their cluster or founds a new one (`discovery`).

A node would start serving alone if it has an empty disk and no seeds, or if its disk lists it as the only voter. That
is wrong if it really belongs to a larger cluster, and its disk was wiped or restored from an old copy. Members dial a
missing node twice per second, so such a node first listens for their calls. If any arrive, it joins that cluster
instead.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Final

from shardforge.cluster.admission import beyond_loopback, can_prove, is_exposed
from shardforge.cluster.founding import Presence, has_outgrown
from shardforge.config import Config, ConfigError, values
from shardforge.errors import NetworkError
from shardforge.ids import NodeId
from shardforge.node.agent import NodeAgent
from shardforge.node.membership.discovery import WHO, asking, find_cluster, survey
from shardforge.node.membership.identity import LocalIdentity
from shardforge.node.membership.invitation import Invitation, Invitations
from shardforge.node.membership.own_address import OwnAddress
from shardforge.ports import Clock
from shardforge.rpc.calls import pack
from shardforge.server.peer.network import KEY_HINT
from shardforge.server.peer.opening import TrustLevel
from shardforge.server.peer.outgoing import BACKOFF as REDIALLING
from shardforge.storage.layout import NodeIdentity

CALLERS_SECONDS: Final = REDIALLING.longest + 0.15
GREETING_SECONDS: Final = 0.05
"""The time that connections which were waiting for the node's start get to identify themselves."""
FOUNDING_HINT: Final = (
    "To found a cluster, give all nodes --certs (see `shardforge cert`),"
    " or the same --cluster-key-file. `(umask 077; openssl rand -hex 32 > cluster.key)` makes one."
)

log = logging.getLogger("shardforge.cluster")


class Arrival:
    """Determines the identity for one start of a node."""

    def __init__(
        self,
        config: Config,
        local: LocalIdentity,
        address: OwnAddress,
        clock: Clock,
        peering: Callable[[], NodeAgent | None],
    ) -> None:
        self._config = config
        self._seeds = sorted(local.seeds)
        self._local = local
        self._network = network = local.network
        self._ask = asking(network)
        self._address = address
        self._clock = clock
        self._peering = peering
        self._run = network.claims.run
        self._invitations = Invitations(config, local)
        network.serve_strangers(WHO.name, self._on_who)

    def _presence(self, seeds: list[str]) -> Presence:
        peering, network = self._peering(), self._network
        controller = None if peering is None else peering.controller_node()
        members = [] if peering is None else [node for node, _ in peering.book.nodes]
        observer = self._config.cluster.observer
        ids = network.cluster_id, network.node, controller or NodeId(0)
        claims, invited = network.claims, self._invitations.are_taken
        return Presence(self._run, seeds, observer, *ids, members, claims.own, invited, claims.born_us)

    async def _on_who(self, trust_level: TrustLevel, _body: bytes) -> bytes:
        """Describe this node to a caller of `WHO`.

        Only nodes that have no cluster yet compare seed lists, so a member hides its list from unauthenticated callers.
        """
        is_hidden = trust_level is TrustLevel.UNKNOWN and bool(self._network.cluster_id)
        return pack(self._presence([] if is_hidden else self._seeds))

    async def identity(self, known: NodeIdentity | None, listening_since: float | None) -> NodeIdentity:
        """Return the node's identity, joining or founding a cluster if necessary. Raises DatabaseError.

        `known` is the identity on its disk. `listening_since` is when its address was opened, or None if no member can
        have dialled it.
        """
        local, seeds = self._local, self._seeds
        if local.machine is not None:
            return known or await self._join(seeds)
        if known is None and (self._config.cluster.await_join or len(seeds) > 1):
            self._check_proof()  # fail now instead of waiting in vain
        if known is None and self._config.cluster.await_join:
            return await self._invitations.wait(self._accept)
        if listening_since is not None and (local.votes_alone() if known else not seeds):
            callers = await self._callers(listening_since)
            seeds = await self._outgrown_by(known, [*seeds, *callers]) if known else callers
            if seeds and known:
                local.put_aside()
                known = None
            elif seeds:
                log.warning("members of a cluster look for a node at this address, so this one joins them")
        if known is not None:
            if local.stored_address() in self._seeds:
                self._address.note_listed(local.stored_address())
            return known
        if seeds:
            decision = await find_cluster(self._ask, self._presence(seeds), self._clock)
            if decision.listed:
                self._address.note_listed(decision.listed)
            if decision.members:
                return await self._join(decision.members)
            self._check_others_can_join()
        return local.found()

    async def _callers(self, listening_since: float) -> list[str]:
        """The addresses of the members that have dialled this node."""
        waited = self._clock.monotonic_ns() / 1e9 - listening_since
        await self._clock.sleep(max(CALLERS_SECONDS - waited, GREETING_SECONDS))
        if self._network.greetings_failed and not self._network.callers:  # they had timed out, and will redial
            await self._clock.sleep(CALLERS_SECONDS)
        return sorted(self._network.callers)

    async def _outgrown_by(self, known: NodeIdentity, addresses: Sequence[str]) -> list[str]:
        answers, _ = await survey(self._ask, set(addresses))
        members = self._local.disk.identity.members
        return sorted(at for at, one in answers.items() if has_outgrown(one, known.cluster_id, self._local.id, members))

    def _check_proof(self) -> None:
        """Raise 28000 if this node is beyond loopback without a key or certificate to authenticate a cluster with."""
        if is_exposed(self._config.cluster) and not can_prove(self._config.security, self._local.key.secret):
            raise NetworkError(
                "a node beyond loopback needs the cluster key or a certificate to join a cluster",
                "28000",
                hint=f"{KEY_HINT} {FOUNDING_HINT}",
            )

    def _check_others_can_join(self) -> None:
        security = self._config.security
        closed = security.password or security.password_file or security.tls_required or beyond_loopback(self._seeds)
        if closed and not can_prove(security, self._local.key.secret) and len(self._seeds) > 1:
            raise ConfigError(
                "with a password, with TLS or beyond loopback, the other nodes could not join this one",
                hint=FOUNDING_HINT,
            )

    async def _accept(self, invitation: Invitation) -> NodeIdentity:
        try:
            self._address.note_listed(values.address(invitation.address))
            member = values.address(invitation.member)
        except ValueError:
            raise NetworkError("an invitation has a malformed address", "08P01") from None
        return await self._join([member], invitation.node)

    async def _join(self, members: Sequence[str], requested_id: int = 0) -> NodeIdentity:
        if self._local.machine is None:  # a machine's other processes use the key of its first one
            self._check_proof()
        await self._address.locate(members)
        return await self._local.join(members, self._address(), requested_id)
