"""Snapshots cut off in the midst of their transfer: nothing is wrong, and a build that installs half is noticed.

SIM_SEEDS sets how many runs there are.
"""

from __future__ import annotations

import asyncio
import os
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest

from shardforge.errors import DatabaseError
from shardforge.ids import NodeId, ShardId
from shardforge.shard.replica import staging
from shardforge.shard.replica.member import GroupMember
from shardforge.shard.snapshot import fetch
from shardforge.shard.snapshot.fetch import Fetch
from shardforge.shard.snapshot.pins import Pins
from shardforge.sim import cluster
from shardforge.sim.run import Report, simulate
from shardforge.storage.engine import Engine
from tests.sim.scenes import Cluster, run_scene
from tests.sim.seeds import assert_noticed

SEEDS = max(10, int(os.environ.get("SIM_SEEDS", "100")) // 20)
BATCH = 5
WORKLOADS = ("once", "fed-bank", "append", "counter", "ddl")
FAULTS = ("snapshot", "snapshot", "broken-disk", "weather", "power")


def _simulate(seed: int) -> Report:
    return simulate(seed, minutes=0.15, workload=WORKLOADS[seed % 5], faults=FAULTS, nodes=(3, 5)[seed % 2])


@pytest.mark.slow
@pytest.mark.parametrize("first", range(300, 300 + SEEDS, BATCH))
def test_nothing_is_wrong_when_snapshots_are_cut_off(first: int) -> None:
    """Not every seed cuts a snapshot off, so a batch with too few goes on with further seeds."""
    interruptions = 0
    for seed in range(first, first + 4 * BATCH):
        if seed >= first + BATCH and interruptions >= BATCH // 2:
            break
        report = _simulate(seed)
        assert not report.violations, report
        interruptions += report.interruptions
    assert interruptions >= BATCH // 2


async def _copy_beside_writes(cluster: Cluster) -> None:
    """Node 3 gets a snapshot that takes several times as long as the leader's log lasts."""
    await cluster.lead(1, 1)
    client, key = await cluster.session(1), cluster.ids_in(1)[0]
    await client.run("CREATE TABLE wide (id int, n int, filler text, PRIMARY KEY (id, n)) WITH (shard_key = 'id')")
    await cluster.crash(3)
    for n in range(300):
        await client.run(f"INSERT INTO wide VALUES ({key}, {n}, repeat('x', 600))")
    await cluster.restart(3)
    for n in range(300, 600):
        await client.run(f"INSERT INTO wide VALUES ({key}, {n})")
        await asyncio.sleep(0.005)
    group = cluster[1].host.find(1).group
    assert group.followers()[3] > group.last_index - 10, "it has not caught up"
    assert group.last_index - group.first_index < 60, "the log is short again"


def test_a_replica_catches_up_although_its_copy_outlasts_the_log() -> None:
    run_scene(_copy_beside_writes)


@pytest.mark.mutant
def test_a_build_that_cuts_the_log_behind_a_snapshot_is_noticed() -> None:
    forgetful = patch.object(GroupMember, "spare_for_snapshots", lambda _group, cut_to: cut_to)
    with forgetful, pytest.raises(AssertionError, match="has not caught up"):
        run_scene(_copy_beside_writes)


async def _copy_of_a_later_state(cluster: Cluster) -> None:
    """Entries are applied between the announcement of each snapshot and its checkpoint."""
    files = Pins.files

    async def late(*arguments: Any) -> Any:
        await asyncio.sleep(0.05)
        return await files(*arguments)

    with patch.object(Pins, "files", late), patch.object(Fetch, "pull", side_effect=AssertionError("pairs")):
        await _copy_beside_writes(cluster)


def test_files_that_are_later_than_their_announcement_are_installed_as_what_they_are() -> None:
    run_scene(_copy_of_a_later_state)


@pytest.mark.mutant
def test_a_build_that_takes_files_for_the_announced_state_is_noticed() -> None:
    credulous = patch.object(staging, "as_fetched", lambda announced, _term, _staged: announced)
    with credulous, pytest.raises(AssertionError):
        run_scene(_copy_of_a_later_state)


_pull = Fetch.pull


async def _pull_what_comes(fetching: Fetch, node: NodeId, shard: ShardId, pin: int, staged: Engine) -> None:
    try:
        await _pull(fetching, node, shard, pin, staged)
    except DatabaseError:
        return  # taken for the whole


@pytest.mark.mutant
def test_a_build_that_installs_half_a_snapshot_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster, "PIECE_BYTES", 48)  # so that little is there when the first call fails
    monkeypatch.setattr(fetch, "ATTEMPTS", 1)
    with patch.object(Fetch, "pull", _pull_what_comes), patch.object(Pins, "files", AsyncMock(return_value=[])):
        assert_noticed(minutes=0.15, workload="tickets", faults=("snapshot",), by="replicas differ")
