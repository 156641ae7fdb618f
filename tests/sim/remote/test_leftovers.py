"""Every process forgets the relations that are gone, wherever the DDL ran, and nothing about those that are there."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.sql.session.ddl import leftovers
from tests.sim.scenes import run_scene

USE = (
    "CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY (CACHE 5), k int UNIQUE)",
    "INSERT INTO t (k) VALUES (1)",
    "SELECT * FROM t WHERE k = 1",
)
ROUNDS = 20


def entries_of(node):
    catalog = node.instance.catalog
    memories = node.instance.usage.counts, catalog.redefined, catalog.row_numbers.blocks, *catalog.sequences.memories()
    return sum(map(len, memories))


@pytest.mark.parametrize("end", [["ROLLBACK"], ["COMMIT", "DROP TABLE t"]], ids=["rolled back", "dropped"])
@pytest.mark.parametrize("node", [1, 2], ids=["at the controller", "elsewhere"])
def test_relations_that_come_and_go_leave_nothing(monkeypatch, node, end):
    async def scene(cluster):
        client, other = await cluster.session(node), await cluster.session(node)
        await client.run("CREATE TABLE kept (id serial)", "INSERT INTO kept DEFAULT VALUES")
        await other.run("BEGIN", "CREATE TABLE begun (id serial)", "INSERT INTO begun DEFAULT VALUES")
        for _ in range(ROUNDS):
            await client.run("BEGIN", *USE, *end)
        await asyncio.sleep(2 * leftovers.CHECK_SECONDS)
        assert max(map(entries_of, cluster.nodes)) < ROUNDS
        assert await client.value("SELECT 'kept'::regclass::int8") in cluster[3].instance.catalog.redefined
        assert await client.rows("SELECT n_tup_ins FROM pg_stat_user_tables") == [(1,)]
        assert await client.value("INSERT INTO kept DEFAULT VALUES RETURNING id") == 2
        assert await other.value("INSERT INTO begun DEFAULT VALUES RETURNING id") == 2

    monkeypatch.setattr(leftovers, "SPARE", 5)
    run_scene(scene, shards=1)
