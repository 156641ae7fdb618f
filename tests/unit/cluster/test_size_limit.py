"""The size that splits a shard, and the share of the bytes that machines get of a few large shards."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from shardforge.cluster import rebalance
from shardforge.cluster.liveness import LivenessSnapshot
from shardforge.cluster.members import Member
from shardforge.cluster.placement import ShardState, View
from shardforge.cluster.rebalance import Balance, byte_moves, movable, projected_bytes
from shardforge.cluster.size_limit import LowestLimit, size_limit
from shardforge.ids import NodeId, ShardId
from shardforge.raft.messages import ConfState

GB = 1 << 30


def members_of(machines: int, processes: int) -> list[Member]:
    return [
        Member(NodeId(100 * machine + process), "", machine=NodeId(100 * machine) if process else None)
        for machine in range(1, machines + 1)
        for process in range(processes)
    ]


def view(machines: int, processes: int = 1, down: frozenset[int] = frozenset()) -> View:
    members = members_of(machines, processes)
    return View(members, LivenessSnapshot(frozenset(one.id for one in members) - down, down, down), 3)


def shards_of(sizes: list[int], process: int = 0) -> list[ShardState]:
    members = ConfState(voters=(100 + process, 200 + process, 300 + process))
    return [ShardState(ShardId(number), members, NodeId(100 + process), size) for number, size in enumerate(sizes, 1)]


@pytest.mark.parametrize(
    ("seen", "data", "configured", "disks", "limit"),
    [
        (view(3), 50, 64, {}, 64),
        (view(3, 8), 50, 64, {100: 1000}, 64),
        (view(3), 50, 64, {100: 1000, 200: 100}, 25),
        (view(3), 50, 64, {900: 100}, 64),
        (view(3), 1, 64, {100: 2}, 1),
        (view(4), 48, 64, {}, 12),
        (view(4, down=frozenset({400})), 48, 64, {}, 12),
        (view(6, 2), 48, 64, {}, 8),
        (view(6), 2, 64, {}, 1),
        (view(6), 48, 2, {}, 2),
        (view(6), 48, 0.25, {100: 2}, 0.25),
    ],
)
def test_the_limit_is_the_configured_one_unless_a_disk_or_further_machines_need_less(
    seen: View, data: int, configured: float, disks: dict[int, int], limit: float
) -> None:
    totals = {NodeId(node): size * GB for node, size in disks.items()}
    assert size_limit(seen, shards_of([data * GB]), int(configured * GB), totals) == limit * GB


def test_a_controller_that_does_not_know_all_shards_takes_no_share_for_small() -> None:
    assert size_limit(view(6), [], 64 * GB, {}) == 64 * GB


def settled(seen: View, shards: list[ShardState]) -> list[ShardState]:
    """The shards when nothing moves any more."""
    by_id = {shard.id: shard for shard in shards}
    for _ in range(3 * len(shards)):
        moves = byte_moves(seen, by_id.values(), projected_bytes(by_id.values(), {}, seen.able), Balance(0.2), 4)
        if not moves:
            return list(by_id.values())
        for shard, source, target in moves:
            voters = tuple(target if node == source else node for node in by_id[shard].members.voters)
            by_id[shard] = by_id[shard]._replace(members=ConfState(voters=voters))
    raise AssertionError("the replicas keep moving")


@pytest.mark.parametrize("processes", [1, 2, 4, 8])
@pytest.mark.parametrize("machines", [4, 5, 6, 9])
def test_machines_that_join_get_their_share_of_a_few_large_shards(machines: int, processes: int) -> None:
    seen, random = view(machines, processes), Random(machines * processes)
    for _ in range(10):
        sizes = [random.randint(10, 60) * GB for _ in range(random.randint(1, 3))]
        while max(sizes) > size_limit(seen, shards_of(sizes), 64 * GB, {}):
            whole = sizes.pop(sizes.index(max(sizes)))
            lower = int(whole * random.uniform(0.45, 0.55))
            sizes += [lower, whole - lower]
        held: Counter[int] = Counter()
        for shard in settled(seen, shards_of(sizes, processes - 1)):
            held.update({node // 100: shard.size_bytes for node in shard.members.voters})
        due = 3 * sum(sizes) / machines
        assert len(sizes) <= 2 * machines + 3
        assert all(0.65 * due < held[machine] < 1.35 * due for machine in range(1, machines + 1)), (held, due)


def test_a_process_that_starts_again_moves_nothing() -> None:
    shards = settled(view(4, 8), shards_of([12 * GB] * 4, 7))
    for silent in view(4, 8).able:
        seen = View(members_of(4, 8), LivenessSnapshot(view(4, 8).able - {silent}, frozenset(), frozenset()), 3)
        assert not byte_moves(seen, movable(seen, shards, ()), projected_bytes(shards, {}, seen.able), Balance(0.2), 4)


def test_machines_within_their_band_cost_no_search(monkeypatch: pytest.MonkeyPatch) -> None:
    seen = view(4, 2)
    monkeypatch.setattr(rebalance._Scales, "_fitting_machines", None)
    held = {node: (112 if node < 300 else 88) * GB for node in seen.able}
    assert not byte_moves(seen, shards_of([GB]), held, Balance(0.2), 4)


def test_shards_merge_by_the_lowest_limit_of_the_last_week() -> None:
    lowest = LowestLimit()
    assert [lowest.after(limit, day * 86400) for day, limit in enumerate([5, 3, 20, 4, 20])] == [5, 3, 3, 3, 3]
    assert [lowest.after(20, day * 86400) for day in (9, 11)] == [4, 20]
