"""A data directory that release 0.3.0 left when it was killed opens whole, and its backup is restored whole."""

import asyncio
from pathlib import Path

import psycopg
import pytest

from shardforge.backup import recovery
from shardforge.backup.archive import Archive
from shardforge.backup.destination import StoredDestination
from shardforge.backup.local import LocalCluster
from shardforge.node import Node
from shardforge.versions import NEWEST
from tests.e2e.replication.slots import SlotReader
from tests.golden.releases import FORMAT_2, FORMAT_3, check_answers, go_back_to, unpack, unpacked
from tests.inprocess import run, running_node, session_of


def check_what_backups_leave_out(node: Node) -> None:
    address = f"host=127.0.0.1 port={node.address[1]} dbname=shardforge user=shardforge"
    with psycopg.connect(address, autocommit=True) as connection:
        assert connection.execute("SHOW log_min_duration_statement").fetchone() == ("9s",)
        assert connection.execute("SELECT subname, subenabled FROM pg_subscription").fetchall() == [("received", False)]
        statistics = "SELECT most_common_vals::text FROM pg_stats WHERE tablename = 'account' AND attname = 'branch'"
        assert connection.execute(statistics).fetchone() == ("{south,north}",)
        with connection.transaction():
            connection.execute("SET LOCAL shardforge.commit_key = 'order 4711'")
            connection.execute("INSERT INTO outbox VALUES (3, 'a repetition')")
        connection.execute("INSERT INTO outbox VALUES (4, 'fourth')")
    with SlotReader(address, "follower", "sent") as slot:
        assert [slot.transaction() for _ in range(4)] == [
            [("I", "1", "first")],
            [("I", "2", "second")],
            [("U", "1", "third")],
            [("I", "4", "fourth")],
        ]


async def test_every_object_of_the_data_directory_works(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    go_back_to(FORMAT_3, monkeypatch)
    config, file = unpacked(FORMAT_3, tmp_path), tmp_path / "data" / "cluster" / "node.toml"
    async with running_node(config) as node:
        await check_answers(session_of(node), FORMAT_2)
        await check_answers(session_of(node), FORMAT_3)
        await asyncio.to_thread(check_what_backups_leave_out, node)
        assert (await node.operations.status())["cluster_version"] == NEWEST.label
    assert f"format_version = {int(NEWEST)}\n" in file.read_text(encoding="utf-8")
    async with running_node(config) as node:
        assert await run(session_of(node), "SELECT id FROM outbox ORDER BY id") == [(0,), (1,), (2,), (4,)]


async def test_every_object_of_a_full_and_an_incremental_backup_is_restored(tmp_path: Path) -> None:
    unpack(FORMAT_3 / "backups.tar.xz", tmp_path)
    archive = await Archive.open(StoredDestination(str(tmp_path / "backups")), None)
    async with running_node() as node:
        assert node.instance is not None
        await recovery.restore(LocalCluster(node.instance), archive, accept=["slots", "subscriptions"])
        await check_answers(session_of(node), FORMAT_2)
        await check_answers(session_of(node), FORMAT_3)
