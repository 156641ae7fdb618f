"""What release 0.6.0 has left still works: a killed primary, its standby, and its encrypted backups."""

import asyncio
import json
import re
import sys
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import psycopg
import pytest

from shardforge.backup import recovery
from shardforge.backup.archive import Archive
from shardforge.backup.destination import StoredDestination
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.backup.schedule.job import back_up_now
from shardforge.backup.standby.record import read_record
from shardforge.backup.standby.roles import Roles
from shardforge.backup.standby.source import open_source
from shardforge.backup.state import moment_of
from shardforge.node import Node
from shardforge.versions import NEWEST
from tests.beside_writers import described
from tests.golden.format_6.record import DIARY, KEY
from tests.golden.releases import FORMAT_6, check_answers, go_back_to, statements_of, unpack, unpacked
from tests.golden.scheduled import diary_query
from tests.inprocess import failure, run, run_each, running_node, session_of
from tests.planting import findings_of
from tests.three_nodes import until

MOMENTS = json.loads((FORMAT_6 / "moments.json").read_text(encoding="ascii"))
"""Times in microseconds, each with the state of the diary."""
REFUSED = {
    "INSERT INTO post.parcel (sender, weight, size) VALUES (1, 900, 'small')": "23514",
    "INSERT INTO post.parcel (sender, weight, size) VALUES (1, 2500, 'large')": "23514",
    "INSERT INTO post.parcel (sender, charged) VALUES (1, 51)": "23514",
    "INSERT INTO post.parcel (sender) VALUES (12)": "23503",
    "INSERT INTO post.scan SELECT * FROM post.scan LIMIT 1": "23505",
    "DROP FUNCTION post.size_of": "2BP01",
    "DROP FUNCTION postage": "2BP01",
}


@pytest.fixture(autouse=True)
def on_that_day(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    go_back_to(FORMAT_6, monkeypatch)
    monkeypatch.chdir(tmp_path)


async def brought_backups(folder: Path) -> Archive:
    unpack(FORMAT_6 / "backups.tar.xz", folder)
    (folder / "key").write_bytes(KEY)
    return await Archive.open(StoredDestination(str(folder / "backups")), KEY)


async def diary(node: Node, database: str = "shardforge") -> str:
    return (await run(session_of(node, database=database), diary_query(DIARY)))[0][0]


async def check_reads(node: Node) -> None:
    session = session_of(node)
    await check_answers(session, FORMAT_6 / "indexed")
    for question in statements_of(FORMAT_6 / "indexed" / "questions.sql"):
        for index in re.findall(r"/\* (\w+) \*/", question):
            assert index in str(await run(session, f"EXPLAIN {question}")), question
    for questions in (FORMAT_6, FORMAT_6 / "printed"):
        await check_answers(session_of(node), questions)
    assert await diary(node) == MOMENTS[-1][1]


async def check_writes(node: Node) -> None:
    await check_answers(session_of(node), FORMAT_6 / "writes")
    session = session_of(node)
    assert {sql: (await failure(session, sql)).sqlstate for sql in REFUSED} == REFUSED
    await run(session, "SET ROLE courier")
    assert (await failure(session, "UPDATE post.parcel SET carrier = 'keeper' WHERE id = 4")).sqlstate == "42501"


async def test_every_object_of_the_data_directory_works_before_and_after_the_raise(tmp_path: Path) -> None:
    config, file = unpacked(FORMAT_6, tmp_path), tmp_path / "data" / "cluster" / "node.toml"
    as_left = file.read_bytes()
    async with running_node(replace(config, cluster=replace(config.cluster, hold_version=True))) as node:
        await check_reads(node)
        await check_writes(node)
        status = await node.operations.status()
        assert (status["cluster_version"], len(status["shards"])) == ("0.6", 5)
    assert file.read_bytes() == as_left
    async with running_node(config) as node:
        await until(lambda: node.peering.gate.version == NEWEST)
        assert f"format_version = {int(NEWEST)}\n" in file.read_text(encoding="utf-8")
        await check_reads(node)
        await check_writes(node)
        assert not await findings_of(node.instance)
        dsn = f"postgresql://courier@{node.advertised}/shardforge"
        async with await psycopg.AsyncConnection.connect(dsn, password="the courier of format 6") as connection:
            assert await (await connection.execute("SHOW statement_timeout")).fetchall() == [("1min",)]


async def test_the_backups_are_restored_whole_and_to_an_earlier_moment(tmp_path: Path) -> None:
    archive = await brought_backups(tmp_path)
    async with running_node() as node:
        cluster = LocalCluster(node.instance)
        await recovery.restore(cluster, archive)
        await check_reads(node)
        await check_writes(node)
        time_us, expected = MOMENTS[0]
        at, within_us = await moment_of(archive, datetime.fromtimestamp(time_us / 1e6, UTC))
        await recovery.restore(cluster, archive, at, within_us, Selection(database="shardforge", name="earlier"))
        assert await diary(node, "earlier") == expected


@pytest.mark.skipif(sys.platform != "linux", reason="the stored place is under /proc/self/cwd")
async def test_the_schedule_and_the_standby_continue_and_the_standby_is_promoted(tmp_path: Path) -> None:
    async with running_node(unpacked(FORMAT_6, tmp_path / "standby", "standby")) as standby:
        assert await diary(standby) == MOMENTS[0][1]
        archive = await brought_backups(tmp_path)
        async with running_node(unpacked(FORMAT_6, tmp_path)) as primary:
            await run_each(session_of(primary), "DROP DATABASE cut", "CREATE TABLE upgraded AS SELECT 7 AS release")
            time_us = await back_up_now(primary.instance)
        assert sum(backup.full for backup in await archive.backups()) == 1
        async with asyncio.timeout(60):
            while (await read_record(standby.store.coordinator)).applied_us < time_us:  # noqa: ASYNC110 - a stored row
                await asyncio.sleep(0.05)
        assert await run(session_of(standby), "TABLE upgraded") == [(7,)]
        await check_reads(standby)
        await Roles(standby.instance, open_source).promote()
        await check_writes(standby)


async def test_partitions_that_ignored_their_parents_layout_are_repaired(tmp_path: Path) -> None:
    async with running_node(unpacked(FORMAT_6, tmp_path)) as node:
        session = session_of(node)
        rows = await run(session, "TABLE post.route ORDER BY day, id")
        assert (await described(session, "post.route_other")).sharding.kind == "range"
        await run(session, "ALTER TABLE post.route SET (sharding = 'hash')")
        assert (await described(session, "post.route_other")).sharding.kind == "hash"
        assert await run(session, "TABLE post.route ORDER BY day, id") == rows
