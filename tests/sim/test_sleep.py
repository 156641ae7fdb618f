"""Idle groups sleep and keep their leases. They wake for work, and when a node is lost."""

from __future__ import annotations

import asyncio
from collections import Counter
from functools import partial
from unittest.mock import patch

import pytest

from shardforge.node.agent import REPORT
from shardforge.node.reports import Poll
from shardforge.raft import sleep as rules
from shardforge.raft.messages import MessageKind
from shardforge.shard.calls.reads import Close
from shardforge.shard.leader.orphans import Orphans
from shardforge.shard.replica.replica import Replica
from shardforge.shard.replica.sleep import WAKES_PER_TICK, Sleep
from shardforge.shard.transport.wire import decode_frame
from shardforge.sim.network import RAFT, Parcel
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, SceneClient, run_scene, until

MANY = 24


def replicas(cluster: Cluster, *nodes: int) -> list[Replica]:
    return [one for node in nodes or (1, 2, 3) for one in cluster[node].host.replicas if one.id]


async def asleep(cluster: Cluster, *nodes: int) -> None:
    await until(lambda: all(one.group.asleep for one in replicas(cluster, *nodes)))
    await asyncio.sleep(0.3)  # the last heartbeats count no more


async def at_rest(cluster: Cluster) -> SceneClient:
    client = await cluster.session(2)
    await client.run("CREATE TABLE t (id int PRIMARY KEY)")
    await asleep(cluster)
    return client


def has_lease(replica: Replica) -> bool:
    return replica.lease_until_us(replica.group.now_us()) > replica.group.now_us()


@given_by(run_scene, shards=MANY)
async def test_sleeping_groups_send_nothing_and_only_a_write_wakes_one(cluster: Cluster) -> None:
    client = await at_rest(cluster)
    parcels: list[Parcel] = []
    cluster.world.watchers.append(parcels.append)
    for _ in range(30):
        await asyncio.sleep(0.033)
        assert all(map(has_lease, replicas(cluster, 1)))
    sent = [one for parcel in parcels if parcel.method == RAFT for one in decode_frame(parcel.body).raft]
    assert {shard for shard, _ in sent} == {0}
    assert 0 < sum(message.kind is MessageKind.BEAT for _, message in sent) <= 2 * 21
    assert await client.value("SELECT count(*) FROM t") == 0
    await client.run(f"INSERT INTO t VALUES ({cluster.ids_in(5)[0]})")
    assert {one.id for one in replicas(cluster) if not one.group.asleep} == {5}
    await asleep(cluster)


@given_by(run_scene, shards=MANY)
async def test_rounds_are_left_out_at_rest_until_something_changes(cluster: Cluster) -> None:
    client = await at_rest(cluster)
    await asyncio.sleep(6)
    controller, calls = cluster[1].controller, []
    since = controller.lull.since
    cluster.world.watchers.append(lambda parcel: calls.append(isinstance(parcel.call, Close) and not parcel.is_answer))
    await asyncio.sleep(4)
    assert controller.lull.since == since is not None
    assert sum(calls) <= 4 * (MANY + 1)
    calls.clear()
    await client.run("CREATE ROLE somebody")
    await until(lambda: any(calls), 1)
    applied = controller.overview_of(5).applied
    await client.run(f"INSERT INTO t VALUES ({cluster.ids_in(5)[0]})")
    assert controller.overview_of(5).applied > applied
    await asleep(cluster)
    await asyncio.sleep(5)
    await cluster.crash(3)
    await until(lambda: len(controller.health.problems) > MANY, 3)


async def still(cluster: Cluster, *nodes: int) -> None:
    await asyncio.sleep(6)
    await until(lambda: all(cluster[node].host.stillness for node in nodes))
    await asyncio.sleep(1)


@pytest.mark.parametrize("nodes", [(1, 2, 3), (2, 3)], ids=["all nodes", "after a crash"])
@given_by(run_scene, shards=MANY)
async def test_still_nodes_send_five_beats_a_second_and_do_no_work_for_each_shard(cluster: Cluster, *, nodes) -> None:
    await at_rest(cluster)
    if 1 not in nodes:
        await cluster.crash(1)
    await asyncio.sleep(10)
    await still(cluster, *nodes)
    parcels: list[Parcel] = []
    cluster.world.watchers.append(parcels.append)
    with patch.object(Orphans, "tick") as tick:
        await asyncio.sleep(3)
    assert all(one.group.asleep for one in replicas(cluster, *nodes))
    assert tick.call_count <= MANY
    sent = [one for parcel in parcels if parcel.method == RAFT for _, one in decode_frame(parcel.body).raft]
    assert max(Counter((one.sender, one.to) for one in sent if one.kind is MessageKind.BEAT).values()) <= 16
    node, other = cluster[cluster.controller], max({*nodes} - {cluster.controller})
    last, calls = node.controller.reports[other], node.controller._peering.calls
    answer = await node.begin(calls.to(other, REPORT, Poll(last.book, None, last.edition)))
    assert (len(answer.shards), len(last.shards)) == (1, MANY + 1)


