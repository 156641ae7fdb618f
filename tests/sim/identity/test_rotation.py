"""The cluster key is replaced while the nodes serve, and that locks out a node which has left."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace

import pytest

from shardforge.cluster import key
from shardforge.errors import DatabaseError
from shardforge.node.admin import DECOMMISSION, LEAVE
from shardforge.node.agent import DROP
from shardforge.node.keyring import GIVE_KEY, Keyring
from shardforge.node.membership.admission import AdmissionService
from shardforge.node.membership.rotation import ROTATE_KEY, RotationProgress
from shardforge.rpc.calls import unpack
from shardforge.sim.cluster import SimNode
from shardforge.sim.run import simulate
from shardforge.versions import OLDEST
from tests.sim.identity.test_joining import new_node, refusal_of
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, Held, run_scene, until
from tests.sim.seeds import assert_noticed


async def first_key(cluster: Cluster) -> str:
    await until(lambda: all(node.key.required for node in cluster.nodes))
    return cluster[1].key.secret


async def rotated(node: SimNode, goal: int = 0) -> RotationProgress:
    """Ask as the command does, for ten seconds at most."""
    progress = RotationProgress(goal)
    for _ in range(40):
        with suppress(DatabaseError):
            progress = await node.ask(ROTATE_KEY, progress.goal)
        if progress.done:
            break
        await asyncio.sleep(0.25)
    return progress


def hold_step(cluster: Cluster, step: int, node: int) -> Held:
    return cluster.hold(GIVE_KEY, to=node, when=lambda one: unpack(one.body, key.ClusterKey).step == step, count=None)


def secrets_of(*nodes: SimNode) -> set[str]:
    return {secret for node in nodes for secret in node.key.accepted}


async def a_node_that_has_left_is_locked_out(cluster: Cluster) -> None:
    old, gone = await first_key(cluster), cluster[3]
    client = await cluster.session(2)
    await client.run("CREATE TABLE t (id int PRIMARY KEY)")
    await until(lambda: len(cluster[1].controller.sight().alive) == 3)
    lingering = cluster.hold(DROP, to=3, count=None)
    await cluster[2].ask(LEAVE, 3)
    progress = await rotated(cluster[2])
    assert "node 3 has yet to leave" in progress.obstacle
    lingering.release()
    await until(lambda: gone.has_left)

    rotating, rows = asyncio.create_task(rotated(cluster[2], progress.goal)), 0
    while not rotating.done():
        await client.run(f"INSERT INTO t VALUES ({(rows := rows + 1)})")
    assert rotating.result().done
    assert await client.value("SELECT count(*) FROM t") == rows
    [new] = secrets_of(cluster[1], cluster[2])
    assert secrets_of(gone) == {old} != {new}

    assert "has another key" in await refusal_of(new_node(cluster, secret=old))


async def a_member_that_is_down_delays_the_rotation_and_returns(cluster: Cluster) -> None:
    old = await first_key(cluster)
    await cluster.crash(3)
    progress = await rotated(cluster[2])
    assert "node 3 does not answer" in progress.obstacle
    await cluster.restart(3)
    assert (await rotated(cluster[2], progress.goal)).done
    assert len(secrets_of(*cluster.nodes) - {old}) == len(secrets_of(*cluster.nodes)) == 1


async def a_node_that_is_lost_amid_a_rotation_knows_nothing_of_the_next(cluster: Cluster) -> None:
    await first_key(cluster)
    held = hold_step(cluster, 2, 3)
    await cluster[2].ask(ROTATE_KEY, 0)
    await held.caught()
    await cluster.crash(3)
    held.drop()
    await asyncio.sleep(4)
    goal = (await cluster[2].ask(ROTATE_KEY, 0)).goal
    await cluster[2].ask(DECOMMISSION, 3)
    assert (await rotated(cluster[2], goal)).done
    assert secrets_of(cluster[3]).isdisjoint(secrets_of(cluster[1], cluster[2]))


async def a_rotation_outlives_a_power_failure(cluster: Cluster) -> None:
    await first_key(cluster)
    for step in (1, 5, 9):
        old, held = cluster[1].key.secret, hold_step(cluster, step, lagging := cluster.controller % 3 + 1)
        await cluster[lagging].ask(ROTATE_KEY, 0)
        await held.caught()
        for node in cluster.nodes:
            await node.crash()
        held.drop()
        await cluster.restart(1, 2, 3)
        await until(lambda old=old: old not in secrets_of(*cluster.nodes), 8)
        assert len({node.key for node in cluster.nodes}) == 1
        await until(lambda: cluster.controller and cluster[cluster.controller].controller)


async def a_node_joins_with_the_old_key_amid_a_rotation(cluster: Cluster) -> None:
    old, held = await first_key(cluster), hold_step(cluster, 2, 3)
    goal = (await cluster[2].ask(ROTATE_KEY, 0)).goal
    await held.caught()
    new = new_node(cluster, secret=old)
    await until(lambda: new.running)
    held.release()
    assert (await rotated(cluster[2], goal)).done
    await until(lambda: new.serves)
    assert len({node.key for node in cluster.nodes}) == 1
    assert old not in secrets_of(new)


async def a_late_step_changes_nothing(cluster: Cluster) -> None:
    await first_key(cluster)
    late = cluster.hold(GIVE_KEY, to=3)
    assert (await rotated(cluster[2])).done
    late.release()
    await asyncio.sleep(1)
    assert len({node.key for node in cluster.nodes}) == 1


MISTAKES = {
    a_node_that_has_left_is_locked_out: (key.begun, " and not leaving(members)", ""),
    a_member_that_is_down_delays_the_rotation_and_returns: (key.all_members_have_key, "return all(", "return any("),
    a_node_that_is_lost_amid_a_rotation_knows_nothing_of_the_next: (
        key.rotation_goal,
        "-key.step % ROTATION_STEPS + ROTATION_STEPS",
        "ROTATION_STEPS - key.step % ROTATION_STEPS",
    ),
    a_rotation_outlives_a_power_failure: (Keyring.job, "at_once=True", "at_once=not self.key.step"),
    a_node_joins_with_the_old_key_amid_a_rotation: (
        AdmissionService.on_join_request,
        " and admission.key.accepted == before.accepted == (before.secret,)",
        "",
    ),
    a_late_step_changes_nothing: (key.replaces, "(given.step, given.required) >= (own.step, own.required)", "True"),
}


@pytest.mark.parametrize("scene", MISTAKES)
def test_rotation(scene) -> None:
    run_scene(scene, shards=1)


@pytest.mark.mutant
@pytest.mark.parametrize("scene", MISTAKES)
def test_a_mistake_is_noticed(scene) -> None:
    with mutated(*MISTAKES[scene]), pytest.raises((AssertionError, TimeoutError)):
        run_scene(scene, shards=1)


def test_a_rotation_waits_for_the_clusters_version() -> None:
    async def scene(cluster: Cluster) -> None:
        old = await first_key(cluster)
        parcels = []
        cluster.world.watchers.append(parcels.append)
        with pytest.raises(DatabaseError, match="until the cluster's version is"):
            await cluster[2].ask(ROTATE_KEY, 0)
        assert {one.to for one in parcels if one.method == ROTATE_KEY.name} == {2}, "the controller may be an old node"
        assert secrets_of(*cluster.nodes) == {old}

    def holding(config):
        return replace(config, cluster=replace(config.cluster, hold_version=True))

    run_scene(scene, shards=1, version=OLDEST, configure=holding)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_rotations_amid_faults(seed: int) -> None:
    assert not simulate(seed, minutes=0.2, faults=("rotate-key", "crash", "partition", "late", "torn-step")).violations


@pytest.mark.slow
@pytest.mark.mutant
def test_a_rotation_that_skips_a_step_is_noticed() -> None:
    skipped = "return ClusterKey(new_secret(), True, key.secret, key.step + 2)"
    with mutated(key.begun, "return ClusterKey(key.secret, True, new_secret(), key.step + 1)", skipped):
        assert_noticed(minutes=0.03, faults=("rotate-key",), by="refuses the cluster key")
