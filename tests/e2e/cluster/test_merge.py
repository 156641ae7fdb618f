"""Shards that became small are merged while a client writes, also when nodes die in the midst of it."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import psycopg
import pytest

from tests.e2e.clusters import ClusterProcesses
from tests.e2e.reshaping import ask, fill, kill_controller_before, shards_of, three_nodes, writing
from tests.e2e.waiting import until

pytestmark = pytest.mark.e2e

SETTINGS = {
    "SHARDFORGE_SHARDING_MAX_SHARD_SIZE": "10MB",
    "SHARDFORGE_SHARDING_MERGE_AFTER_SEC": "2",
    "SHARDFORGE_STORAGE_GC_RETENTION_SEC": "1",
}
SHARDS = ["shard_000", "shard_001"]
MIDDLE = bytes.fromhex("680020")
SLOW = partial(pytest.param, marks=pytest.mark.slow)


@pytest.fixture(scope="module")
def cluster(module_path: Path) -> Iterator[ClusterProcesses]:
    """Each test finds one data shard, and leaves one."""
    with three_nodes(module_path, SETTINGS) as made:
        yield made


def split(cluster: ClusterProcesses) -> None:
    until(lambda: len(shards_of(cluster)) == 2 or ask(cluster, "shard.split", (1, MIDDLE)))


def merge(cluster: ClusterProcesses) -> None:
    """What was split by hand is not merged by itself."""
    until(lambda: len(shards_of(cluster)) == 1 or ask(cluster, "shard.merge", 1))


@pytest.mark.slow
def test_a_truncated_table_leaves_one_shard(cluster: ClusterProcesses) -> None:
    with writing(cluster) as writer:
        fill(cluster, 30_000)
        until(lambda: len(shards_of(cluster)) >= 2)
        with cluster.connect() as connection:
            connection.execute("TRUNCATE big")
        until(lambda: len(shards_of(cluster)) == 1)
    assert not [error for error in writer.errors if isinstance(error, psycopg.errors.QueryCanceled)]


@pytest.mark.parametrize("step", [SLOW("reshape.seal"), "Merge", SLOW("conclude")])
def test_the_controller_dies_in_mid_merge(cluster: ClusterProcesses, step: str) -> None:
    """The next controller finishes a merge whose last command was ordered, and undoes any other."""
    with writing(cluster) as writer:
        split(cluster)
        kill_controller_before(step, cluster, writer, lambda: ask(cluster, "shard.merge", 1))
        until(lambda: len(shards_of(cluster)) == (1 if step == "conclude" else 2))
        merge(cluster)


def test_what_was_merged_is_one_after_a_restart_of_everything(cluster: ClusterProcesses) -> None:
    with writing(cluster):
        split(cluster)
        merge(cluster)
        cluster.kill()
        for node in cluster.nodes.values():
            node.start()
        cluster.settle()
    assert [(shard["start"], shard["end"]) for shard in shards_of(cluster)] == [("", "73")]
    until(lambda: [_folders(node.data) for node in cluster.nodes.values()] == [SHARDS] * 3)


def _folders(data: Path) -> list[str]:
    return sorted(path.name for path in (data / "shards").iterdir())
