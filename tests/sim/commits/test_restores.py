"""A restore has shards cut ahead of its pages, and brings every row while they are cut and change their leaders."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import pytest

from shardforge.backup import by_workers, recovery
from shardforge.backup.creation import create
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.cluster.splitpoint import before_filling
from shardforge.node.controller import splits
from shardforge.sim.workloads.backups import memory_archive
from shardforge.sql.bulk import restored_pages
from tests.sim.mutation import mutated
from tests.sim.scenes import Cluster, run_scene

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
