"""A node that has founded a second cluster stops when the first one calls. No other caller stops a node."""

from __future__ import annotations

import asyncio
import dataclasses
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from shardforge.cluster.founding import is_second_cluster
from shardforge.node import Founding
from shardforge.node.membership import second_cluster
from shardforge.node.membership.address import AddressAnnouncer
from shardforge.node.membership.record import write_record
from shardforge.scheduler.jobs import FAILING_SECONDS
from shardforge.sim.disks import SimMemoryDisk
from shardforge.sim.files import SimFiles
from shardforge.versions import NEWEST
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until


async def found_second_cluster(cluster: Cluster, *, has_key: bool = True) -> None:
    """Crash all nodes, and start the first with an empty disk."""
    node, world = cluster[1], cluster.world
    await until(lambda: all(one.key.required for one in cluster.nodes))
    secret = node.key.secret if has_key else "another key"
    for number in (1, 2, 3):
        await cluster.crash(number)
    await asyncio.sleep(60)
    node.disk = SimMemoryDisk(SimFiles(node.address, world.random))
    node._founding, node.key_file = Founding(), lambda: secret
    first, world.cluster_id = world.cluster_id, "second"
    await cluster.restart(1)
    world.cluster_id = first
    await (await cluster.session(1)).run("CREATE TABLE written_since AS SELECT 1 AS id")


async def is_stopped_by_the_first_cluster(
    cluster: Cluster, *, has_key: bool = True, recovered: bool = False, has_moved_shards: bool = False
) -> bool:
    node = cluster[1]
    await found_second_cluster(cluster, has_key=has_key)
    if has_moved_shards:
        await cluster.crash(1)
        node.disk.directory.clear_founder()
        await cluster.restart(1)
    if recovered:
        await cluster.crash(1)
        node.disk.directory.found_new_cluster(NEWEST)
        await cluster.restart(1)
    return await is_stopped_by_calls(cluster)


async def is_stopped_by_calls(cluster: Cluster) -> bool:
    await cluster.restart(2, 3)
    await asyncio.sleep(3)
    assert all(cluster[number].serves for number in (2, 3))
    return not cluster[1].running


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


async def they_call_an_unrelated_founder(cluster: Cluster, **birth: object) -> None:
    await found_second_cluster(cluster)
    await cluster.crash(1)
    write_record(cluster[1].disk.directory, replace(cluster[1].record, **birth))
    await cluster.restart(1)
    assert not await is_stopped_by_calls(cluster), "an unrelated node has stopped"


async def they_call_a_founder_that_has_moved_to_the_address(cluster: Cluster) -> None:
    await they_call_an_unrelated_founder(cluster, born_at="127.0.0.1:7000")


async def they_call_a_founder_that_advertised_another_address(cluster: Cluster) -> None:
    """In containers all nodes listen on the same wildcard address."""
    node, config = cluster[1], cluster[1].config
    elsewhere = dataclasses.replace(config.cluster, advertise_address="elsewhere:5432")
    node.config = dataclasses.replace(config, cluster=elsewhere)
    await found_second_cluster(cluster)
    await cluster.crash(1)
    node.config = config
    await cluster.restart(1)
    assert not await is_stopped_by_calls(cluster), "an unrelated node has stopped"


async def they_call_a_founder_that_is_older(cluster: Cluster) -> None:
    await they_call_an_unrelated_founder(cluster, born_us=1)


async def it_calls_a_second_cluster_that_has_grown(cluster: Cluster) -> None:
    await found_second_cluster(cluster)
    with patch.object(second_cluster, "machine_count", lambda members: 2):
        cluster[2].start()
        await asyncio.sleep(5)
        assert cluster[1].running, "a forgotten node has stopped a cluster"
        assert await is_stopped_by_calls(cluster), "two clusters serve"


@pytest.mark.parametrize(
    "scene",
    [
        the_first_cluster_calls,
        a_stranger_calls,
        they_call_a_founder_that_is_older,
        pytest.param(they_call_a_founder_that_has_moved_to_the_address, marks=pytest.mark.slow),
        pytest.param(they_call_a_founder_that_advertised_another_address, marks=pytest.mark.slow),
        pytest.param(it_calls_a_second_cluster_that_has_grown, marks=[pytest.mark.slow, pytest.mark.interpreted]),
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
        (they_call_a_founder_that_has_moved_to_the_address, is_second_cluster, "founder and c", "c", "has stopped"),
        (they_call_a_founder_that_is_older, is_second_cluster, "caller.born_us < born_us", "True", "has stopped"),
        (it_calls_a_second_cluster_that_has_grown, is_second_cluster, "is_alone or is_alive", "True", "forgotten"),
    ],
)
def test_a_build_that_stops_the_wrong_nodes_is_noticed(scene, function, old: str, new: str, noticed: str) -> None:
    with mutated(function, old, new), pytest.raises(AssertionError, match=noticed):
        run_scene(scene)
