"""Creates shard boundaries at a tenant: before it for `shard split`, and on both sides for `tenant isolate`.

Isolation has no state of its own. It creates whichever of the two boundaries is missing, so a repetition continues
where an interrupted attempt stopped, under any controller.

The bounds of a tenant's span are no longer than the prefix of its keys, so they extend no key, and need none of the
checks in `controller.boundaries`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from shardforge.errors import ConsensusError, QueryError
from shardforge.ids import Bounds, NodeId, ShardId
from shardforge.node.agent import NodeAgent
from shardforge.node.controller.loop import ClusterController
from shardforge.node.controller.splits import AGAIN_SECONDS, SPLIT_SECONDS
from shardforge.ports import Clock
from shardforge.rpc.calls import Method
from shardforge.rpc.retry import Backoff, retry
from shardforge.server.authentication import SUPERUSER
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.sql.session.cluster.tenants import tenant_of
from shardforge.sql.session.session import Session
from shardforge.versions import ClusterVersion, too_early

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

FAILOVER_SECONDS = 120.0
"""For this long, an isolation is retried after a transient error, such as a change of the controller."""
BACKOFF = Backoff(0.2, 2.0)


class TenantName(NamedTuple):
    """A tenant as an operator names it."""

    database: str
    schema: str
    table: str
    texts: list[str]
    """The text of each column of the table's shard key."""


class Isolation(NamedTuple):
    """Where an isolated tenant is."""

    shards: list[tuple[ShardId, NodeId | None]]
    """Its shards in key order, with their leaders. Only a tenant above the size limit has several."""
    previous: ShardId
    """The shard before them, into which they can be merged."""


SPLIT_AT_TENANT = Method(
    "shard.split_at_tenant", TenantName, tuple[ShardId, ShardId], SPLIT_SECONDS, ClusterVersion.V0_7
)
"""Gives the old and the new shard."""
ISOLATE_ONCE = Method("tenant.isolate_once", TenantName, Isolation, 2 * SPLIT_SECONDS, ClusterVersion.V0_7)
ISOLATE = ISOLATE_ONCE._replace(name="tenant.isolate", seconds=FAILOVER_SECONDS + ISOLATE_ONCE.seconds)


class TenantBoundaries:
    """Accepts the requests on any node, and executes them on the controller. Its handlers raise DatabaseError."""

    def __init__(
        self,
        node: NodeId,
        peering: NodeAgent,
        clock: Clock,
        controller: Callable[[], ClusterController | None],
        instance: Callable[[], Instance | None],
    ) -> None:
        self._node = node
        self._peering = peering
        self._clock = clock
        self._controller = controller
        self._instance = instance
        peering.calls.answer(SPLIT_AT_TENANT, self._on_split)
        peering.calls.answer(ISOLATE, self._on_isolate)
        peering.calls.serve(ISOLATE_ONCE, self._on_isolate_once)

    async def _on_split(self, name: TenantName) -> tuple[ShardId, ShardId]:
        if not self._peering.gate.allows(SPLIT_AT_TENANT.since):
            raise too_early("a split at a shard key's value", SPLIT_AT_TENANT.since)
        if self._peering.controller_node() != self._node:  # checked second: an older release lacks the method
            return await self._peering.calls.to_controller(SPLIT_AT_TENANT, name)
        controller, (at, _) = await self._locate(name)

        async def find() -> ShardDescriptor:  # a new controller needs a moment to learn of the shards
            return controller.map.holding(at)

        shard = await retry(find, BACKOFF, self._clock, seconds=AGAIN_SECONDS)
        if shard.span.start == at:
            raise QueryError(f"shard {shard.id} already begins with this value", "22023")
        return shard.id, await controller.splitting.split(shard.id, at)

    async def _on_isolate(self, name: TenantName) -> Isolation:
        if not self._peering.gate.allows(ISOLATE.since):
            raise too_early("isolating a tenant", ISOLATE.since)
        attempt = partial(self._peering.calls.to_controller, ISOLATE_ONCE, name)
        return await retry(attempt, BACKOFF, self._clock, seconds=FAILOVER_SECONDS)

    async def _on_isolate_once(self, name: TenantName) -> Isolation:
        controller, (start, end) = await self._locate(name)
        await controller.splitting.ensure_boundary(start)
        await controller.splitting.ensure_boundary(end)
        own = [shard for shard in controller.map.shards if shard.span.overlaps(start, end)]
        previous = [shard.id for shard in controller.map.shards if shard.span.end == start]
        if not (controller.map.whole and previous and own[-1].span.end == end):
            raise ConsensusError("the tenant's shard is not known yet", hint="Try again in a moment.")
        return Isolation([(shard.id, controller.overview_of(shard.id).leader) for shard in own], previous[0])

    async def _locate(self, name: TenantName) -> tuple[ClusterController, Bounds]:
        """Return this node's controller, and the span of the tenant's keys."""
        (database, schema, table, texts), controller, instance = name, self._controller(), self._instance()
        if controller is None or instance is None:
            raise ConsensusError(f"node {self._node} does not serve at present", hint="Try again in a moment.")
        session = Session(instance, user=SUPERUSER, database=database)
        try:
            return controller, tenant_of(session.catalog.table(schema, table, ()), texts, session.settings).span
        finally:
            await session.close()
