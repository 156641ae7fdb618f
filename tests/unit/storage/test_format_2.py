"""A data directory of format 2 opens whole, and the backups of its release are restored whole."""

import asyncio
from dataclasses import replace
from pathlib import Path

import psycopg
import pytest

from shardforge.backup import recovery
from shardforge.backup.archive import Archive
from shardforge.backup.destination import StoredDestination
from shardforge.backup.local import LocalCluster
from shardforge.node import Node
from tests.golden.releases import FORMAT_2, check_answers, unpack, unpacked
from tests.inprocess import MEMORY, running_node, session_of

WITH_PASSWORDS = replace(MEMORY.security, authentication="scram-sha-256")


def engine_folders(folder: Path) -> list[str]:
    return [found.name for found in folder.glob("data/shards/*/data*")]


def check_password(node: Node) -> None:
    address = f"host=127.0.0.1 port={node.address[1]} dbname=shardforge user=clerk"
    with psycopg.connect(address, password="of data") as connection:
        assert connection.execute("SHOW statement_timeout").fetchone() == ("7s",)
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(address, password="of keys")


async def test_every_object_of_the_data_directory_is_there_and_works(tmp_path: Path) -> None:
    config = replace(unpacked(FORMAT_2, tmp_path), security=WITH_PASSWORDS)
    for _ in range(2):
        async with running_node(config) as node:
            await check_answers(session_of(node), FORMAT_2)
            await asyncio.to_thread(check_password, node)
        assert engine_folders(tmp_path) == ["data"] * 4


@pytest.mark.parametrize("place", ["plain", "encrypted"])
async def test_every_object_of_a_full_and_an_incremental_backup_is_restored(tmp_path: Path, place: str) -> None:
    unpack(FORMAT_2 / "backups.tar.xz", tmp_path)
    backups = tmp_path / "backups"
    archive = await Archive.open(
        StoredDestination(str(backups / place)), backups / "key" if place == "encrypted" else None
    )
    async with running_node(replace(MEMORY, security=WITH_PASSWORDS)) as node:
        assert node.instance is not None
        await recovery.restore(LocalCluster(node.instance), archive)
        await check_answers(session_of(node), FORMAT_2)
        await asyncio.to_thread(check_password, node)
