"""A recovery from one node of three leaves whole transactions, or refuses."""

from __future__ import annotations

import asyncio
import shutil
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest
from msgspec import structs

from shardforge.config import Config
from shardforge.node import recovery
from shardforge.node.recovery_point import NAME, read_point, write_point
from shardforge.storage.layout import DataDirectory
from tests.inprocess import MEMORY, run, running_node, session_of
from tests.three_nodes import running, until
from tests.unit.node.test_recovery import command, folder_of
from tests.unit.shard.test_lone_catalog import FILES, ThreeOnDisk

pytestmark = pytest.mark.costly

TRANSFER = "UPDATE account SET balance = balance + CASE WHEN id <= 10 THEN {0} ELSE -{0} END"
STATE = "SELECT sum(balance), max(balance), to_regclass('later') IS NOT NULL FROM account"


async def commit_everywhere(path: Path, *statements: str) -> None:
    """Run statements on three nodes, and stop when the third one has noted that it has them."""
    async with running(ThreeOnDisk(path)) as three:
        session, directory = session_of(three.nodes[1]), DataDirectory(path / "3", -1, FILES)
        for statement in statements:
            await run(session, statement)
        last = session.coordinator.oracle.last
        await until(lambda: (point := read_point(directory)) and point.timestamp >= last)


@pytest.fixture(scope="module")
def disks(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The third node's directory after one transfer (`early`), and after another one (`3`)."""
    path = tmp_path_factory.mktemp("three")
    create = "CREATE TABLE account (id serial PRIMARY KEY, balance int)"
    fill = "INSERT INTO account (balance) SELECT 100 FROM generate_series(1, 20)"
    asyncio.run(commit_everywhere(path, create, fill, TRANSFER.format(1)))
    shutil.copytree(path / "3", path / "early")
    asyncio.run(commit_everywhere(path, TRANSFER.format(70), "CREATE TABLE later AS SELECT nextval('account_id_seq')"))
    return path


def survivor(disks: Path, path: Path, *, lags: int | None = None, point: str = "3") -> Path:
    shutil.copytree(disks / "3", path)
    shutil.copy(disks / point / "cluster" / NAME, path / "cluster")
    if lags is not None:
        shutil.rmtree(folder_of(path, lags))
        shutil.copytree(folder_of(disks / "early", lags), folder_of(path, lags))
    return path


def state_of(path: Path) -> tuple[object, ...]:
    async def read() -> tuple[object, ...]:
        cluster = replace(MEMORY.cluster, data_directory=str(path), node_id=3)
        async with running_node(replace(MEMORY, cluster=cluster, storage=Config().storage)) as node:
            await run(session_of(node), "INSERT INTO account (balance) VALUES (0)")
            return (await run(session_of(node), STATE))[0]

    return asyncio.run(read())


@pytest.mark.slow
def test_nothing_is_cut_off_that_all_shards_have(disks: Path, tmp_path: Path) -> None:
    path = survivor(disks, tmp_path / "data")
    assert command(path).exit_code == 0
    assert state_of(path) == (2000, 171, True)


@pytest.mark.parametrize("shard", [pytest.param(0, marks=pytest.mark.slow), 2])
def test_all_shards_are_cut_where_one_has_lagged(disks: Path, tmp_path: Path, shard: int) -> None:
    path = survivor(disks, tmp_path / "data", lags=shard, point="early")
    done = command(path)
    assert (done.exit_code, "All shards are rolled back to" in done.output) == (0, True)
    assert state_of(path) == (2000, 101, False)


@pytest.mark.slow
@pytest.mark.interpreted
def test_a_repeated_recovery_finishes_the_cut(disks: Path, tmp_path: Path) -> None:
    path = survivor(disks, tmp_path / "data", lags=2, point="early")
    with patch.object(recovery, "cut", side_effect=KeyboardInterrupt):
        assert command(path).exit_code != 0
    assert command(path).exit_code == 0
    assert state_of(path) == (2000, 101, False)


def test_shards_that_cannot_be_cut_need_their_own_option(disks: Path, tmp_path: Path) -> None:
    path = survivor(disks, tmp_path / "data", lags=2)
    before = DataDirectory.known(path)
    refused = command(path, "--accept-data-loss")
    assert (refused.exit_code, "--keep-partial" in refused.output, DataDirectory.known(path)) == (2, True, before)
    assert command(path, "--keep-partial").exit_code == 0
    assert state_of(path)[1:] == (171, True)


def test_a_point_is_not_used_if_the_cut_would_remove_much(disks: Path, tmp_path: Path) -> None:
    path = survivor(disks, tmp_path / "data")
    with closing(DataDirectory.take(path)) as directory:
        point = read_point(directory)
        write_point(directory, structs.replace(point, timestamp=point.timestamp - 2 * recovery.CUT_US_MAX))
    assert "--keep-partial" in command(path).output


def test_a_torn_point_counts_as_none(disks: Path, tmp_path: Path) -> None:
    path = survivor(disks, tmp_path / "data")
    file = path / "cluster" / NAME
    with closing(DataDirectory.take(path)) as directory:
        whole = file.read_bytes()
        assert read_point(directory) is not None
        for data in (b"", whole[:20], whole[:20] + b"?" + whole[21:]):
            file.write_bytes(data)
            assert read_point(directory) is None
