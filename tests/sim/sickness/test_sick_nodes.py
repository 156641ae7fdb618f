"""A sick node harms no more than a dead one, and nobody is sick where all are slow."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

import pytest

from shardforge.cluster import sickness
from shardforge.cluster.exclusion import excluded_nodes
from shardforge.cluster.probation import Probation
from shardforge.node.controller.troubles import Troubles
from shardforge.node.link_watch import LinkWatch
from shardforge.node.sick_watch import SickWatch
from shardforge.shard.replica.replica import Replica
from shardforge.sim.cluster import SETTINGS
from shardforge.sim.run import simulate
from shardforge.sim.sickness import TABLE, check_all_degraded, judge_one, make_rows, suffering, writes_at
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, now, run_scene, until

CAUSES = {
    "hung-disk": "disk",
    "crawling-disk": "disk",
    "far": "delay",
    "lossy": "loss",
    "throttled": "pauses",
    "starved": "processor",
    "pausing": "pauses",
}
slow = partial(pytest.param, marks=pytest.mark.slow)


def unready(cluster: Cluster) -> set[int]:
    return {node.id for node in cluster.nodes if node.running and not node.sessions.connected.ready}


def sick_at(cluster: Cluster, node: int) -> dict[int, str]:
    return {one: symptom.cause for one, symptom in cluster[node].node.peering.link_watch.health.sick.items()}


async def spread(cluster: Cluster) -> None:
    """Node 1 is the controller, and nodes 2 and 3 lead a shard each."""
    await cluster.lead(1, 2)
    await cluster.lead(2, 3)
    await make_rows(cluster[1])


def play_one(ailment: str, sick: int) -> None:
    async def scene(cluster: Cluster) -> None:
        await spread(cluster)
        cluster.world.stall_seconds_max = 0.6  # a stall of seconds is a cut, for which the node is excluded
        wrong = await judge_one(cluster.world, cluster.nodes, cluster[sick], ailment, 0.2)
        assert not wrong, "; ".join(wrong)
        assert sick_at(cluster, 3) == {sick: CAUSES[ailment]}
        events = [one.text for one in cluster[cluster.controller].controller.events]
        assert any(event.startswith(f"node {sick} is sick ({CAUSES[ailment]}): ") for event in events)

    run_scene(scene)


def play_all(ailment: str) -> None:
    async def scene(cluster: Cluster) -> None:
        await spread(cluster)
        instances = [node.instance for node in cluster.nodes]
        assert await check_all_degraded(cluster.world, cluster.nodes, ailment, 1.0) == []
        assert [node.instance for node in cluster.nodes] == instances

    run_scene(scene)


@pytest.mark.parametrize(
    ("ailment", "sick"),
    [
        *(("hung-disk", 1), ("far", 2), ("lossy", 2), ("throttled", 2), ("starved", 1)),
        *(slow("hung-disk", 2), slow("far", 1), slow("lossy", 1), slow("throttled", 1), slow("starved", 2)),
        *(slow(ailment, sick) for ailment in ("crawling-disk", "pausing") for sick in (1, 2)),
    ],
)
def test_the_others_write_as_before_within_five_seconds(ailment: str, sick: int) -> None:
    play_one(ailment, sick)


@pytest.mark.parametrize("ailment", ["far", "crawling-disk", slow("throttled"), slow("starved")])
def test_nobody_is_sick_where_all_are_slow(ailment: str) -> None:
    play_all(ailment)


async def a_commit_waits_for_a_hung_disk(cluster: Cluster) -> None:
    await spread(cluster)
    there, elsewhere = await cluster.session(2), await cluster.session(1)
    async with suffering(cluster.world, [cluster[2]], "hung-disk", 1):
        updates = [client.start(f"UPDATE {TABLE} SET n = n + 1") for client in (there, elsewhere)]
        done, _ = await asyncio.wait(updates, timeout=6)
        assert [one.result() for one in done] == ["ok", "ok"], "a client waits for the disk"
        assert await elsewhere.rows(f"SELECT DISTINCT n FROM {TABLE}") == [(2,)]


async def a_node_relapses(cluster: Cluster) -> None:
    waits = []
    for _ in range(2):
        async with suffering(cluster.world, [cluster[2]], "far", 0.5):
            await until(lambda: unready(cluster) == {2})
        healed = now()
        await until(lambda: not unready(cluster), 30)
        waits.append(now() - healed)
    assert 8 < waits[0] < 12
    assert 7 < waits[1] - waits[0] < 9, "the probation has not doubled"


async def two_of_three_are_ill(cluster: Cluster) -> None:
    await spread(cluster)
    async with (
        suffering(cluster.world, [cluster[2]], "throttled", 0),
        suffering(cluster.world, [cluster[3]], "crawling-disk", 0),
    ):
        await writes_at(cluster.nodes, 6)
        assert unready(cluster) == {3}, "a majority is set aside"
        await cluster.crash(1)
        await until(lambda: not unready(cluster))
        assert all(await writes_at(cluster.nodes[1:], 10, most=1))


async def a_node_stalls_once(cluster: Cluster) -> None:
    cluster.pause(2)
    await asyncio.sleep(2.5)
    cluster.resume(2)
    for _ in range(12):
        await asyncio.sleep(0.5)
        assert [sick_at(cluster, node) for node in (1, 2, 3)] == [{}, {}, {}]


async def a_lossy_link_is_cut(cluster: Cluster) -> None:
    """Without its other link, node 2 would be the one to stay."""
    async with suffering(cluster.world, [cluster[2]], "lossy", 0.3):
        cluster.cut(2, 3)
        watch = cluster[1].node.peering.link_watch
        await until(lambda: watch.verdict.excluded)
        assert watch.verdict.excluded == {2}, "a healthy node is excluded"


@pytest.mark.parametrize(
    "scene",
    [a_commit_waits_for_a_hung_disk, a_node_relapses, two_of_three_are_ill, a_node_stalls_once, a_lossy_link_is_cut],
)
def test_the_right_nodes_are_set_aside_for_the_right_time(scene: Callable) -> None:
    run_scene(scene)


@given_by(run_scene, shards=3, settings=SETTINGS)
async def test_a_sick_node_stands_for_no_election_and_leads_again_when_it_is_well(cluster: Cluster) -> None:
    async with suffering(cluster.world, [cluster[2]], "far", 0):
        await until(lambda: unready(cluster) == {2})
    await asyncio.sleep(0.2)  # a transfer of leadership that began before the verdict may still be on its way
    await until(lambda: all(replica.group.lead in (1, 3) for replica in cluster[2].host.replicas))
    roles = set()
    cluster[2].host.listen(lambda replica: roles.add(replica.group.role.name))
    held = cluster.hold("raft", count=None)  # no crash: beside a dead node the sick one would count as well
    await asyncio.sleep(0.8)  # almost six election timeouts
    assert "PRE_CANDIDATE" in {cluster[node].host.meta.group.role.name for node in (1, 3)}
    assert roles <= {"FOLLOWER"}
    held.drop()
    await until(lambda: any(replica.led_term for replica in cluster[2].host.replicas), 90)
    assert unready(cluster) == set()


@given_by(run_scene, shards=1)
async def test_a_sick_node_that_is_excluded_is_not_called_well(cluster: Cluster, *, caplog) -> None:
    async with suffering(cluster.world, [cluster[2]], "far", 0):
        await until(lambda: sick_at(cluster, 1) and sick_at(cluster, 2))
        cluster.world.cut.update([(2, 3), (3, 2)])
        await until(lambda: 2 in cluster[2].node.peering.link_watch.verdict.excluded)
        await asyncio.sleep(2)
        assert "this node is healthy again" not in caplog.text
        assert "not sick any more" not in str([*cluster[1].controller.events])
    cluster.world.cut.clear()
    await until(lambda: "this node is healthy again" in caplog.text, 90)
    await until(lambda: "node 2 is not sick any more" in str([*cluster[1].controller.events]))


@given_by(run_scene)
async def test_a_sick_node_leads_where_only_it_has_the_whole_log(cluster: Cluster) -> None:
    client = await cluster.session(1)
    await client.run("CREATE TABLE t (id int PRIMARY KEY)")
    key = cluster.ids_in(1)[0]
    held = cluster.hold("raft", to=3, count=None)
    await client.run(f"INSERT INTO t VALUES ({key})")
    await cluster.crash(1)
    held.drop()
    health = cluster[2].node.peering.link_watch.health
    health.end_round = lambda *_: None  # so it is not let off for want of a majority
    cluster[2].host.surroundings.sick = frozenset([2])
    await until(lambda: cluster.leader_of(1) == 2, 8)


async def a_disk_hangs_for_long(cluster: Cluster) -> None:
    await make_rows(cluster[1])
    async with suffering(cluster.world, [cluster[2]], "hung-disk", 1):
        await writes_at([cluster[1]], 1)
        await asyncio.sleep(12)
        assert {replica.group.members.voters for replica in cluster[1].host.replicas} == {(1, 3, 4)}, (
            "it keeps its votes"
        )


def test_the_replicas_on_a_hung_disk_are_replaced_as_those_of_a_dead_node() -> None:
    run_scene(a_disk_hangs_for_long, nodes=4)


@given_by(run_scene, nodes=4, observers=1)
async def test_an_observer_may_be_far(cluster: Cluster) -> None:
    async with suffering(cluster.world, [cluster[4]], "far", 0.5):
        await asyncio.sleep(6)
        assert unready(cluster) == set()


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "nodes"), [(1, 3), (2, 3), (3, 5)])
def test_random_ailments_beside_clients(seed: int, nodes: int) -> None:
    report = simulate(seed, minutes=0.5, workload="register", nodes=nodes, sickening=True)
    assert report.violations == []


UNMEASURED = (SickWatch.end_round, "self._allow_for_distances(weights)", "return")
"""The rules of release 0.4.0."""
MUTANTS = {
    **{f"no vitals: {one}": (UNMEASURED, partial(play_one, one, 2), "no progress") for one in CAUSES if one != "lossy"},
    # A lossy node may lose its shards in elections, by luck.
    "no vitals: lossy": (UNMEASURED, partial(play_one, "lossy", 2), "the sick node is ready"),
    "no vitals: all are far": (UNMEASURED, partial(play_all, "far"), "no progress"),
    "a sick node keeps its shards": (
        (LinkWatch._hand_over, "not in set_aside:", "not in self.verdict.excluded:"),
        partial(play_one, "hung-disk", 2),
        "no progress",
    ),
    "a former leader's clients wait for its pump": (
        (Replica._follow_core, "if self.led_term and", "if False and"),
        partial(run_scene, a_commit_waits_for_a_hung_disk),
        "a client waits for the disk",
    ),
    "nobody compares with the majority": (
        (sickness._stands_out, " and own > WORSE * usual", ""),
        partial(play_all, "far"),
        "though all are slow",
    ),
    "every symptom counts": (
        (sickness.sick_nodes, "weights[node] < spare", "True"),
        partial(run_scene, two_of_three_are_ill),
        "a majority is set aside",
    ),
    "a relapse counts as the first time": (
        (Probation.begin, "2 * self.rounds", "0"),
        partial(run_scene, a_node_relapses),
        "has not doubled",
    ),
    "the id decides who is excluded": (
        (excluded_nodes, "-len(serving & badly_linked)", "0"),
        # The losses are random, and some seeds exclude node 2 even without the rule.
        lambda: [run_scene(a_lossy_link_is_cut, seed=seed) for seed in range(5)],
        "a healthy node is excluded",
    ),
    "a hung disk counts as a copy": (
        (Troubles.for_placement, "self.slow_disks(down_after)", "frozenset()"),
        partial(run_scene, a_disk_hangs_for_long, nodes=4),
        "it keeps its votes",
    ),
}


@pytest.mark.mutant
@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_build_is_noticed(name: str) -> None:
    mutant, play, words = MUTANTS[name]
    with mutated(*mutant), pytest.raises(AssertionError, match=words):
        play()
