"""A standby's columnar copy follows the steps. It works on threads, so the simulator does not have it."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from shardforge.backup.archive import Archive, Backup
from shardforge.backup.creation import create
from shardforge.backup.destination import StoredDestination
from shardforge.backup.local import LocalCluster
from shardforge.backup.standby.record import read_record
from shardforge.backup.standby.roles import Roles
from shardforge.backup.standby.source import open_source
from shardforge.sql.session.session import Session
from tests.inprocess import MEMORY, run, running_node, session_of
from tests.peers import run as run_on

CONFIG = replace(MEMORY, columns=replace(MEMORY.columns, rows_min=100, wait_ms=60_000))
REPORT = "SELECT n % 3, count(*), sum(n) FROM t GROUP BY 1 ORDER BY 1"
STEPS = (
    ["CREATE TABLE t (id int PRIMARY KEY, n int)", "INSERT INTO t SELECT g, g FROM generate_series(1, 1200) g"],
    ["UPDATE t SET n = n * 2 WHERE id < 300", "DELETE FROM t WHERE id > 1100"],
    ["ALTER TABLE t ALTER n TYPE bigint USING n + 1"],
)


async def applied(standby: Session, backup: Backup) -> None:
    async with asyncio.timeout(30):
        while (await read_record(standby.coordinator)).applied != backup.until:  # noqa: ASYNC110
            await asyncio.sleep(0.05)


@pytest.mark.slow
def test_reports_on_a_standby_are_answered_from_columns_with_each_step(tmp_path: Path) -> None:
    async def scene() -> None:
        async with running_node() as first, running_node(CONFIG) as standby:
            writer, reader = session_of(first), session_of(standby)
            archive = await Archive.open(StoredDestination(str(tmp_path)), create=True)
            await Roles(standby.instance, open_source).follow(str(tmp_path), "", 0.0)
            for number, statements in enumerate(STEPS, 1):
                for statement in statements:
                    await run(writer, statement)
                backup = await create(LocalCluster(first.instance), archive, keep_seconds=600.0)
                await applied(reader, backup)
                assert await run(reader, REPORT) == await run(writer, REPORT)
                assert standby.telemetry.columnar_queries_total == number

    run_on("uvloop", scene)


@pytest.mark.slow
def test_columns_and_vectors_follow_a_table_whose_oid_another_history_uses_otherwise(tmp_path: Path) -> None:
    nearest = "SELECT id FROM t ORDER BY v <-> '[0,0]' LIMIT 2"

    async def scene() -> None:
        async with running_node(CONFIG) as standby:
            reader, oids = session_of(standby), set()
            for number, sharding in enumerate(("range", "hash"), 1):
                place = str(tmp_path / sharding)
                async with running_node() as primary:
                    writer = session_of(primary)
                    for statement in (
                        "CREATE EXTENSION vector",
                        f"CREATE TABLE t (id int PRIMARY KEY, n int, v vector(2)) WITH (sharding = '{sharding}')",
                        f"INSERT INTO t SELECT g, g, array[g, 1] FROM generate_series({number}, 1200) g",
                        "CREATE INDEX ON t USING hnsw (v vector_l2_ops)",
                    ):
                        await run(writer, statement)
                    archive = await Archive.open(StoredDestination(place, create=True), create=True)
                    backup = await create(LocalCluster(primary.instance), archive)
                    await Roles(standby.instance, open_source).follow(place, "", 0.0, resync=True)
                    await applied(reader, backup)
                    assert await run(reader, REPORT) == await run(writer, REPORT)
                await standby.instance.vectors.wait_until_current()
                assert await run(reader, nearest) == [(number,), (number + 1,)]
                [index] = standby.instance.vectors._indexes.values()
                assert len(index._entries.slots) == 1201 - number
                oids.update(await run(reader, "SELECT 't'::regclass::int"))
            assert (len(oids), standby.telemetry.columnar_queries_total) == (1, 2)

    run_on("uvloop", scene)
