"""Founding by one list, old disks, copies that are missed, and ALTER SYSTEM, with a broken build for each."""

from __future__ import annotations

import asyncio
import random

import pytest

from shardforge.cluster import founding
from shardforge.cluster.founding import Presence
from shardforge.cluster.members import machines_ever
from shardforge.errors import NetworkError
from shardforge.ids import NodeId
from shardforge.node.agent import DROP
from shardforge.node.membership.discovery import find_cluster
from shardforge.rpc.calls import pack
from shardforge.shard.calls.controller import Join
from shardforge.sim.run import play
from shardforge.sim.world import SimClock, World
from shardforge.sql.session.cluster import system_settings
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until


def clusters_founded(seed: int) -> int:
    """Nodes start in any order over a lossy network. Then all but one lose their disks, and that one is down."""
    rng, founded = random.Random(seed), []
    addresses = [f"n{number}:5432" for number in range(rng.choice((3, 5)))]
    running: dict[str, Presence] = {}

    async def ask(address: str) -> bytes:
        await asyncio.sleep(rng.uniform(0, 0.2))
        there = running.get(address)
        await asyncio.sleep(rng.uniform(0, 0.2))
        if there is None or rng.random() < 0.2:
            raise NetworkError("lost", "08006")
        return pack(there)

    async def start(address: str) -> None:
        running.pop(address, None)
        await asyncio.sleep(rng.uniform(0, 5))
        own = running[address] = Presence(str(rng.random()), addresses)
        decision = await find_cluster(ask, own, SimClock(World(seed), NodeId(1), 1.0, 0))
        if decision.founds:
            founded.append(address)
        running[address] = Presence(own.run, addresses, cluster_id="some")

    async def whole() -> None:
        await asyncio.gather(*map(start, addresses))
        survivor = rng.choice(addresses)
        disk = running.pop(survivor)
        again = asyncio.gather(*(start(address) for address in addresses if address != survivor))
        await asyncio.sleep(20)
        running[survivor] = disk
        await again

    assert not play(seed, whole)
    return len(founded)


def test_one_list_founds_exactly_one_cluster() -> None:
    assert {clusters_founded(seed) for seed in range(30)} == {1}


@pytest.mark.mutant
def test_a_build_in_which_a_majority_founds_is_noticed() -> None:
    old = "    if silent := [address for address in own.seeds if address not in answers]:"
    new = (
        "    own = msgspec.structs.replace(own, seeds=sorted(answers)) if 2 * len(answers) > len(own.seeds) else own\n"
        + old
    )
    with mutated(founding.decide, old, new, "answers[address].seeds != own.seeds", "False"):
        assert max(clusters_founded(seed) for seed in range(10)) > 1


@given_by(run_scene)
async def test_a_node_that_returns_from_an_old_copy_of_its_disk_catches_up(cluster: Cluster) -> None:
    client, node = await cluster.session(1), cluster[3]
    await client.run("CREATE TABLE t (id int PRIMARY KEY)")
    await cluster.crash(3)
    copy = node.disk.crash()
    await cluster.restart(3)
    await client.run(*(f"INSERT INTO t VALUES ({number})" for number in range(8)))
    await asyncio.sleep(0.5)
    await cluster.crash(3)
    node.disk = copy
    node.start()
    await until(lambda: node.record.floors)
    await until(lambda: sum(one.is_whole and 3 in one.group.members.voters for one in node.host.replicas) == 3)
    await cluster.crash(1)
    await until(lambda: node.serves)
    assert await (await cluster.session(3)).value("SELECT count(*) FROM t") == 8


@given_by(run_scene, nodes=5)
async def test_a_cluster_remembers_its_copies_and_follows_a_new_factor(cluster: Cluster) -> None:
    controller = cluster[1].controller
    await until(lambda: len(controller.sight().alive) == 5)
    await (await cluster.session(2)).run("ALTER SYSTEM SET replication.factor = 5")
    await until(lambda: all(len(one.members.voters) == 5 for one in controller.shards()))
    await cluster[1].begin(controller.drain(NodeId(5)))
    await until(lambda: len(controller.view().known) == 4)
    await cluster.crash(1)
    await until(lambda: cluster.controller and cluster[cluster.controller].controller)
    assert machines_ever(cluster[cluster.controller].controller.members) == 5


@given_by(run_scene, nodes=4)
async def test_a_node_leaves_only_when_it_has_deleted_its_replicas(cluster: Cluster) -> None:
    controller = cluster[1].controller
    await until(lambda: len(controller.sight().alive) == 4)
    lost = cluster.hold(DROP, to=3, count=None)
    await cluster[1].begin(controller.drain(NodeId(3)))
    await until(lambda: lost.time_out() or not any(3 in one.nodes for one in controller.shards()))
    asked = len(lost.parcels)
    await until(lambda: lost.time_out() or len(lost.parcels) >= asked + 3 or 3 not in controller.view().known)
    lost.drop()
    await until(lambda: 3 not in controller.view().known)
    assert cluster[3].host.replicas == []


@given_by(run_scene, nodes=4)
async def test_a_node_that_has_left_unawares_keeps_nobody_from_serving_after_a_power_failure(cluster: Cluster) -> None:
    controller, staying = cluster[1].controller, (1, 2, 4)
    await until(lambda: len(controller.sight().alive) == 4)
    await cluster[1].begin(controller.drain(NodeId(3)))
    await until(lambda: all(3 not in cluster[node].disk.directory.identity.members for node in staying))
    for node in cluster.nodes:
        await node.crash()
    assert not cluster[3].has_left
    first_calls = cluster.hold(Join, when=lambda parcel: parcel.sender != 3, count=None)
    for node in cluster.nodes:
        node.start()
    await asyncio.sleep(3)
    first_calls.release()
    await until(lambda: cluster[3].has_left and all(cluster[node].serves for node in staying), 30)


async def a_setting_outlives_the_node_that_has_set_it(cluster: Cluster) -> None:
    untold = cluster.hold("settings.altered", count=None)
    altering = (await cluster.session(3)).start("ALTER SYSTEM SET max_connections = 7")
    await untold.caught(2)
    assert not altering.done()
    await cluster.crash(3)
    await asyncio.sleep(10)
    await cluster.restart(3)
    assert [await (await cluster.session(node)).value("SHOW max_connections") for node in (1, 2, 3)] == ["7"] * 3


def test_a_setting_reaches_all_nodes_though_its_own_dies_before_it_has_told_them() -> None:
    run_scene(a_setting_outlives_the_node_that_has_set_it)


@pytest.mark.mutant
def test_a_build_that_reads_settings_only_when_told_is_noticed() -> None:
    with (
        mutated(system_settings.keep_settings_current, "if before - known and", "if False and"),
        pytest.raises(AssertionError),
    ):
        run_scene(a_setting_outlives_the_node_that_has_set_it)