@given_by(run_scene, shards=MANY)
async def test_a_still_node_gets_a_lapsed_lease_back_in_one_round_trip(cluster: Cluster) -> None:
    await at_rest(cluster)
    await still(cluster, 1)
    leader = cluster[1].services.leaders.led[5]
    await until(lambda: has_lease(leader.replica))
    await until(lambda: not has_lease(leader.replica))
    assert not leader.lease.held()
    await asyncio.sleep(0.02)
    for _ in range(30):
        assert leader.lease.held()
        await asyncio.sleep(0.033)
    assert leader.replica.group.asleep


@given_by(run_scene, shards=MANY)
async def test_a_read_ends_the_stillness_and_a_lock_is_watched_in_it(cluster: Cluster) -> None:
    client = await at_rest(cluster)
    await client.run(f"INSERT INTO t VALUES ({cluster.ids_in(5)[0]})")
    await still(cluster, 1)
    await client.run("BEGIN")
    await client.run("SELECT * FROM t FOR UPDATE")
    assert cluster[1].host.stillness is None
    await still(cluster, 1)
    [holder] = cluster[1].services.leaders.led[5].holders.values()
    ticks = holder.ticks
    await asyncio.sleep(1)
    assert holder.ticks >= ticks + 3


async def the_leader_is_lost(cluster: Cluster, how: str = "cut", *, is_still: bool = False) -> None:
    client = await at_rest(cluster)
    if is_still:
        await still(cluster, 1, 2, 3)
    terms = [one.group.term for one in replicas(cluster, 2)]
    if how == "crash":
        await cluster.crash(1)
    else:
        getattr(cluster, how)(1)
    await until(lambda: not all(one.group.asleep for one in replicas(cluster, 2)), 0.8)
    assert sum(not one.group.asleep for one in replicas(cluster, 2)) <= 3 * WAKES_PER_TICK
    assert how != "crash" or cluster[2].host.meta.group.lead in (2, 3), "the meta shard's election comes first"
    await until(lambda: all(one.group.lead in (2, 3) for one in replicas(cluster, 2)), 0.4)
    assert [one.group.term - 1 for one in replicas(cluster, 2)] == terms, "votes were split"
    assert {one.group.lead for one in replicas(cluster, 2)} == {2, 3}
    if how == "cut":
        assert not any(map(has_lease, replicas(cluster, 1)))
        await until(lambda: not any(one.group.is_leader for one in replicas(cluster, 1)), 0.6)
    await client.run("INSERT INTO t SELECT generate_series(1, 100)")
    await asleep(cluster, 2, 3)
    if how == "pause":
        cluster.resume(1)


@pytest.mark.parametrize("how", ["crash", "pause", "cut"])
@pytest.mark.parametrize("is_still", [False, True])
def test_the_survivors_share_the_groups_of_a_lost_node(how: str, is_still: bool) -> None:
    run_scene(partial(the_leader_is_lost, how=how, is_still=is_still), shards=MANY)


async def a_follower_returns(cluster: Cluster) -> None:
    client = await at_rest(cluster)
    changes = cluster[1].host.sleep.changes
    await cluster.crash(3)
    await asyncio.sleep(1.5)
    assert cluster[1].host.sleep.changes == changes
    await client.run(f"INSERT INTO t VALUES ({cluster.ids_in(1)[0]})")
    await asleep(cluster, 1, 2)
    await cluster.restart(3)
    await asleep(cluster)
    assert [one.machine.applied for one in replicas(cluster, 3)] == [
        one.machine.applied for one in replicas(cluster, 1)
    ]


async def a_follower_wakes_and_stands(cluster: Cluster) -> None:
    await at_rest(cluster)
    follower = cluster[2].host.find(1)
    follower.group.rouse()
    assert not follower._node.at(follower.group.now_us()).campaign(), "it has broken its promise"


async def the_followers_are_gone_but_their_nodes_answer(cluster: Cluster) -> None:
    await at_rest(cluster)
    for node in (2, 3):
        cluster[node].host.find(1).kill()
    await asyncio.sleep(0.2)
    assert [has_lease(one) for one in replicas(cluster, 1)] == [False, True]


async def echoes_are_late(cluster: Cluster) -> None:
    await at_rest(cluster)
    held = cluster.hold(RAFT, to=1, count=None)
    await asyncio.sleep(0.1)
    cluster.hold(RAFT, sender=1, count=None)
    await asyncio.sleep(0.16)
    held.release()
    await asyncio.sleep(0.01)
    assert not any(map(has_lease, replicas(cluster, 1)))


MISTAKES = {
    a_follower_wakes_and_stands: (rules.wake_follower, "heard_us + raft.config.election_timeout_us", "0"),
    the_followers_are_gone_but_their_nodes_answer: (Sleep._on_echo, "if shard in link.members", "if False"),
    echoes_are_late: (Sleep._on_echo, "= echo.sent_at,", "= self._now_us(),"),
    the_leader_is_lost: (Sleep.tick_followers, "silent_ticks += 1", "silent_ticks += 0"),
}


@pytest.mark.parametrize("scene", [a_follower_returns, *MISTAKES])
def test_sleeping_groups_keep_the_rules_of_raft(scene) -> None:
    run_scene(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("scene", MISTAKES)
def test_a_mistake_is_noticed(scene) -> None:
    with mutated(*MISTAKES[scene]), pytest.raises((AssertionError, TimeoutError)):
        run_scene(scene)
