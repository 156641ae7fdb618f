"""A copy of a node's disk is started at another address: one process is the node, and no commit is lost."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from shardforge.cluster import claims
from shardforge.errors import StorageError
from shardforge.node import Node
from shardforge.node.membership import takeover, witness
from shardforge.node.membership.address import AddressAnnouncer
from shardforge.node.membership.takeover import SILENCE_SECONDS, Claimant
from shardforge.shard.host import floors
from shardforge.sim.clones import Clones
from shardforge.sim.cluster import SimNode, founding_shards
from shardforge.sim.network import RAFT
from shardforge.sim.run import simulate
from shardforge.storage.wal.recovery import recover
from shardforge.txn import membership
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, SceneClient, run_scene, until
from tests.sim.seeds import assert_noticed

TABLE = "CREATE TABLE t (id int PRIMARY KEY)"


def holds(node: SimNode) -> bool:
    return node.running and node._network.claims.holds


async def count_at(node: SimNode) -> int:
    await until(lambda: node.serves)
    driver = node.connect()
    await driver.log_in()
    return await SceneClient(driver).value("SELECT count(*) FROM t")


@pytest.mark.parametrize("number", [1, 3], ids=["the controller", "a follower"])
@given_by(run_scene)
async def test_a_copy_beside_its_original_stops_for_good_and_disturbs_nobody(cluster: Cluster, *, number: int) -> None:
    client, node = await cluster.session(number), cluster[number]
    await client.run(TABLE, "BEGIN", "INSERT INTO t VALUES (1)")
    twin = node.copy_to("copy")
    twin.start()
    await until(lambda: not twin.running)
    assert f"answers as node {number} at node{number}" in twin.record.superseded
    await client.run("COMMIT")
    await cluster.crash(number)
    twin.start()
    assert not twin.running


@given_by(run_scene)
async def test_the_judge_waits_for_a_node_and_its_copy_whose_starts_both_fail_for_a_while(cluster: Cluster) -> None:
    node, judge = cluster[3], Clones(cluster.world, [], [])
    twin = node.copy_to("copy")
    await node.crash()
    with patch.object(Node, "start", side_effect=StorageError("the disk is full", "53100")):
        judging = asyncio.ensure_future(judge._judge(node, twin))
        await until(lambda: node.failures and twin.failures)
    await judging
    assert judge.refused + judge.takeovers == 1


@given_by(run_scene)
async def test_a_copy_stops_if_only_a_witness_reaches_the_original(cluster: Cluster) -> None:
    twin = cluster[3].copy_to("copy")
    cluster.world.apart = {frozenset(("node3:5432", "copy:5432")), frozenset(("node3:5432", "node1:5432"))}
    twin.start()
    await until(lambda: not twin.running)
    assert not cluster[3].record.superseded


@pytest.mark.parametrize(("number", "absence"), [(1, "cut off"), (3, "down")])
def test_a_stale_copy_takes_over_and_the_original_stops_when_it_is_back(number: int, absence: str) -> None:
    async def scene(cluster: Cluster) -> None:
        client, node = await cluster.session(2), cluster[number]
        await client.run(TABLE)
        twin = node.copy_to("copy")
        await client.run("INSERT INTO t SELECT generate_series(1, 8)")
        await asyncio.sleep(0.1)
        if absence == "down":
            await node.crash()
        cluster.world.apart = {
            frozenset((node.address, other)) for other in ("node1:5432", "node2:5432", "node3:5432", "copy:5432")
        }
        twin.start()
        assert await count_at(twin) == 8
        await until(
            lambda: all(floors.has_reached(one.group.raft, twin.host.floors[one.id]) for one in twin.host.replicas)
        )
        assert not twin.failures, "no leader has counted on the entries that it lacked"
        await twin.crash()
        await cluster.restart(*({1, 2, 3} - {number}))  # the witnesses must know the claim from their disks
        cluster.world.apart = set()
        if absence == "down":
            node.start()
        await until(lambda: not node.running)
        assert "has taken over" in node.record.superseded

    run_scene(scene)


async def a_commit_that_the_copy_lacks(cluster: Cluster) -> None:
    """Nodes 1 and 3 have a commit. Then node 2, which lacks it, is alone with a copy of node 3 that lacks it too."""
    client = await cluster.session(1)
    await client.run(TABLE)
    await asyncio.sleep(0.5)
    twin = cluster[3].copy_to("copy")
    unsent = cluster.hold(RAFT, sender=1, to=2, count=None)
    await client.run("INSERT INTO t VALUES (1)")
    await cluster.crash(3)
    twin.start()
    await until(lambda: holds(twin))
    await cluster.crash(1)
    unsent.drop()
    await asyncio.sleep(3)
    cluster[1].start()
    assert await count_at(cluster[2]) == 1, "the commit is lost"


def test_a_stale_copy_helps_no_voter_to_win_that_lacks_a_commit() -> None:
    run_scene(a_commit_that_the_copy_lacks)


async def an_original_that_is_back_after_the_last_probe(cluster: Cluster) -> None:
    """It has renewed its lease, and so may answer from its caches, although the copy has taken over."""
    await until(lambda: cluster[3].serves)
    original, twin = cluster[3].store.membership, cluster[3].copy_to("copy")
    with patch.object(takeover, "presence_at", no_answer), patch.object(witness, "presence_at", no_answer):
        twin.start()
        await until(lambda: original.incarnation not in cluster[1].store.membership.roster)
    assert not original.held(), "locks no longer wait for a process that still serves"
    await until(lambda: twin.serves)


async def no_answer(*_: object) -> None:
    return None


def test_a_copy_waits_for_the_lease_of_its_original() -> None:
    run_scene(an_original_that_is_back_after_the_last_probe)


async def a_partition_between_the_two(cluster: Cluster) -> None:
    """Each of the two would have a majority, with one of the other nodes."""
    twin = cluster[3].copy_to("copy")
    cluster.world.apart = {
        frozenset((one, other)) for one in ("node1:5432", "node3:5432") for other in ("node2:5432", "copy:5432")
    }
    twin.start()
    await asyncio.sleep(5 * SILENCE_SECONDS)
    assert not holds(twin), "both are node 3"
    cluster.world.apart = set()
    await until(lambda: not twin.running)
    assert cluster[3].running


def test_a_copy_waits_for_every_voter_beside_it() -> None:
    run_scene(a_partition_between_the_two)


@given_by(run_scene, nodes=2, shards=founding_shards(2, 1))
async def test_the_only_voter_asks_before_it_serves_and_its_old_copy_is_refused(cluster: Cluster) -> None:
    node = cluster[1]
    await until(lambda: len(node.host.meta.group.members.learners) == 1)
    twin = node.copy_to("old")
    await (await cluster.session(1)).run(TABLE)
    copied = recover(twin.disk.files, twin.disk.directory.shard(0).wal).index.last_index
    await until(lambda: cluster[2].host.meta.machine.applied > copied)
    await node.crash()
    twin.start()
    await until(lambda: not twin.running)
    assert "lacks commits" in twin.record.superseded
    await node.forget_copy()
    twin = node.copy_to("new")
    twin.start()
    assert await count_at(twin) == 0
    node.start()
    await until(lambda: not node.running or node.serves)
    assert node.record.superseded


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_copies_amid_crashes_and_partitions(seed: int) -> None:
    faults = ("clone", "clone", "crash", "partition", "pause", "power", "split", "move")
    report = simulate(
        seed, minutes=0.3, workload=("append", "bank")[seed % 2], nodes=(3, 3, 5)[seed % 3], faults=faults
    )
    assert not report.violations, report


# ---- broken builds ---------------------------------------------------------------------------------


@contextmanager
def every_announcement_is_believed() -> Iterator[None]:
    """The rule of release 0.4.0."""
    with (
        mutated(Claimant._resume, "if self._claims.holds or", "if True or"),
        mutated(Claimant.check, "if addresses:", "if False:"),
        mutated(AddressAnnouncer._on_announce, "not self._network.is_clear(announced.node)", "True"),
    ):
        yield


@pytest.mark.mutant
def test_a_build_that_believes_every_copy_is_noticed() -> None:
    with every_announcement_is_believed(), patch("shardforge.sim.clones.PROGRESS_SECONDS", 12.0):
        assert_noticed(by="both continue", minutes=0.05, faults=("clone",))


@pytest.mark.mutant
def test_a_build_whose_copies_vote_without_floors_is_noticed() -> None:
    with (
        mutated(floors.admit, "    raise_term(raft, floor)", "    return True"),
        pytest.raises(AssertionError, match="the commit is lost"),
    ):
        run_scene(a_commit_that_the_copy_lacks)


@pytest.mark.mutant
def test_a_build_whose_copies_need_only_a_majority_is_noticed() -> None:
    with (
        mutated(claims.awaited, "return beside & silent", "return set()"),
        pytest.raises(AssertionError, match="both are node 3"),
    ):
        run_scene(a_partition_between_the_two)


@pytest.mark.mutant
def test_a_build_whose_copies_replace_their_original_at_once_is_noticed() -> None:
    with (
        mutated(membership.join, "0 if services.host.detours.claim else former", "former"),
        pytest.raises(AssertionError, match="still serves"),
    ):
        run_scene(an_original_that_is_back_after_the_last_probe)
