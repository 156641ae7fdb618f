"""A data directory that release 0.4.0 left when it was killed opens whole, and its backup is restored whole."""

import asyncio
from pathlib import Path

import pytest

from shardforge.backup import recovery
from shardforge.backup.archive import Archive
from shardforge.backup.destination import StoredDestination
from shardforge.backup.local import LocalCluster
from shardforge.node import Node
from shardforge.versions import NEWEST
from tests.e2e.replication.slots import SlotReader
from tests.golden.releases import FORMAT_2, FORMAT_3, FORMAT_4, check_answers, go_back_to, unpack, unpacked
from tests.inprocess import run, running_node, session_of
from tests.unit.storage.test_format_3 import check_what_backups_leave_out

MESSAGES = """
    SELECT chr(get_byte(data, 0)) FROM pg_logical_slot_peek_binary_changes(
        'stepper', NULL, NULL, 'proto_version', '1', 'publication_names', 'steps', 'messages', 'true')
"""


async def check_every_object(node: Node) -> None:
    for release in (FORMAT_2, FORMAT_3, FORMAT_4):
        await check_answers(session_of(node), release)
    question = "SELECT note, current_setting('server_version_num')::int / 10000 FROM step ORDER BY note"
    assert await run(session_of(node, database="english"), question) == [("another", 18), ("Changed", 18)]


def steps_in_the_slot(node: Node) -> list[tuple[str, ...]]:
    address = f"host=127.0.0.1 port={node.address[1]} dbname=english user=shardforge"
    with SlotReader(address, "stepper", "steps") as slot:
        return slot.transaction()


async def test_every_object_of_the_data_directory_works(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    go_back_to(FORMAT_4, monkeypatch)
    config, file = unpacked(FORMAT_4, tmp_path), tmp_path / "data" / "cluster" / "node.toml"
    async with running_node(config) as node:
        await check_every_object(node)
        messages = await run(session_of(node, database="english"), MESSAGES)
        assert "".join(kind for (kind,) in messages) == "BRIUMIC"
        steps = await asyncio.to_thread(steps_in_the_slot, node)
        assert steps == [("I", "1", "made"), ("U", "1", "Changed"), ("I", "2", "another")]
        await asyncio.to_thread(check_what_backups_leave_out, node)
        assert (await node.operations.status())["cluster_version"] == NEWEST.label
    assert f"format_version = {int(NEWEST)}\n" in file.read_text(encoding="utf-8")


async def test_every_object_of_a_full_and_an_incremental_backup_is_restored(tmp_path: Path) -> None:
    unpack(FORMAT_4 / "backups.tar.xz", tmp_path)
    archive = await Archive.open(StoredDestination(str(tmp_path / "backups")), None)
    async with running_node() as node:
        assert node.instance is not None
        await recovery.restore(LocalCluster(node.instance), archive, accept=["slots", "subscriptions"])
        await check_every_object(node)
