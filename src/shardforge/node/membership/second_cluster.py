"""Stops a node that has mistakenly founded a cluster at the address of another cluster's member.

Suppose that a cluster's first node restarts with an empty disk while the other members are down. It cannot distinguish
that from a first start, so it founds a second cluster. When the members return and dial it, it discovers the mistake,
stops permanently and keeps its data. If their calls do not prove the mistake, for example because they are
unauthenticated, the node keeps running. It then alerts the operator through a background job that fails, and so shows
up in the status, for as long as the calls continue.

Invariant: an unauthenticated caller can never stop a node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from shardforge.cluster.founding import is_second_cluster
from shardforge.cluster.members import machine_count
from shardforge.config import SecurityConfig
from shardforge.errors import ConsensusError
from shardforge.node.agent import NodeAgent
from shardforge.node.membership.discovery import WHO, survey
from shardforge.node.membership.takeover import Claimant
from shardforge.ports import Clock
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.server.peer.endpoint import Endpoint
from shardforge.server.peer.opening import TrustLevel

QUIET_NS: Final = 20 * 10**9
"""The calls are considered over after this long without one. Members redial much sooner."""


class ForeignCalls:
    """Tracks the calls that one node receives from members of other clusters."""

    def __init__(
        self,
        network: Endpoint,
        peering: NodeAgent,
        clock: Clock,
        security: SecurityConfig,
        claimant: Claimant,
        start_job: Callable[[Job], asyncio.Task[None]],
    ) -> None:
        self._network = network
        self._peering = peering
        self._clock = clock
        # Without a configured key or certificate, callers cannot authenticate. Believe those that the access rules
        # would trust as this node's superuser anyway.
        self._min_trust = TrustLevel.PROVEN if security.cluster_key_file or security.tls_ca else TrustLevel.TRUSTED
        self._founder = claimant.has_founded
        self._has_founded_here = claimant.has_founded and not claimant.has_moved
        self._start_job = start_job
        self._caller, self._called_ns = "", 0
        self._alarm: asyncio.Task[None] | None = None

    async def objection(self) -> str:
        """Return why this node must stop, based on the calls since the last check, or "" if it need not."""
        network, book = self._network, self._peering.book
        self._raise_alarm()
        callers, network.foreign_callers = network.foreign_callers, {}
        trusted = {address: cluster for address, (cluster, standing) in callers.items() if standing >= self._min_trust}
        if not trusted:
            return ""
        ask = partial(network.ask, method=WHO.name, body=b"", timeout=WHO.seconds, proves=False)
        responses, _ = await survey(ask, trusted)
        # `machines_ever` also counts machines that have left. It is set only in a book from the controller.
        is_alone = book.machines_ever == 1 and machine_count(book.members) <= 1
        for address, caller in sorted(responses.items()):
            is_mistake = is_second_cluster(caller, self._has_founded_here, network.claims.born_us, is_alone=is_alone)
            if caller.cluster_id == trusted[address] and is_mistake:
                return (
                    f"it has founded a second cluster with an empty data directory, and the node at {address} expects"
                    " a member of the first one here. What was written since is kept in this directory"
                )
        return ""

    def _raise_alarm(self) -> None:
        caller, self._network.last_foreign_caller = self._network.last_foreign_caller, ""
        if caller and self._founder:
            self._caller, self._called_ns = caller, self._clock.monotonic_ns()
            if self._alarm is None or self._alarm.done():
                self._alarm = self._start_job(Job("second cluster", Lifetime.PROCESS, self._require_quiet, None))

    async def _require_quiet(self) -> None:
        if self._clock.monotonic_ns() - self._called_ns < QUIET_NS:
            raise ConsensusError(
                f"a node of another cluster, which gives its address as {self._caller!r}, expects a member here."
                " If this node has lost its disk, it has founded a second cluster: stop it, and join the first one"
            )
