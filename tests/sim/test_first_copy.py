"""The first copy of a subscription beside DDL at its source, and a session of it that is cancelled twice."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.sql.subscriptions.first_copy import FirstCopy
from tests.sim.mutation import mutated
from tests.sim.scenes import SceneClient, run_scene
from tests.sim.test_ddl import as_scene, clients_with_table, nothing_is_locked


async def tables_are_swapped_while_the_copy_waits(cluster):
    """The copy has its snapshot, has finished one table, and waits for the other here."""
    source, driver = await cluster.session(2), cluster[3].connect()
    await source.run("CREATE DATABASE mirror")
    await driver.log_in(database="mirror")
    copy = SceneClient(driver)
    for client in (source, copy):
        await client.run("CREATE TABLE done (n int)", "CREATE TABLE t (n int)")
    await source.run(
        "CREATE TABLE other (n int)", "INSERT INTO other VALUES (1)", "CREATE PUBLICATION p FOR TABLE t, done"
    )
    await copy.run("CREATE SUBSCRIPTION s CONNECTION 'shardforge' PUBLICATION p WITH (enabled = off)")
    holder = cluster[1].connect()
    await holder.log_in(database="mirror")
    await SceneClient(holder).run("BEGIN", "LOCK t IN SHARE MODE")
    await copy.run("ALTER SUBSCRIPTION s ENABLE")
    await has_copied(copy, 1)
    await source.run("ALTER TABLE other RENAME TO new", "UPDATE new SET n = 2")
    swap = source.start("TRUNCATE done", "ALTER TABLE t RENAME TO other", "ALTER TABLE new RENAME TO t")
    assert (await asyncio.wait({swap}, timeout=10))[0], "a table that is not being read is locked"
    await source.run("ALTER PUBLICATION p ADD TABLE t")
    await SceneClient(holder).run("COMMIT")
    await has_copied(copy, 2)
    assert await copy.rows("TABLE t") == [(2,)]


async def has_copied(copy, count):
    ready = "SELECT count(*) FROM pg_subscription_rel WHERE srsubstate = 'r'"
    while await copy.value(ready) < count:  # noqa: ASYNC110 - nothing tells a client
        await asyncio.sleep(0.1)


def test_the_copy_has_the_table_that_bears_the_name_now():
    run_scene(tables_are_swapped_while_the_copy_waits)


@pytest.mark.mutant
def test_the_scene_notices_a_copy_that_compares_no_definitions():
    with mutated(FirstCopy._read, "await self._snapshot.is_outdated(name)", "False"), pytest.raises(AssertionError):
        run_scene(tables_are_swapped_while_the_copy_waits)


@as_scene
async def test_a_session_that_is_cancelled_while_it_closes_unlocks_its_tables(cluster):
    await clients_with_table(cluster)
    sessions = [cluster.direct(node) for node in (1, 2, 3)]
    for node, session in enumerate(sessions, 1):
        for text in ("BEGIN", "UPDATE t SET n = 2"):
            await cluster[node].begin(session.execute(text))
        closing = cluster[node].begin(session.close())
        await asyncio.sleep(0)
        closing.cancel()
        await asyncio.wait({closing})
    assert nothing_is_locked(cluster)
