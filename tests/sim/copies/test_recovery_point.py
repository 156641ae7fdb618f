"""A node notes a recovery point only when its replicas have every commit up to it."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.node.recovery_point import PointKeeper, read_point
from shardforge.sim.network import RAFT
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene, until


async def one_shard_lags(cluster: Cluster) -> None:
    client, directory = await cluster.session(1), cluster[3].disk.directory
    await client.run("CREATE TABLE t (id int PRIMARY KEY)")
    await until(lambda: read_point(directory))
    await cluster.lead(2, 2)
    held = cluster.hold(RAFT, sender=2, to=3, count=None)
    await client.run(f"INSERT INTO t VALUES ({cluster.ids_in(1)[0]}), ({cluster.ids_in(2)[0]})")
    committed = cluster[1].services.oracle.last
    await asyncio.sleep(2)
    assert read_point(directory).timestamp < committed, "the point has a commit that a replica lacks"
    held.drop()
    await until(lambda: read_point(directory).timestamp >= committed)


def test_the_point_waits_for_a_replica_that_lags() -> None:
    run_scene(one_shard_lags)


@pytest.mark.mutant
def test_a_build_that_notes_a_point_too_early_is_noticed() -> None:
    with (
        mutated(PointKeeper.keep, "states[shard].index < index", "False"),
        pytest.raises(AssertionError, match="lacks"),
    ):
        run_scene(one_shard_lags)
