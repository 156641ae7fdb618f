"""Shards that outgrow `sharding.max_shard_size` split while clients write, also when nodes die in the midst of it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.client import insist
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.reshaping import ask, fill, kill_controller_before, shards_of, three_nodes, writing
from tests.e2e.waiting import until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

ROWS = 24_000
SHARDS_MIN = 3
COUNTS = "SELECT count(*), count(DISTINCT id) FROM big"


@pytest.fixture(scope="module")
def cluster(module_path: Path) -> Iterator[ClusterProcesses]:
    """A cluster whose shards have split by themselves, beside a writer."""
    with three_nodes(module_path, {"SHARDFORGE_SHARDING_MAX_SHARD_SIZE": "4MB"}) as made:
        with writing(made):
            fill(made, ROWS)
            until(lambda: len(shards_of(made)) >= SHARDS_MIN)
        yield made


def has_all_rows(cluster: ClusterProcesses) -> bool:
    return insist(cluster, lambda connection: connection.execute(COUNTS).fetchone()) == (ROWS, ROWS)


def starts_of(cluster: ClusterProcesses) -> set[str]:
    return {shard["start"] for shard in shards_of(cluster)}


def split_the_largest(cluster: ClusterProcesses) -> bool:
    return ask(cluster, "shard.split", (max(shards_of(cluster), key=lambda shard: shard["bytes"])["id"], b""))


def test_shards_that_split_under_load_lose_no_row(cluster: ClusterProcesses) -> None:
    assert has_all_rows(cluster)


@pytest.mark.parametrize("step", ["reshape.cut", "conclude"])
def test_the_controller_dies_in_mid_split(cluster: ClusterProcesses, step: str) -> None:
    """The next controller finishes a split whose cut was made. Either way, shards can be split afterwards."""
    before = starts_of(cluster)
    with writing(cluster) as writer:
        kill_controller_before(step, cluster, writer, lambda: split_the_largest(cluster))
        if step == "conclude":
            until(lambda: starts_of(cluster) > before)
        until(lambda: split_the_largest(cluster))
    assert starts_of(cluster) > before
    assert has_all_rows(cluster)


def test_what_was_split_is_there_after_a_restart_of_everything(cluster: ClusterProcesses) -> None:
    before = {(shard["id"], shard["start"]) for shard in shards_of(cluster)}
    cluster.kill()
    for node in cluster.nodes.values():
        node.start()
    cluster.settle()
    assert {(shard["id"], shard["start"]) for shard in shards_of(cluster)} >= before  # a large one may split again
    assert has_all_rows(cluster)
    cluster.verify()
