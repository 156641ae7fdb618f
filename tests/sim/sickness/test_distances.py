"""Leases follow the round trips, and still end before anybody else can lead."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from shardforge.raft.state import Raft
from shardforge.shard.log import consensus
from shardforge.shard.replica.replica import Replica
from shardforge.shard.replica.sleep import Sleep
from shardforge.sim.sickness import make_rows, writes_at
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, now, run_scene, until


def has_lease(replica: Replica) -> bool:
    return replica.lease_until_us(replica.group.now_us()) > replica.group.now_us()


async def move_apart(cluster: Cluster, seconds: float) -> None:
    cluster.world.distances.update({node.id: seconds for node in cluster.nodes})
    await asyncio.sleep(5)
    await until(lambda: all(replica.group.asleep for node in cluster.nodes for replica in node.host.replicas[1:]), 40)
    await asyncio.sleep(4 * seconds)


@given_by(run_scene)
async def test_far_nodes_keep_their_leases_awake_and_asleep_and_survive_the_controller(cluster: Cluster) -> None:
    await make_rows(cluster[1])
    await move_apart(cluster, 0.2)
    for _ in range(100):
        assert all(map(has_lease, cluster[1].host.replicas))
        await asyncio.sleep(0.013)
    instances = [node.instance for node in cluster.nodes[1:]]
    await cluster.crash(1)
    assert await writes_at(cluster.nodes[1:], 20, most=2) == [2, 2]
    assert [node.instance for node in cluster.nodes[1:]] == instances


@given_by(run_scene, shards=1)
async def test_far_nodes_keep_their_sessions_through_a_long_election_unless_they_are_isolated(cluster: Cluster) -> None:
    await move_apart(cluster, 0.2)
    instances = [node.instance for node in cluster.nodes[1:]]
    cluster.cut(1)
    cluster.hold("raft", count=None)
    await asyncio.sleep(13)
    assert [node.instance for node in cluster.nodes] == [None, *instances]


async def a_long_lease_runs_out(cluster: Cluster, *, shard: int, restart: bool) -> None:
    """The links become quick, so the leader gets a whole long promise, and the others could elect at once."""
    await move_apart(cluster, 0.35)
    leader = cluster.leader_of(shard)
    replica, others = cluster[leader].host.find(shard), [node.id for node in cluster.nodes if node.id != leader]
    assert replica.group.asleep == bool(shard)
    cluster.world.distances.clear()
    await asyncio.sleep(0.4)
    cluster.cut(leader)
    cluster.pause(leader)  # or it would step down by itself
    began = now()
    for node in others:
        if restart:
            await cluster.crash(node)
            cluster[node].start()
        cluster[node].host.surroundings.round_trip_ticks = 0
        cluster[node].host._on_lost(leader)

    def is_replaced() -> bool:
        return any(cluster[node].host.find(shard).group.raft.role.name == "LEADER" for node in others)

    while has_lease(replica):
        assert not is_replaced(), "two leaders"
        await asyncio.sleep(0.05)
    assert now() - began > 0.9
    await until(is_replaced)


@pytest.mark.parametrize(("shard", "restart"), [(0, False), (1, False), (0, True)])
def test_nobody_else_leads_during_a_long_lease(shard: int, restart: bool) -> None:
    run_scene(partial(a_long_lease_runs_out, shard=shard, restart=restart))


MUTANTS = {
    "a follower does not keep its longer promise": (
        (Raft.promise, "self.now_us + self.promised_us", "self.now_us + timeout"),
        0,
        False,
    ),
    "nor does one that sleeps": ((Sleep._on_beat, "now_us + longer_us", "now_us"), 1, False),
    "a restart forgets it": ((consensus.make_node, "surroundings.promised_until_us", "0"), 0, True),
}


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_build_is_noticed(name: str) -> None:
    mutant, shard, restart = MUTANTS[name]
    with mutated(*mutant), pytest.raises(AssertionError, match="two leaders"):
        run_scene(partial(a_long_lease_runs_out, shard=shard, restart=restart))
