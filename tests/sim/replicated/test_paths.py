"""Less common ways to write a replicated table, to remove its keys, and to check a foreign key against its cache."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.sql.bulk import choice
from shardforge.sql.copy import bulk
from tests.asynchronous import given_by
from tests.sim.replicated.stage import FAR, RAISE, RATE, SCHEMA, SELL, calls, clients, play, warm_up
from tests.sim.scenes import Cluster, SceneClient


async def assert_waits(cluster: Cluster, checker: SceneClient, remover: SceneClient, removal: str) -> None:
    """The checker's open transaction has used the cache, and the removal finds its row."""
    assert any(oid < 0 for session in cluster[FAR].instance.sessions.values() for oid in session.lock_owner.held)
    removing = remover.start(removal)
    await asyncio.sleep(1)
    await checker.run("COMMIT")
    assert await removing == "23503"


@given_by(play, streaming=True)
async def test_a_streamed_transaction_with_ddl_marks_its_table(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await writer.run("BEGIN", "CREATE TABLE note (id int)", RAISE, "CREATE INDEX ON currency (rate)", "COMMIT")
    assert await reader.value(RATE) == 11
    assert await reader.value("SELECT id FROM currency WHERE rate = 11") == 1


@given_by(play)
async def test_a_cascade_into_the_table_marks_it_and_waits_for_checks(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await writer.run(
        "CREATE TABLE bank (rate int PRIMARY KEY)",
        "INSERT INTO bank VALUES (10), (20), (30)",
        "ALTER TABLE currency ADD FOREIGN KEY (rate) REFERENCES bank ON DELETE CASCADE ON UPDATE CASCADE",
    )
    await warm_up(reader)
    await writer.run("UPDATE bank SET rate = 11 WHERE rate = 10")
    assert await reader.value(RATE) == 11
    await warm_up(reader)
    await reader.run("BEGIN", SELL)
    await assert_waits(cluster, reader, writer, "DELETE FROM bank WHERE rate = 11")


@given_by(play)
async def test_a_table_that_references_itself(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await writer.run("ALTER TABLE currency ADD base int REFERENCES currency")
    await warm_up(reader)
    await reader.run("BEGIN", "INSERT INTO currency VALUES (4, 'd', 40, 1), (5, 'e', 50, 4)")
    await assert_waits(cluster, reader, writer, "DELETE FROM currency WHERE id = 1")


@pytest.mark.interpreted
@given_by(play)
async def test_a_copy_by_a_worker_holds_the_key_lock(cluster: Cluster, *, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(choice, "COPY_BYTES", 50)
    monkeypatch.setattr(bulk, "BLOCK_BYTES", 100)
    writer, reader = await clients(cluster)
    await reader.run("BEGIN")
    await reader.driver.copy_in("COPY sale FROM STDIN", [f"2\t{n}\t1\ta\n".encode() for n in range(50)])
    await assert_waits(cluster, reader, writer, "DELETE FROM currency WHERE id = 1")


@given_by(play)
async def test_a_plan_that_is_copied_for_another_schema_takes_its_key_lock(cluster: Cluster) -> None:
    writer, reader = await cluster.session(2), await cluster.session(FAR)
    for schema in ("a", "b", "c"):
        await writer.run(f"CREATE SCHEMA {schema}", f"SET search_path = {schema}", *SCHEMA)
    for schema in ("a", "b", "c"):
        for client in (writer, reader):
            await client.run(f"SET search_path = {schema}")
        await warm_up(reader)
        await reader.run("BEGIN", SELL)
        await assert_waits(cluster, reader, writer, "DELETE FROM currency WHERE id = 1")


@given_by(play)
async def test_an_imported_snapshot_is_older_than_the_cache(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    exporter = await cluster.session(3)
    await exporter.run("BEGIN ISOLATION LEVEL REPEATABLE READ")
    snapshot = await exporter.value("SELECT pg_export_snapshot()")
    await writer.run(RAISE)
    await warm_up(reader)
    await reader.run("BEGIN ISOLATION LEVEL REPEATABLE READ", f"SET TRANSACTION SNAPSHOT '{snapshot}'")
    assert await reader.value(RATE) == 10


@given_by(play)
async def test_a_removal_that_times_out_leaves_no_lock(cluster: Cluster) -> None:
    writer, reader = await clients(cluster)
    await reader.run("BEGIN", SELL)
    await writer.run("SET statement_timeout = 300")
    assert await writer.outcome("DELETE FROM currency WHERE id = 2") == "57014"
    await reader.run("COMMIT")
    assert len(await calls(cluster, reader.run("INSERT INTO sale VALUES (1, 2, 2, 'b')"))) == 2
