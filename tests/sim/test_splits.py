"""Shards that split all the time, among every fault: nothing is wrong, and a build that splits wrongly is noticed.

SIM_SEEDS sets how many runs there are.
"""

from __future__ import annotations

import asyncio
import os
from unittest.mock import patch

import pytest

from shardforge.shard.disk.files import DiskFiles, ShardFiles
from shardforge.shard.disk.split import Division
from shardforge.shard.leader.service import Leaders
from shardforge.shard.state.application import Application
from shardforge.shard.state.command import Split
from shardforge.sim.faults import KINDS
from shardforge.sim.run import Report, simulate
from shardforge.storage import mvcc
from shardforge.storage.engine import Engine
from shardforge.storage.memory import MemoryEngine
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, boundary_of, run_scene
from tests.sim.seeds import assert_noticed

SEEDS = max(10, int(os.environ.get("SIM_SEEDS", "100")) * 3 // 10)
FIRST_SEED = 200
BATCH = 10
MINUTES = 0.15
WORKLOADS = ("append", "bank", "register", "counter", "ddl")
FAULTS = (*KINDS, "split", "split", "split", "split")


def _simulate(seed: int) -> Report:
    return simulate(
        seed,
        minutes=MINUTES,
        workload=WORKLOADS[seed % 5],
        faults=(*KINDS, *["split"] * len(KINDS)),  # half of all faults, however many other kinds there are
        nodes=(3, 5, 3)[seed % 3],
    )


@pytest.mark.slow
@pytest.mark.parametrize("first", range(FIRST_SEED, FIRST_SEED + SEEDS, BATCH))
def test_nothing_is_wrong_while_shards_split(first: int) -> None:
    splits = 0
    for seed in range(first, first + BATCH):
        report = _simulate(seed)
        assert not report.violations, report
        splits += report.splits
    assert splits > BATCH // 2


def test_a_node_that_misses_a_shard_leaves_leading_to_others() -> None:
    """Seed 116: it handed over again and again at one moment, and time stood still."""
    report = simulate(116, minutes=0.25, workload="bank", faults=FAULTS, nodes=3)
    assert not report.violations, report


_fork = DiskFiles.fork


def _fork_what_was_flushed(files: DiskFiles, division: Division, engine: Engine) -> ShardFiles | None:
    assert isinstance(engine, MemoryEngine)
    return _fork(files, division, MemoryEngine(dict(engine._flushed)))


@pytest.mark.mutant
def test_a_child_from_before_its_checkpoint_is_noticed() -> None:
    with patch.object(DiskFiles, "fork", _fork_what_was_flushed):
        assert_noticed(0, workload="append", faults=("split", "weather"), by="replicas differ")


async def _commit_behind_a_split(cluster: Cluster) -> None:
    client, node, key = await cluster.session(1), cluster[1], max(cluster.ids_in(1), key=boundary_of)
    await client.run("CREATE TABLE t (id int PRIMARY KEY)", "BEGIN", f"INSERT INTO t VALUES ({key})")
    parent, held = node.host.find(1), cluster.hold("raft", sender=1, count=None)
    split = Split(2, boundary_of(key), 2, 1, parent.led_term, parent.machine.state.merge_attempt)
    cut = node.begin(node.services.leaders.reshape(parent, split))
    await asyncio.sleep(0.01)
    commit = client.start("COMMIT")
    await asyncio.sleep(0.02)
    held.release()
    await cut
    assert await commit == "ok"
    assert not list(parent.machine.engine.scan(*mvcc.versions_of(split.at, b"s"))), "the parent has the child's row"
    assert await client.value("SELECT count(*) FROM t") == 1


def test_a_commit_behind_a_split_goes_to_the_child() -> None:
    run_scene(_commit_behind_a_split, shards=1)


@pytest.mark.mutant
def test_a_build_that_leaves_such_a_commit_with_the_parent_is_noticed() -> None:
    with (
        mutated(Leaders.reshape, "if replica.id in self.led:", "if False:"),
        patch.object(Application, "_holds", lambda *_: True),
        pytest.raises(AssertionError, match="the child's row"),
    ):
        run_scene(_commit_behind_a_split, shards=1)
