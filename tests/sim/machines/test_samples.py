"""Another process of the controller's machine takes the samples for statistics."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.sql.statistics.examination import EXAMINE, Examiner
from tests.asynchronous import given_by
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, SceneClient, run_scene, until

TABLE = "CREATE TABLE t AS SELECT g % 7 AS kind FROM generate_series(1, 100) g"


async def distinct_kinds(cluster: Cluster, client: SceneClient) -> int:
    """The number of values that the statistics have, once there are some."""
    await until(lambda: cluster[1].lifecycle.incarnation.instance.catalog.statistics)
    return await client.value("SELECT n_distinct::int FROM pg_stats WHERE tablename = 't'")


async def a_process_ends_amid_its_sample(cluster: Cluster) -> None:
    client, orders = await cluster.session(1), cluster.hold(EXAMINE)
    await client.run(TABLE)
    await asyncio.sleep(2)
    assert await client.rows("SELECT 1 FROM pg_stats WHERE tablename = 't'") == [], "the controller has sampled"
    [order] = orders.parcels
    await cluster.crash(order.to)
    assert await distinct_kinds(cluster, client) == 7


def test_another_process_samples_and_the_next_one_takes_its_place() -> None:
    run_scene(a_process_ends_amid_its_sample, nodes=3, processes=3, shards=1, analyzing=True)


@pytest.mark.mutant
def test_a_controller_that_samples_by_itself_is_noticed() -> None:
    with mutated(Examiner.examine, "not helpers", "True"), pytest.raises(AssertionError, match="has sampled"):
        run_scene(a_process_ends_amid_its_sample, nodes=3, processes=3, shards=1, analyzing=True)


@given_by(run_scene, nodes=2, processes=2, shards=1, analyzing=True)
async def test_a_sample_that_is_ordered_before_ddl_is_taken_again(cluster: Cluster) -> None:
    client, orders = await cluster.session(1), cluster.hold(EXAMINE)
    await client.run(TABLE)
    await orders.caught()
    await client.run("ALTER TABLE t ALTER kind TYPE text USING kind % 3")
    orders.release()
    assert await distinct_kinds(cluster, client) == 3
