"""The catalog of follower reads follows the catalog's log."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import pytest

from shardforge.sql.catalog.sharing import journal
from shardforge.sql.catalog.stale import StaleCatalog
from tests.sim.scenes import Cluster, SceneClient, run_scene

NAMES = "SELECT string_agg(relname, ' ' ORDER BY relname) FROM pg_class WHERE relname ~ '^t[0-9]$'"


@pytest.mark.interpreted
@pytest.mark.parametrize(("slots", "whole_reads"), [(journal.SLOTS, 0), (2, 1)])
def test_it_is_read_whole_only_if_the_log_has_lost_entries(slots: int, whole_reads: int) -> None:
    async def scene(cluster: Cluster) -> None:
        writer = await cluster.session(1)
        await writer.run("CREATE TABLE t0 (id int)")
        await asyncio.sleep(1)
        driver = cluster[3].connect()
        await driver.log_in(**{"shardforge.consistency_level": "eventual"})
        reader = SceneClient(driver)
        assert [await reader.value("SELECT pg_is_in_recovery()"), await reader.value(NAMES)] == [True, "t0"]
        with patch.object(StaleCatalog, "_read_whole", autospec=True, side_effect=StaleCatalog._read_whole) as whole:
            cluster.pause(3)
            await writer.run("CREATE TABLE t1 (id int)", "CREATE TABLE t2 AS SELECT 1 AS id", "DROP TABLE t0")
            await writer.run("ALTER TABLE t2 ADD n int DEFAULT 7", "ALTER TABLE t1 RENAME TO t3", "ANALYZE t2")
            cluster.resume(3)
            await asyncio.sleep(2)
            await reader.run("SELECT 1")
            await asyncio.sleep(1)
            assert [await reader.value(NAMES), await reader.value("SELECT n FROM t2")] == ["t2 t3", 7]
            assert await reader.value("SELECT reltuples::int FROM pg_class WHERE relname = 't2'") == 1
        assert whole.call_count == whole_reads

    with patch.object(journal, "SLOTS", slots):
        run_scene(scene)
