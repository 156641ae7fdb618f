"""Where a cluster's processes, shards and leaders are."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Mapping, Sequence
from itertools import count, product
from typing import Final, NamedTuple

from bench.cores.shapes import Shape
from shardforge.cluster.members import Member
from shardforge.cluster.placement import META_VOTERS
from shardforge.cluster.reserving import reservations_of
from shardforge.encoding.keys import BUCKETS, bucket_boundary, colocated_boundary, shard_key_prefix
from shardforge.ids import META_SHARD, STAND_IN, NodeId, ShardId
from shardforge.shard.state.descriptor import KEY_SPACE_END, META_START, ShardDescriptor, Span
from shardforge.sql.types.oids import INT4

REPLICAS: Final = 3
_RANGES_START: Final = b"r"


class Layout(NamedTuple):
    members: Sequence[Member]
    shards: Sequence[ShardDescriptor]
    """In key order."""
    leaders: Mapping[ShardId, NodeId]

    @property
    def reserved(self) -> tuple[NodeId, ...]:
        """The processes that the product keeps free of clients and rows."""
        return reservations_of(self.members, self.shards[-1].voters, REPLICAS).reserved

    def tenants(self, each: int) -> dict[NodeId, list[int]]:
        """Integer shard keys by their leader, so many for each shard that holds tenants."""
        starts = [shard.span.start for shard in self.shards if shard.span.start < bucket_boundary(0)]
        room, found, keys = [each] * len(starts), defaultdict(list), count(1)
        while any(room):
            key = next(keys)
            at = bisect_right(starts, shard_key_prefix((key,), (INT4,))) - 1
            if room[at]:
                room[at] -= 1
                found[self.leaders[self.shards[at].id]].append(key)
        return dict(found)


def tenant_starts(shards: int) -> list[bytes]:
    """The first keys of so many shards with equal shares of the tenants."""
    return [b"", *(colocated_boundary(at * 0x10000 // shards) for at in range(1, shards))]


def even_layout(shape: Shape) -> Layout:
    """The best layout that the controller's balancing could reach, on three or more machines.

    The product's rule decides which processes are reserved, and which machines run a stand-in. Each other process leads
    an equal shard of tenants, and a shard of hash buckets as long as there are buckets left. The tables without a shard
    key have one further shard.
    """
    firsts = [NodeId(number) for number in range(1, shape.machines + 1)]
    meta_voters = tuple(firsts[: META_VOTERS if shape.machines >= META_VOTERS else REPLICAS])
    members = [Member(first, "") for first in firsts]
    for process, first in product(range(2, shape.processes + 1), firsts):
        members.append(Member(NodeId(len(members) + 1), "", machine=first, process=process))
    for first in reservations_of(members, meta_voters, REPLICAS).hosts:
        members.append(Member(NodeId(len(members) + 1), "", machine=first, process=STAND_IN))

    reserved = reservations_of(members, meta_voters, REPLICAS).reserved
    machines = [[one.id for one in members if one.first == first and one.id not in reserved] for first in firsts]
    carriers = [node for row in zip(*machines, strict=True) for node in row]  # neighbours are on different machines
    hashed = min(len(carriers), BUCKETS)
    starts = [
        *zip(tenant_starts(len(carriers)), count()),
        *((bucket_boundary(at * BUCKETS // hashed), at * len(carriers) // hashed) for at in range(hashed)),
        (_RANGES_START, len(carriers) - 1),
    ]
    ends = [start for start, _ in starts[1:]] + [META_START]
    shards, leaders = [], {META_SHARD: firsts[0]}
    for number, (start, at), end in zip(map(ShardId, count(1)), starts, ends, strict=False):
        voters = sorted(carriers[(at + step) % len(carriers)] for step in range(REPLICAS))
        shards.append(ShardDescriptor(number, Span(start, end), voters=tuple(voters)))
        leaders[number] = carriers[at]
    shards.append(ShardDescriptor(META_SHARD, Span(META_START, KEY_SPACE_END), voters=meta_voters))
    return Layout(members, shards, leaders)
