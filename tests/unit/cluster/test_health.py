"""Which replicas count as one, and why the others do not."""

from __future__ import annotations

from shardforge.cluster.health import BEHIND_SECONDS, GroupState, Health, ReplicaState
from shardforge.ids import NodeId, ShardId

SHARD = ShardId(1)
ONE, TWO, THREE = NodeId(1), NodeId(2), NodeId(3)
ALL = (ONE, TWO, THREE)


def group(applied: int, *replicas: ReplicaState) -> dict[ShardId, GroupState]:
    return {SHARD: GroupState(applied, ALL, dict(zip(ALL, replicas, strict=False)))}


def test_a_replica_that_keeps_up_is_well_however_many_entries_it_lacks() -> None:
    health = Health()
    for second in range(100):
        applied = 1000 * second
        lagging = ReplicaState(max(1, applied - 5000))
        assert health.tick(group(applied, ReplicaState(applied), lagging, lagging), ALL, float(second)) == []
    assert not health.problems


def test_a_replica_that_stands_still_is_behind_after_a_while_and_well_again_when_it_has_caught_up() -> None:
    health = Health()
    still, well = ReplicaState(7), ReplicaState(100)
    assert health.tick(group(100, well, well, still), ALL, 0.0) == []
    assert health.tick(group(100, well, well, still), ALL, BEHIND_SECONDS) == []
    assert health.tick(group(100, well, well, still), ALL, BEHIND_SECONDS + 1) == [
        "shard 1, node 3: behind for 11 s, by 93 entries"
    ]
    assert health.tick(group(100, well, well, still), ALL, BEHIND_SECONDS + 2) == [], "how far is no news"
    assert health.tick(group(100, well, well, well), ALL, BEHIND_SECONDS + 3) == ["shard 1, node 3: healthy again"]
    assert not health.problems


def test_stopped_damaged_and_silent_replicas_are_told_with_their_reasons() -> None:
    health = Health()
    replicas = ReplicaState(5, failure="a sync failed"), ReplicaState(5, "stopped", "000009.sst"), ReplicaState(5)
    health.tick(group(5, *replicas), (ONE, TWO), 0.0)
    assert health.problems == {
        SHARD: {
            ONE: "stopped: a sync failed",
            TWO: "damaged, to be rebuilt: 000009.sst",
            THREE: "the node does not answer",
        }
    }


def test_a_replica_that_is_still_being_copied_is_no_problem() -> None:
    health = Health()
    for second in range(60):
        assert health.tick(group(100, ReplicaState(100), ReplicaState(100), ReplicaState(0)), ALL, second) == []


def test_a_lone_leader_that_applies_nothing_of_its_log_is_named() -> None:
    health = Health()

    def tick(applied: int, last: int, now: float) -> list[str]:
        return health.tick({SHARD: GroupState(applied, (ONE,), {ONE: ReplicaState(applied, last=last)})}, (ONE,), now)

    assert tick(7, 7, 0) == tick(7, 7, 100) == tick(7, 9, 200) == tick(8, 12, 209) == tick(8, 12, 218) == []
    assert tick(8, 12, 220) == ["shard 1, node 1: has applied nothing for 11 s; 4 entries wait"]
    assert tick(9, 12, 221) == ["shard 1, node 1: healthy again"]


def test_a_node_that_is_lost_and_comes_back_makes_two_events_however_many_shards_it_has() -> None:
    health, well = Health(), ReplicaState(100)

    def tick(now: float, alive: tuple[NodeId, ...], caught_up: int) -> list[str]:
        third = {ShardId(n): well if n < caught_up else ReplicaState(7) for n in range(300)}
        groups = {shard: GroupState(100, ALL, {ONE: well, TWO: well, THREE: one}) for shard, one in third.items()}
        return health.tick(groups, alive, now)

    assert tick(0, (ONE, TWO), 0) == ["node 3 does not answer"]
    assert tick(1, (ONE, TWO), 0) == []
    assert tick(60, ALL, 100) == ["node 3 answers again"]
    assert len(health.problems) == 200, "those that are behind still count"
    assert tick(61, ALL, 200) == tick(62, ALL, 300) == []
    assert not health.problems
    assert tick(63, (ONE, TWO), 300) == ["node 3 does not answer"]
