"""A restore brings everything while shards are cut ahead of its pages, leaders change and nodes are lost."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from unittest.mock import patch

import pytest

from shardforge.backup import by_workers, recovery
from shardforge.backup.creation import create
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Planner, Selection
from shardforge.backup.whole import commit_keys, processes
from shardforge.cluster.splitpoint import before_filling
from shardforge.errors import ConsensusError
from shardforge.node.controller import splits
from shardforge.sim.cluster import end_all
from shardforge.sim.run import simulate
from shardforge.sim.truth import leftovers
from shardforge.sim.workloads.backups import memory_archive
from shardforge.sql.bulk import restored_pages
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene
from tests.sim.seeds import assert_noticed

pytestmark = pytest.mark.interpreted


async def a_restore_at_another_node_than_the_controller(cluster: Cluster) -> None:
    node, archive = cluster[cluster.controller % 3 + 1], memory_archive()
    client, asked = await cluster.session(1), LocalCluster(node.instance)
    await client.run("CREATE TABLE t (id int PRIMARY KEY, v text)")
    await client.run("INSERT INTO t SELECT g, md5(g::text) FROM generate_series(1, 300) g")
    await node.begin(create(asked, archive))
    await client.run("UPDATE t SET v = '' WHERE id % 5 = 0", "DELETE FROM t WHERE id % 7 = 0")
    await node.begin(create(asked, archive))
    shards = len(cluster[cluster.controller].controller.splitting.shards)
    restoring = asyncio.ensure_future(
        node.begin(recovery.restore(asked, archive, wanted=Selection("shardforge", "t", "b")))
    )
    await cluster.lead(2, cluster.leader_of(2) % 3 + 1)
    await restoring
    assert len(cluster[cluster.controller].controller.splitting.shards) > shards
    client = await cluster.session(1)
    assert await client.rows("TABLE b ORDER BY id") == await client.rows("TABLE t ORDER BY id"), "rows differ"


def play() -> None:
    with (
        patch.object(by_workers, "PAGE_BYTES", 1500),
        patch.object(recovery, "BLOCKS_BYTES", 2000),
        patch.object(splits, "before_filling", lambda marks, start, end, _: before_filling(marks, start, end, 4000)),
    ):
        run_scene(a_restore_at_another_node_than_the_controller)


def test_all_rows_come_while_shards_are_cut_ahead_of_them() -> None:
    play()


@pytest.mark.mutant
def test_a_worker_that_ignores_deletions_is_noticed() -> None:
    broken = mutated(restored_pages.rows_of, "rows.pop(key[1:-8], None)", "pass")
    with broken, pytest.raises(AssertionError, match="rows differ"):
        play()


async def a_whole_restore_whose_nodes_are_lost(cluster: Cluster) -> None:
    order = ("BEGIN", "SET LOCAL shardforge.commit_key = 'tea'", "INSERT INTO t (what) VALUES ('t')", "COMMIT")
    archive, source = memory_archive(), Cluster(1, 1, 1)
    try:
        await source.begin()
        client = await source.session(1)
        await client.run("CREATE ROLE boss SUPERUSER", "CREATE TABLE t (id serial PRIMARY KEY, what regclass)", *order)
        await client.run("ALTER SYSTEM SET app.shop = 7")
        await source[1].begin(create(LocalCluster(source[1].instance), archive))
    finally:
        await end_all([source[1]])
    await (await cluster.session(3)).run("CREATE ROLE guest LOGIN")  # node 3 has reserved the backup's oids now

    asked = LocalCluster(cluster[1].instance)
    with patch.object(asked, "finish_restore", side_effect=ConsensusError("lost", "55000")), suppress(ConsensusError):
        await cluster[1].begin(recovery.restore(asked, archive))
    await cluster.crash(1)
    await cluster.restart(1)
    guest = await cluster.session(3, user="guest", database="shardforge")
    await cluster[2].begin(recovery.restore(LocalCluster(cluster[2].instance), archive))

    await guest.outcome("CREATE ROLE intruder")
    client = await cluster.session(3)
    assert await client.value("SELECT to_regrole('intruder')") is None, "a session has become another role"
    await client.run(*order, "CREATE ROLE later")
    assert await client.rows("SELECT what::text, current_setting('app.shop') FROM t") == [("t", "7")], "rows differ"
    assert await client.value("SELECT 'later'::regrole::oid > max(oid) FROM pg_class WHERE relname LIKE 't\\_%'"), (
        "oids"
    )
    assert await leftovers(cluster[cluster.controller].instance) == []


def test_a_whole_restore_goes_on_at_another_node() -> None:
    run_scene(a_whole_restore_whose_nodes_are_lost)


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("function", "piece", "noticed"),
    [
        (processes._release, "instance.catalog.forget_reserved()", "oids"),
        (processes._end_replaced_sessions, "instance.interrupt_session(session, True)", "another role"),
        (commit_keys.publish_staged_records, "transaction.put_all(as_records(rows), ())", "rows differ"),
    ],
)
def test_a_whole_restore_that_leaves_a_step_out_is_noticed(function: object, piece: str, noticed: str) -> None:
    with mutated(function, piece, "pass"), pytest.raises(AssertionError, match=noticed):
        run_scene(a_whole_restore_whose_nodes_are_lost)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_a_second_cluster_restores_everything_through_all_faults(seed: int) -> None:
    assert simulate(seed, minutes=0.15, workload="recovery").violations == []


@pytest.mark.slow
@pytest.mark.mutant
def test_a_restore_of_everything_that_forgets_the_roles_is_noticed() -> None:
    with mutated(Planner.plan_with_same_oids, "(found, self._roles)", "(found, {10: 10})"):
        assert_noticed(3, minutes=0.05, workload="recovery", faults=(), nodes=1, by="has lost its privilege")
