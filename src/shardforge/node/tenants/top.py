"""Ranks tenants by load and by size, from a sample of every node. The node that receives the request does this."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from heapq import nlargest
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from shardforge.encoding.keys import prefix_end
from shardforge.errors import ConsensusError, DatabaseError, QueryError
from shardforge.ids import NodeId, ShardId
from shardforge.node.agent import NodeAgent
from shardforge.node.tenants.names import NAMING_SECONDS, Name, TenantFinder, name_of
from shardforge.node.tenants.samples import SAMPLE, TENANT_KEYS, Mark, NodeSample
from shardforge.rpc.calls import Method
from shardforge.scheduler.yielding import run_preemptible
from shardforge.shard.state.descriptor import ShardDescriptor, Span, tiles
from shardforge.versions import ClusterVersion, too_early

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

LIMIT_MAX = 100


class RankedTenant(msgspec.Struct, frozen=True):
    """One line of a ranking. Its texts are those of a `Name`."""

    value: str
    table: str
    database: str
    amount: float
    """Requests per second, or bytes."""
    share: float
    """The fraction of the amount of all tables with a shard key."""
    shards: list[tuple[ShardId, NodeId | None]]
    """The shards that hold the tenant, with their leaders."""


class TopTenants(msgspec.Struct, frozen=True):
    """Both rankings, and what they lack."""

    busiest: list[RankedTenant]
    largest: list[RankedTenant]
    silent_nodes: list[NodeId]
    """The nodes whose load is missing."""
    unweighed_shards: list[ShardId]
    """The shards whose data is missing."""


TOP = Method("tenant.top", int, TopTenants, SAMPLE.seconds + NAMING_SECONDS + 10, ClusterVersion.V0_7)
"""Takes the length of each ranking."""


class _Shard(NamedTuple):
    id: ShardId
    span: Span
    leader: NodeId | None


class _Sum(NamedTuple):
    """The marks of one tenant."""

    amount: float
    share: float
    prefix: bytes
    key: bytes
    """The key of its heaviest mark."""


class TenantRanking:
    """Answers `TOP`. `status` returns the cluster's status document."""

    def __init__(
        self,
        peering: NodeAgent,
        status: Callable[[], Awaitable[dict[str, Any]]],
        instance: Callable[[], Instance | None],
    ) -> None:
        self._peering = peering
        self._status = status
        self._instance = instance
        peering.calls.answer(TOP, self._on_top)

    async def _on_top(self, limit: int) -> TopTenants:
        if not self._peering.gate.allows(TOP.since):
            raise too_early("ranking tenants", TOP.since)
        if not 1 <= limit <= LIMIT_MAX:
            raise QueryError(f"the limit must be between 1 and {LIMIT_MAX}", "22023")
        instance = self._instance()
        if instance is None:
            raise ConsensusError("this node does not serve at present", hint="Try again in a moment.")
        status = await self._status()
        listed = [_shard_of(shard) for shard in status["shards"]]
        # Without the controller, the status lists only this node's shards, and the others could not even be reported.
        if not tiles(ShardDescriptor(shard.id, shard.span) for shard in listed):
            raise ConsensusError("not every shard is known yet", hint="Try again in a moment.")
        nodes: list[NodeId] = [node["id"] for node in status["nodes"]]
        answers = await asyncio.gather(*map(self._sample_of, nodes))
        samples = [sample for sample in answers if sample is not None]

        shards = [shard for shard in listed if shard.span.overlaps(*TENANT_KEYS)]
        # A shard counts once and with its listed span, even if it changed its leader or was split meanwhile.
        weighed = {(shard, span): marks for sample in samples for shard, span, marks in sample.sizes}
        sizes = {shard.id: weighed.get((shard.id, shard.span.bounds)) for shard in shards}

        finder = await run_preemptible(TenantFinder, instance.catalog)
        busiest = await run_preemptible(_heaviest, finder, [sample.load for sample in samples], limit)
        largest = await run_preemptible(_heaviest, finder, [marks or [] for marks in sizes.values()], limit)
        keys = {one.prefix: one.key for one in (*largest, *busiest)}
        holders = [await run_preemptible(finder.holders_of, prefix, key) for prefix, key in keys.items()]
        found = await asyncio.gather(*[name_of(instance, *one) for one in zip(keys, holders, strict=True)])
        names = dict(zip(keys, found, strict=True))
        return TopTenants(
            [_ranked(one, names, shards) for one in busiest],
            [_ranked(one, names, shards) for one in largest],
            [node for node, answer in zip(nodes, answers, strict=True) if answer is None],
            [shard for shard, marks in sizes.items() if marks is None],
        )

    async def _sample_of(self, node: NodeId) -> NodeSample | None:
        try:
            return await self._peering.calls.to(node, SAMPLE, None)
        except DatabaseError:
            return None


def _shard_of(status: Mapping[str, Any]) -> _Shard:
    return _Shard(status["id"], Span(bytes.fromhex(status["start"]), bytes.fromhex(status["end"])), status["leader"])


def _heaviest(finder: TenantFinder, samples: Sequence[Sequence[Mark]], limit: int) -> list[_Sum]:
    """Sum the marks by tenant. A mark without a tenant, such as a dropped table's, adds only to the total."""
    amounts: dict[bytes, float] = {}
    heaviest: dict[bytes, tuple[float, bytes]] = {}
    total = 0.0
    for marks in samples:
        for key, weight in marks:
            total += weight
            if weight and (prefix := finder.prefix_of(key)) is not None:
                amounts[prefix] = amounts.get(prefix, 0.0) + weight
                heaviest[prefix] = max(heaviest.get(prefix, (0.0, b"")), (weight, key))
    first = nlargest(limit, amounts, key=amounts.__getitem__)
    return [_Sum(amounts[prefix], amounts[prefix] / total, prefix, heaviest[prefix][1]) for prefix in first]


def _ranked(tenant: _Sum, names: Mapping[bytes, Name], shards: Sequence[_Shard]) -> RankedTenant:
    start, end = tenant.prefix, prefix_end(tenant.prefix)
    own = [(shard.id, shard.leader) for shard in shards if shard.span.overlaps(start, end)]
    return RankedTenant(*names[tenant.prefix], tenant.amount, tenant.share, own)
