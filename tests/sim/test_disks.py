"""Disks that lose bytes of replicas, or are full for a while: in the end every replica is whole again, by itself.

SIM_SEEDS sets how many runs there are.
"""

from __future__ import annotations

import asyncio
import errno
import os
import tempfile
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.shard.disk.full_disk import Room
from shardforge.shard.host.host import Host
from shardforge.shard.replica.repair import Repair
from shardforge.shard.snapshot.fetch import Fetch
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.sim import faults
from shardforge.sim.cluster import SimNode
from shardforge.sim.run import simulate
from shardforge.sim.workloads.basic import WORKLOADS
from shardforge.sim.world import World
from shardforge.storage.engine import Engine
from shardforge.storage.files import NoSpaceError
from shardforge.storage.wal.log import RaftLog
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until
from tests.sim.seeds import assert_noticed

SEEDS = max(12, int(os.environ.get("SIM_SEEDS", "100")) // 20)
BATCH = 6
FAULTS = (
    "damage",
    "damage",
    "full-disk",
    "broken-disk",
    "flaky-disk",
    "torn-step",
    "crash",
    "partition",
    "split",
    "move",
)


@pytest.mark.slow
@pytest.mark.parametrize("first", range(518, 518 + SEEDS, BATCH))
def test_damaged_replicas_are_made_anew_and_full_ones_go_on(first: int) -> None:
    names = list(WORKLOADS)
    damages = 0
    # Any change of the product changes which faults a seed draws, so more seeds run until enough have struck.
    for seed in range(first, first + 3 * BATCH):
        if seed >= first + BATCH and damages >= BATCH // 2:
            break
        workload, nodes = names[seed % len(names)], (3, 3, 5)[seed % 3]
        report = simulate(seed, minutes=0.15, workload=workload, faults=FAULTS, nodes=nodes)
        assert not report.violations, report
        damages += report.damages
    assert damages >= BATCH // 2, "the faults have struck"


def test_a_node_with_rocksdb_is_sent_files_and_leaves_none(tmp_path: Path) -> None:
    async def scene(cluster: Cluster) -> None:
        client = await cluster.session(1)
        await client.run("CREATE TABLE t (id int PRIMARY KEY)")
        await cluster.crash(3)
        await client.run(*(f"INSERT INTO t VALUES ({number})" for number in range(60)))
        await cluster.restart(3)
        await until(lambda: cluster[3].host.snapshots.received)
        await cluster.lead(1, 3)
        await cluster.restart(1, 2, 3)
        assert await (await cluster.session(3)).value("SELECT count(*) FROM t") == 60
        assert cluster[3].host.find(1).machine.engine.path.is_relative_to(tmp_path)

    with patch("tempfile.tempdir", str(tmp_path)), patch.object(Fetch, "_from_pairs", None):
        run_scene(scene, shards=1, rocksdb=True)
    assert not any(tmp_path.iterdir())


def test_a_replica_of_a_child_that_has_lost_all_its_files_is_made_anew() -> None:
    async def scene(cluster: Cluster) -> None:
        client = await cluster.session(1)
        await client.run("CREATE TABLE t (id int PRIMARY KEY) WITH (sharding = 'hash')")
        await client.run("INSERT INTO t SELECT generate_series(1, 60)")
        child = await cluster.split(1)
        await until(lambda: cluster[3].host.find(child))
        await cluster.crash(3)
        disk = cluster[3].disk
        for name in ("data", "wal"):
            disk.files.remove_folder(folder := disk.directory.shard(child).path / name)
            disk.files.make_folder(folder)
        await cluster.restart(3)
        assert list(cluster[3].host.lost) == [child]
        await until(lambda: (replica := cluster[3].host.find(child)) and 3 in replica.group.reader.members.voters)
        await cluster.lead(child, 3)
        assert await (await cluster.session(3)).value("SELECT count(*) FROM t") == 60

    run_scene(scene, shards=1)


_open = Host.open


def _open_and_forget(host: Host, shards: Iterable[ShardDescriptor]) -> None:
    _open(host, shards)
    host.lost.clear()


@pytest.mark.mutant
def test_a_build_that_makes_a_member_anew_before_its_group_removed_it_is_noticed() -> None:
    with patch.multiple(faults, IN_THE_LOG=1.0, FOUND_BY_A_START=1.0), patch.object(Host, "open", _open_and_forget):
        assert_noticed(minutes=0.03, workload="counter", faults=("damage",), by="replicas stay at")


async def _two_disks_fail_and_then_the_power(cluster: Cluster) -> None:
    client = await cluster.session(1)
    await client.run("CREATE TABLE t (id int PRIMARY KEY)")
    cluster.world.failing = dict.fromkeys((2, 3), {"sync": errno.EIO}.get)
    first = client.start("INSERT INTO t VALUES (1)")
    await until(lambda: all(cluster[node].host.find(1).failure for node in (2, 3)))
    cluster.world.failing.clear()
    await first
    await (await cluster.session(1)).run("INSERT INTO t VALUES (2)")
    await cluster.crash(1)
    await cluster.restart(2, 3)
    assert not cluster[2].host.lost | cluster[3].host.lost, "a log is lost"
    assert await (await cluster.session(2)).value("SELECT count(*) FROM t WHERE id = 2"), "an acknowledged row is lost"


def test_what_a_failed_sync_left_is_not_taken_for_durable() -> None:
    run_scene(_two_disks_fail_and_then_the_power, shards=1)


@pytest.mark.mutant
def test_a_build_that_takes_what_a_failed_sync_left_for_durable_is_noticed() -> None:
    trusting = mutated(RaftLog._recover, " or not settled", "")
    with trusting, pytest.raises(AssertionError, match="log is lost"):
        run_scene(_two_disks_fail_and_then_the_power, shards=1)


async def _apply_nothing_again(_repair: Repair, _engine: Engine) -> None:
    """What was only in memory is missing from the engine that takes the damaged one's place."""


FOUND_BY_COMPACTIONS = {"IN_THE_LOG": 0.0, "FOUND_BY_A_COMPACTION": 1.0, "FOUND_BY_A_START": 0.0}


def test_an_engine_is_renewed_after_a_compaction_has_met_damage() -> None:
    with patch.multiple(faults, **FOUND_BY_COMPACTIONS):
        assert not simulate(0, minutes=0.1, workload="bank", faults=("damage",)).violations


@pytest.mark.mutant
def test_a_build_that_replays_no_log_into_a_renewed_engine_is_noticed() -> None:
    with patch.multiple(faults, **FOUND_BY_COMPACTIONS), patch.object(Repair, "_replay", _apply_nothing_again):
        assert_noticed(minutes=0.1, workload="bank", faults=("damage",), by="in all accounts")


async def the_disks_of_both_followers_are_full(cluster: Cluster) -> None:
    client = await cluster.session(1)
    await client.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    cluster.world.broken.update({2: errno.ENOSPC, 3: errno.ENOSPC})
    insert = client.start("INSERT INTO t VALUES (2)")
    await asyncio.sleep(0.3)
    assert not insert.done(), "a commit is acknowledged on one disk"
    cluster.world.broken.clear()
    assert await insert == "ok"


def test_a_commit_waits_until_a_majority_has_room_for_it() -> None:
    run_scene(the_disks_of_both_followers_are_full)


async def _take_it_for_done(_room: Room, work: Callable[[], Awaitable[Any]]) -> Any:
    try:
        return await work()
    except NoSpaceError:
        return None


@pytest.mark.mutant
def test_a_build_that_takes_what_a_full_disk_refused_for_written_is_noticed() -> None:
    with patch.object(Room, "found_for", _take_it_for_done), pytest.raises(AssertionError, match="on one disk"):
        run_scene(the_disks_of_both_followers_are_full)


async def test_a_node_that_takes_the_configuration_of_one_with_rocksdb_has_a_real_folder() -> None:
    world = World(1)
    old = SimNode(world, 1, 1, rocksdb=True)
    new = SimNode(world, 2, 1, configure=lambda _: old.config)
    try:
        assert new.disk.directory.path.is_relative_to(tempfile.gettempdir())
    finally:
        old.disk.close()
        new.disk.close()
