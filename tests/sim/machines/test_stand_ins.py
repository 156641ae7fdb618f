"""The meta shard's voters in a large cluster hand their data to stand-ins, and take it back when it shrinks."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import count
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.cluster import reserving
from shardforge.config import Config
from shardforge.ids import STAND_IN
from shardforge.node.admin import DECOMMISSION, LEAVE, MOVE
from shardforge.node.controller.loop import ClusterController
from shardforge.node.membership import identity
from shardforge.node.membership.admission import AdmissionService
from shardforge.node.reports import STATUS
from shardforge.node.retirement import Retirement
from shardforge.sim import upgrade
from shardforge.sim.cluster import SETTINGS, SimNode
from shardforge.versions import OLDEST
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until

MACHINES = 4
"""With fewer, each would hold every shard, and so run no stand-in."""
VOTERS = (1, 2, 3)
SHARDS = (1, 2)
REST_SECONDS = 2
PLACEMENT = SETTINGS._replace(rest_seconds=REST_SECONDS, moves_max=4)


def configure(config: Config) -> Config:
    return replace(config, sharding=replace(config.sharding, rest_sec=REST_SECONDS))


def play(scene: Callable[[Cluster], Awaitable[None]], large: int, **how: Any) -> None:
    # A simulated disk has no folder for each process. In these scenes, every further process is a stand-in.
    with patch.object(reserving, "LARGE_CLUSTER", large), patch.object(identity, "number_of", lambda *_: STAND_IN):
        run_scene(scene, nodes=MACHINES, settings=PLACEMENT, configure=configure, **how)


def join(cluster: Cluster, machine: int = 0) -> SimNode:
    """Start the stand-in of a machine, or else an observer."""
    number, seeds = len(cluster.nodes) + 1, [cluster[machine or 1].address]
    node = SimNode(cluster.world, number, MACHINES, seeds=seeds, settings=PLACEMENT, configure=configure)
    role = {"machines": {node.id: machine}} if machine else {"observers": [node.id]}
    node._founding = node._founding._replace(**role)
    cluster.nodes.append(node)
    node.start()
    return node


def stand_ins(cluster: Cluster) -> dict[int, SimNode]:
    return {node.node.machine: node for node in cluster.nodes if node.node.machine and not node.has_left}


def voters(cluster: Cluster, shard: int) -> set[int]:
    leader = cluster.leader_of(shard)
    members = cluster[leader].host.find(shard).group.members if leader else None
    return set() if members is None else {*members.voters, *members.voters_outgoing}


def is_spared(cluster: Cluster, nodes: tuple[int, ...]) -> bool:
    """Whether exactly these nodes are reserved, they know it, and they have no data."""
    running = [cluster[node] for node in nodes if cluster[node].running]
    is_known = all(getattr(node.node.reservations, "reserved", None) == nodes for node in running)
    return is_known and not any(node.host.find(shard) for node in running for shard in SHARDS)


async def comes_about(holds: Callable[[], object], otherwise: str) -> None:
    try:
        await until(holds, 40)
    except TimeoutError:
        raise AssertionError(otherwise) from None


@asynccontextmanager
async def in_service(cluster: Cluster, copies: int = 3) -> AsyncIterator[None]:
    """Start stand-ins as the command line does, write through node 2, and check that shards keep their copies."""
    client, written = await cluster.session(2), list[int]()
    await client.run("CREATE TABLE t (id int PRIMARY KEY)")

    async def serve() -> None:
        for number in count():
            for node in [node for node in cluster.nodes if node.running and node.node.reservations]:
                if node.id in node.node.reservations.hosts and node.id not in stand_ins(cluster):
                    join(cluster, node.id)
            for shard in filter(cluster.leader_of, SHARDS):
                machines = {cluster[node].node.machine or node for node in voters(cluster, shard)}
                assert len(machines) >= copies
            outcome = await client.outcome(f"INSERT INTO t VALUES ({number})")
            assert outcome[:2] not in ("08", "57"), "a session that stays on a reserved process goes on"
            written.extend([number] * (outcome == "ok"))
            await asyncio.sleep(0.25)

    serving = asyncio.create_task(serve())
    try:
        yield
        assert not serving.done(), serving.exception()
    finally:
        serving.cancel()
    assert written
    assert set(written) <= {number for (number,) in await (await cluster.session(2)).rows("TABLE t")}


async def growing(cluster: Cluster) -> None:
    async with in_service(cluster):
        await asyncio.sleep(2)
        assert not stand_ins(cluster)
        fifth = join(cluster)
        await comes_about(lambda: is_spared(cluster, VOTERS), "the voters keep data")
        assert sorted(stand_ins(cluster)) == [*VOTERS]
        nodes = json.loads(await fifth.ask(STATUS, b""))["nodes"]
        assert [node["id"] for node in nodes if node["reserved"]] == [*VOTERS]
        assert sorted(node["machine"] for node in nodes if node["stand_in"]) == [*VOTERS]
        await fifth.ask(LEAVE, fifth.id)
        await until(lambda: fifth.has_left, 40)
        await asyncio.sleep(3 * REST_SECONDS)
        assert is_spared(cluster, VOTERS), "the cluster flaps"


async def shrinking(cluster: Cluster) -> None:
    async with in_service(cluster, copies=2):
        await comes_about(lambda: is_spared(cluster, VOTERS), "the voters keep data")
        first, second, third = (stand_ins(cluster)[machine] for machine in VOTERS)
        staying = await cluster.session(first.id)
        for leaving in (4, 3):
            await cluster[1].ask(LEAVE, leaving)
            await until(lambda leaving=leaving: cluster[leaving].has_left, 40)
        await comes_about(lambda: second.has_left and third.has_left, "a stand-in stays")
        await asyncio.sleep(5)
        assert await staying.outcome("TABLE t") == "ok", "a session was ended"
        assert first.node.is_retiring
        staying.close()
        await comes_about(lambda: first.has_left, "a stand-in stays")
        assert [voters(cluster, shard) for shard in SHARDS] == [{1, 2}] * 2


async def losing_the_controller(cluster: Cluster) -> None:
    async with in_service(cluster):
        await until(lambda: cluster[1].controller.history.under_way)
        await cluster.restart(1)  # while data is moving
        await comes_about(lambda: is_spared(cluster, VOTERS), "the voters keep data")
        for node in (stand_ins(cluster)[1], cluster[1]):
            await node.crash()
        await comes_about(lambda: voters(cluster, 0) == {2, 3, 4}, "the vote stays")
        await comes_about(lambda: is_spared(cluster, (2, 3, 4)), "the new voter keeps data")
        await cluster[2].ask(DECOMMISSION, 1)
        await comes_about(lambda: len(cluster[2].node.peering.book.nodes) == 3, "a stand-in stays a member")
        assert sum(cluster[node].node.lifecycle.stale_reads.is_follower for node in (2, 3, 4)) == 2


async def moving_a_vote(cluster: Cluster) -> None:
    async with in_service(cluster):
        await comes_about(lambda: is_spared(cluster, VOTERS), "the voters keep data")
        await cluster[1].ask(MOVE, (0, 3, 4))
        await comes_about(lambda: is_spared(cluster, (1, 2, 4)), "the new voter keeps data")
        await comes_about(lambda: sorted(stand_ins(cluster)) == [1, 2, 4], "a stand-in stays")


async def closing_the_port(cluster: Cluster) -> None:
    """A firewall lets only the controller's own machine reach that machine's stand-in."""
    await until(lambda: cluster[1].node.reservations.hosts == VOTERS)
    cluster.world.blocked |= {(other, port) for other in (2, 3, 4) for port in (0, 5)}  # its id is 0 at first
    stand_in = join(cluster, 1)
    await asyncio.sleep(10)
    assert json.loads(await cluster[1].ask(STATUS, b""))["health"] == "healthy", "an unreachable stand-in has joined"
    assert "does not reach this node" in stand_in.failures[0]
    cluster.world.blocked.clear()
    await comes_about(lambda: is_spared(cluster, (1,)), "the voters keep data")
    stand_in.failures.clear()


async def upgrading(cluster: Cluster) -> None:
    for node in cluster.nodes[:-1]:
        assert await upgrade.install(node, old=False)
        await until(lambda: all(one.serves for one in cluster.nodes))
    await asyncio.sleep(2)
    assert not any(node.node.reservations.hosts for node in cluster.nodes), "asked too early"
    assert await upgrade.install(cluster[4], old=False)
    await comes_about(lambda: cluster[1].node.reservations.hosts == VOTERS, "never asked")


def play_scene(scene: Callable[[Cluster], Awaitable[None]]) -> None:
    if scene is upgrading:
        with patch("shardforge.sim.cluster.NodeAgent", upgrade.PreviousAgent):
            play(scene, MACHINES, version=OLDEST)
    else:
        play(scene, MACHINES + (scene is growing))


@pytest.mark.costly
@pytest.mark.parametrize(
    "scene", [growing, shrinking, losing_the_controller, moving_a_vote, closing_the_port, upgrading]
)
def test_the_voters_are_spared_exactly_while_the_cluster_is_large(scene: Any) -> None:
    play_scene(scene)


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("function", "old", "new", "scene", "noticed"),
    [
        (ClusterController.view, ", self._meta_voters())", ")", growing, "voters keep data"),
        (reserving.reservations_of, "STAYS_LARGE if stand_ins else 1", "1", growing, "flaps"),
        (reserving.reservations_of, "<= factor", "< factor", losing_the_controller, "stays a member"),
        (Retirement._tick, " and not node.server.client_count()", "", shrinking, "session was ended"),
        (AdmissionService._dial_back, "== STAND_IN", "is None", closing_the_port, "unreachable stand-in"),
        (ClusterController._meta_voters, ">= ClusterVersion.V0_7", ">= 0", upgrading, "too early"),
    ],
)
def test_a_build_that_reserves_badly_is_noticed(function: Any, old: str, new: str, scene: Any, noticed: str) -> None:
    with mutated(function, old, new), pytest.raises(AssertionError, match=noticed):
        play_scene(scene)
