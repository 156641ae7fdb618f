"""A node that has founded a second cluster stops when the first one calls. No other caller stops a node."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.cluster.founding import is_second_cluster
from shardforge.node import Founding
from shardforge.node.membership.address import AddressAnnouncer
from shardforge.scheduler.jobs import FAILING_SECONDS
from shardforge.sim.disks import SimMemoryDisk
from shardforge.sim.files import SimFiles
from shardforge.versions import NEWEST
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until


async def is_stopped_by_the_first_cluster(
    cluster: Cluster, *, has_key: bool = True, recovered: bool = False, has_moved_shards: bool = False
) -> bool:
    node, world = cluster[1], cluster.world
    await until(lambda: all(one.key.required for one in cluster.nodes))
    secret = node.key.secret if has_key else "another key"
    for number in (1, 2, 3):
        await cluster.crash(number)
    node.disk = SimMemoryDisk(SimFiles(node.address, world.random))
    node._founding, node.key_file = Founding(), lambda: secret
    first, world.cluster_id = world.cluster_id, "second"
    await cluster.restart(1)
    world.cluster_id = first
    await (await cluster.session(1)).run("CREATE TABLE written_since AS SELECT 1 AS id")
    if has_moved_shards:
        await node.node.parts._claimant._keep()  # as `note_place` does once there is a second process
        await cluster.crash(1)
        node.disk.directory.found_no_more()
        await cluster.restart(1)
    if recovered:
        await cluster.crash(1)
        node.disk.directory.found_new_cluster(NEWEST)
        await cluster.restart(1)
    await cluster.restart(2, 3)
    await asyncio.sleep(3)
    assert all(cluster[number].serves for number in (2, 3))
    return not node.running


async def the_first_cluster_calls(cluster: Cluster) -> None:
    assert await is_stopped_by_the_first_cluster(cluster), "two clusters serve"
    assert "second cluster" in cluster[1].record.superseded
    cluster[1].disk.directory.found_new_cluster(NEWEST)
    await cluster.restart(1)
    assert await (await cluster.session(1)).value("TABLE written_since") == 1


async def a_stranger_calls(cluster: Cluster) -> None:
    assert not await is_stopped_by_the_first_cluster(cluster, has_key=False)


async def the_status_shows_a_caller_that_is_not_believed(cluster: Cluster) -> None:
    await a_stranger_calls(cluster)
    await asyncio.sleep(FAILING_SECONDS + 10)
    assert 'degraded: the job "second cluster"' in (await cluster[1].node.operations.status())["summary"]
    for number in (2, 3):
        await cluster.crash(number)
    await asyncio.sleep(45)
    assert (await cluster[1].node.operations.status())["health"] == "healthy"


async def it_calls_a_founder_that_has_given_shards_away(cluster: Cluster) -> None:
    assert await is_stopped_by_the_first_cluster(cluster, has_moved_shards=True)


async def lost_nodes_call_a_recovered_one(cluster: Cluster) -> None:
    assert not await is_stopped_by_the_first_cluster(cluster, recovered=True), "a recovered cluster has stopped"


@pytest.mark.parametrize(
    "scene",
    [
        the_first_cluster_calls,
        a_stranger_calls,
        pytest.param(lost_nodes_call_a_recovered_one, marks=pytest.mark.slow),
        pytest.param(the_status_shows_a_caller_that_is_not_believed, marks=pytest.mark.slow),
        pytest.param(it_calls_a_founder_that_has_given_shards_away, marks=pytest.mark.slow),
    ],
)
def test_only_the_first_cluster_stops_a_second_one(scene) -> None:
    run_scene(scene)


@pytest.mark.slow
@pytest.mark.mutant
@pytest.mark.parametrize(
    ("scene", "function", "old", "new", "noticed"),
    [
        (the_first_cluster_calls, AddressAnnouncer.end, "await self._objection()", '""', "two clusters serve"),
        (lost_nodes_call_a_recovered_one, is_second_cluster, "return founder and", "return", "has stopped"),
    ],
)
def test_a_build_that_stops_the_wrong_nodes_is_noticed(scene, function, old: str, new: str, noticed: str) -> None:
    with mutated(function, old, new), pytest.raises(AssertionError, match=noticed):
        run_scene(scene)
