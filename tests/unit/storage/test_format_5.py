"""What release 0.5.0 has left still works: a killed primary, its standby, and its encrypted and merged backups."""

import asyncio
import json
import sys
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import Mock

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
from shardforge.sql.ddl.definition_upgrade import unconverted
from shardforge.sql.session.background import conversions
from shardforge.versions import NEWEST
from tests.golden.format_5.record import DIARY, KEY
from tests.golden.releases import FORMAT_4, FORMAT_5, check_answers, go_back_to, unpack, unpacked
from tests.golden.scheduled import diary_query
from tests.inprocess import failure, run, running_node, session_of
from tests.three_nodes import until

MOMENTS = json.loads((FORMAT_5 / "moments.json").read_text(encoding="ascii"))
"""Times in microseconds, each with the state of the diary."""
CORRECTIONS = [
    ("RETURN nextval('ticket')", "RETURN nextval('inn.ticket'::regclass)"),
    ("NOT lower(old.open) <~> lower(new.open)", "(NOT (lower(old.open) OPERATOR(inn.<~>) lower(new.open)))"),
    (
        "old.* IS DISTINCT FROM new.* AND is_open(new.room) AND new.booked > '2023-12-01 10:00'",
        "(old.* IS DISTINCT FROM new.*) AND inn.is_open((new.room)::bigint)"
        " AND (new.booked > '2023-12-01 10:00:00+00'::timestamp with time zone)",
    ),
]
"""A converted definition is printed as PostgreSQL prints it."""

finds_the_place = pytest.mark.skipif(sys.platform != "linux", reason="the stored place is under /proc/self/cwd")


@pytest.fixture(autouse=True)
def on_that_day(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    go_back_to(FORMAT_5, monkeypatch)
    monkeypatch.chdir(tmp_path)


def bring_backups(folder: Path) -> None:
    unpack(FORMAT_5 / "backups.tar.xz", folder)
    (folder / "key").write_bytes(KEY)


async def archive_in(folder: Path) -> Archive:
    return await Archive.open(StoredDestination(str(folder / "backups")), KEY)


async def diary(node: Node, database: str = "shardforge") -> str:
    return (await run(session_of(node, database=database), diary_query(DIARY)))[0][0]


def is_converted(node: Node) -> bool:
    return not unconverted(node.instance.catalog.current("shardforge"))


async def check_every_object(node: Node) -> None:
    await until(lambda: is_converted(node))
    for questions in (FORMAT_5, FORMAT_5 / "printed", FORMAT_5 / "writes"):
        await check_answers(session_of(node), questions, *CORRECTIONS)
    assert await diary(node) == MOMENTS[-1][1]
    assert await run(session_of(node, database="orphaned"), "SELECT * FROM orders, users") == [("old", 1, "new")]
    drifted = session_of(node, database="drifted")
    assert await run(drifted, "TABLE overloaded") == [("int",)]
    for sql in ("BEGIN", "DROP VIEW unbound", "DROP POLICY unbound ON lamp", "DROP TRIGGER unbound ON lamp"):
        await run(drifted, sql)
    assert await run(drifted, "UPDATE lamp SET maker = 'Cy' WHERE maker = 'ANN' RETURNING shade::text") == [("bright",)]
    await run(drifted, "ROLLBACK")


async def test_every_object_of_the_data_directory_works(tmp_path: Path) -> None:
    async with running_node(unpacked(FORMAT_5, tmp_path)) as node:
        await check_every_object(node)
        status = await node.operations.status()
        assert (status["cluster_version"], len(status["shards"])) == (NEWEST.label, 4)
    assert f"format_version = {int(NEWEST)}\n" in (tmp_path / "data" / "cluster" / "node.toml").read_text("utf-8")


async def test_a_directory_that_was_held_at_version_0_4_gets_the_newest(tmp_path: Path) -> None:
    config = unpacked(FORMAT_5, tmp_path, "held")
    assert "cluster_version = 4\n" in (tmp_path / "data" / "cluster" / "node.toml").read_text(encoding="utf-8")
    async with running_node(config) as node:
        await check_answers(session_of(node), FORMAT_4)
        assert await run(session_of(node, database="english"), "SELECT sum(n) FROM held") == [(5050,)]
        assert (await node.operations.status())["cluster_version"] == NEWEST.label


async def test_the_backups_are_restored_whole_and_to_moments_inside_a_merged_one(tmp_path: Path) -> None:
    bring_backups(tmp_path)
    archive = await archive_in(tmp_path)
    [merged] = [backup for backup in await archive.backups() if backup.level]
    async with running_node() as node:
        cluster = LocalCluster(node.instance)
        await recovery.restore(cluster, archive)
        await check_every_object(node)
        for time_us, expected in MOMENTS[:-1]:
            at, within_us = await moment_of(archive, datetime.fromtimestamp(time_us / 1e6, UTC))
            assert merged.since < at < merged.until
            await recovery.restore(cluster, archive, at, within_us, Selection(database="shardforge", name=f"at{at}"))
            assert await diary(node, f"at{at}") == expected


@finds_the_place
async def test_the_schedule_and_the_standby_go_on_and_the_standby_is_promoted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_node(unpacked(FORMAT_5, tmp_path / "standby", "standby")) as standby:
        assert await diary(standby) == MOMENTS[0][1]
        bring_backups(tmp_path)
        converting = Mock(wraps=conversions.upkeep_session)
        monkeypatch.setattr(conversions, "upkeep_session", converting)
        async with running_node(unpacked(FORMAT_5, tmp_path)) as primary:
            await run(session_of(primary), "CREATE TABLE upgraded AS SELECT 6 AS release")
            time_us = await back_up_now(primary.instance)
        assert sum(backup.full for backup in await (await archive_in(tmp_path)).backups()) == 1
        async with asyncio.timeout(60):
            while (await read_record(standby.store.coordinator)).applied_us < time_us:  # noqa: ASYNC110 - a stored row
                await asyncio.sleep(0.05)
        assert await run(session_of(standby), "TABLE upgraded") == [(6,)]
        await check_answers(session_of(standby), FORMAT_5)
        assert (await failure(session_of(standby), "DELETE FROM upgraded")).sqlstate == "25006"
        assert all(call.args[0] is not standby.instance for call in converting.call_args_list), "it converts too early"
        await Roles(standby.instance, open_source).promote()
        await run(session_of(standby), "DELETE FROM upgraded")
        await check_every_object(standby)
