"""Nodes that have names, that expect a cluster's name, and that wait until a program admits them."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from typing import Any

import msgspec
import pytest

from shardforge import __version__
from shardforge.cluster import names
from shardforge.cluster.admission import beyond_loopback
from shardforge.errors import DatabaseError
from shardforge.node.admin import DECOMMISSION
from shardforge.node.controller.loop import ClusterController
from shardforge.node.membership import join
from shardforge.node.membership.arrival import Arrival
from shardforge.node.membership.invitation import INVITE, Invitation, Invitations
from shardforge.node.public import cluster_of
from shardforge.node.reports import STATUS
from shardforge.sim.cluster import SimNode
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until


def set_keys(node: SimNode, **keys: Any) -> None:
    node.config = replace(node.config, cluster=replace(node.config.cluster, **keys))


def new_node(cluster: Cluster, *, has_key: bool = True, secret: str = "", **keys: Any) -> SimNode:
    seeds = [] if keys.get("await_join") else [cluster[2].address]
    cluster.nodes.append(node := SimNode(cluster.world, len(cluster.nodes) + 1, 3, seeds=seeds))
    node.key_file = (lambda: secret or cluster[1].key.secret) if has_key else None
    set_keys(node, **keys)
    node.start()
    return node


async def refusal_of(node: SimNode) -> str:
    await until(lambda: node.failures or node.running)
    await node.crash()
    failures, node.failures = node.failures, []
    return " ".join(failures)


async def status(cluster: Cluster) -> dict[str, Any]:
    return json.loads(await cluster[2].ask(STATUS, b""))


async def names_in(cluster: Cluster) -> dict[int, str | None]:
    return {node["id"]: node["name"] for node in (await status(cluster))["nodes"]}


async def join_cluster(cluster: Cluster, address: str, token: str = "", wanted: int = 0, name: str = "") -> int | str:
    """The id of the node, or the SQLSTATE."""
    try:
        return await cluster[3].begin(cluster_of(cluster[3].node).join(address, token, wanted, name))
    except DatabaseError as error:
        return error.sqlstate


async def a_name_is_unique(cluster: Cluster) -> None:
    first = new_node(cluster, node_id="east")
    await until(lambda: first.serves)
    assert names.resolve(await status(cluster), "east") == 4
    second = new_node(cluster, node_id="east")
    assert 'the name "east" belongs to node 4' in await refusal_of(second)
    assert await names_in(cluster) == {1: None, 2: None, 3: None, 4: "east"}

    set_keys(cluster[3], node_id="east")
    await cluster.restart(3)
    await asyncio.sleep(2)
    assert await names_in(cluster) == {1: None, 2: None, 3: None, 4: "east"}
    assert sum("node 3 is not renamed" in one["event"] for one in (await status(cluster))["events"]) == 1
    set_keys(cluster[3], node_id="west")
    await cluster.restart(3)

    await first.crash()
    await asyncio.sleep(3)
    await cluster[2].ask(DECOMMISSION, 4)
    second.start()
    await until(lambda: second.serves)
    assert {name: node for node, name in (await names_in(cluster)).items() if name} == {"west": 3, "east": 5}


async def a_name_outlives_a_controller_that_drops_it(cluster: Cluster) -> None:
    new = new_node(cluster, node_id="east")
    await until(lambda: new.serves)
    controller = cluster[1].controller
    await cluster[1].begin(controller._rows.put([msgspec.structs.replace(one, name="") for one in controller.members]))
    await cluster.lead(0, 3)
    await asyncio.sleep(2)
    assert (await names_in(cluster))[4] == "east"


async def only_a_new_node_needs_the_clusters_name(cluster: Cluster) -> None:
    new = new_node(cluster, name="staging")
    assert 'belongs to cluster "shardforge"' in await refusal_of(new)
    assert list(await names_in(cluster)) == [1, 2, 3]
    set_keys(new, name="shardforge")
    new.start()
    await until(lambda: new.serves)
    set_keys(new, name="staging")
    await cluster.restart(4)


async def a_program_admits_only_a_node_that_waits(cluster: Cluster) -> None:
    new = new_node(cluster, await_join=True, node_id="east")
    other = new_node(cluster, await_join=True, name="staging")
    await asyncio.sleep(3)
    assert new.is_starting
    for nobody in ("node9:5432", cluster[1].address):
        assert await join_cluster(cluster, nobody) == "55000"
    assert await join_cluster(cluster, other.address) == "F0000"
    assert await join_cluster(cluster, new.address, name="west") == "55000"
    assert await join_cluster(cluster, new.address, wanted=2) == "F0000"
    assert (await status(cluster))["health"] == "healthy"
    assert await asyncio.gather(*(join_cluster(cluster, new.address, "t") for _ in range(2))) == [4, 4]
    assert await join_cluster(cluster, new.address, "another") == "55000"
    await until(lambda: new.serves)
    await cluster.restart(4)
    assert await names_in(cluster) == {1: None, 2: None, 3: None, 4: "east"}
    assert other.is_starting


async def a_node_without_the_key_neither_joins_nor_waits(cluster: Cluster) -> None:
    for keys in ({}, {"observer": True}, {"await_join": True}):
        assert "beyond loopback needs the cluster key" in await refusal_of(new_node(cluster, has_key=False, **keys))
    assert list(await names_in(cluster)) == [1, 2, 3]


async def a_stranger_is_refused_though_no_role_has_a_password(cluster: Cluster) -> None:
    for member in cluster.nodes:
        for address in ("node9:5432", "127.0.0.1:5432"):
            request = join.JoinRequest(address, address, __version__, observer=True, takes_key=True, proven=True)
            [outcome] = await asyncio.gather(member.ask(join.JOIN, request), return_exceptions=True)
            assert "needs the cluster key" in str(outcome)


async def an_invitation_gives_no_key(cluster: Cluster) -> None:
    new = new_node(cluster, has_key=False, await_join=True)
    await refusal_of(new)
    new.config = replace(new.config, security=replace(new.config.security, require_cluster_key=False))
    new.start()
    await asyncio.sleep(1)
    parcels = []
    cluster.world.watchers.append(parcels.append)
    assert await join_cluster(cluster, new.address) == "28000"
    secret = cluster[1].key.secret.encode()
    assert INVITE.name in {parcel.method for parcel in parcels}
    assert not [parcel for parcel in parcels if secret in parcel.body + (parcel.answer or b"")]
    assert list(await names_in(cluster)) == [1, 2, 3]


async def a_node_with_the_key_follows_no_stranger(cluster: Cluster) -> None:
    new = new_node(cluster, await_join=True)
    await asyncio.sleep(1)
    forged = Invitation(new.address, member=cluster[1].address).signed("a guess", new.node.network.claims.run)
    [outcome] = await asyncio.gather(new.ask(INVITE, forged), return_exceptions=True)
    assert "has another cluster key" in str(outcome)
    assert await join_cluster(cluster, new.address) == 4


MISTAKES = {
    a_name_is_unique: (names.named, "holder.state == ACTIVE or member.state != ACTIVE", "False"),
    a_name_outlives_a_controller_that_drops_it: (
        ClusterController._note,
        "await self._name(report.node, report.name)",
        "",
    ),
    only_a_new_node_needs_the_clusters_name: (join.join, "if cluster_name:", "if False:"),
    a_node_without_the_key_neither_joins_nor_waits: (
        Arrival._check_proof,
        "if is_exposed(",
        "if False and is_exposed(",
    ),
    a_stranger_is_refused_though_no_role_has_a_password: (beyond_loopback, "return not all(", "return False and all("),
    a_node_with_the_key_follows_no_stranger: (Invitations._check, "if secret and", "if False and"),
}


@pytest.mark.parametrize("scene", [*MISTAKES, a_program_admits_only_a_node_that_waits, an_invitation_gives_no_key])
def test_who_becomes_a_member(scene) -> None:
    run_scene(scene)


@pytest.mark.mutant
@pytest.mark.parametrize("scene", MISTAKES)
def test_a_mistake_is_noticed(scene) -> None:
    with mutated(*MISTAKES[scene]), pytest.raises(AssertionError):
        run_scene(scene)
