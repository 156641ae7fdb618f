"""A lone node whose catalog is damaged: files that say the same stand in for each other, and what is lost is named."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from shardforge.config import Config
from shardforge.errors import StorageError
from shardforge.ids import META_SHARD
from shardforge.node import Node
from shardforge.shard.repair.catalog_copy import NAME, index_of, read_copy, write_copy
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.files import OsFiles
from shardforge.storage.layout import DataDirectory
from shardforge.storage.memory import MemoryEngine
from tests.inprocess import MEMORY, failure, run, running_node, session_of
from tests.three_nodes import Three, running

TABLES = 60
FILES = OsFiles()


def on_disk(path: Path, *, shards: int = 2) -> Config:
    """A node whose logs are soon cut, so that they cannot give everything back."""
    return replace(
        MEMORY,
        cluster=replace(MEMORY.cluster, data_directory=str(path)),
        storage=Config().storage,
        raft=replace(MEMORY.raft, snapshot_interval_entries=5, max_log_entries=20),
        sharding=replace(MEMORY.sharding, initial_shard_count=shards),
    )


async def fill(path: Path) -> None:
    """Tables with a row each."""
    async with running_node(on_disk(path)) as node:
        session = session_of(node)
        for number in range(TABLES):
            await run(session, f"CREATE TABLE t{number} (id int PRIMARY KEY, v text DEFAULT '{'x' * 500}')")
            await run(session, f"INSERT INTO t{number} VALUES ({number})")


async def has_everything(node: Node) -> bool:
    """Whether all tables are there, and take rows."""
    session = session_of(node)
    for number in range(TABLES):
        assert await run(session, f"SELECT id, length(v) FROM t{number}") == [(number, 500)]
    await run(session, "CREATE TABLE later (id int)")
    await run(session, "DROP TABLE later")
    return True


def damage(path: Path, *shares: float) -> None:
    """Change bytes at some shares of a file."""
    data = bytearray(path.read_bytes())
    for share in shares:
        data[int(len(data) * share)] ^= 0x5A
    path.write_bytes(data)


def spoil_catalog(path: Path) -> None:
    """Damage all data files of the catalog's shard in many places."""
    for file in path.glob("shards/shard_000/data/*.sst"):
        damage(file, *(part / 20 for part in range(20)))


def test_each_piece_of_a_copy_that_can_be_read_is_of_use(tmp_path: Path) -> None:
    engine = MemoryEngine()
    pairs = [(b"v%05d" % number, b"value" * 20) for number in range(2000)]
    engine.write([mvcc.put_applied(b"\x92\x07\x01"), *pairs])
    write_copy(FILES, tmp_path, engine)
    assert index_of(FILES, tmp_path) == 7
    whole = (tmp_path / NAME).read_bytes()
    for share in (0, 0.001, 0.3, 0.5, 0.999):
        (tmp_path / NAME).write_bytes(whole)
        damage(tmp_path / NAME, share)
        found = read_copy(FILES, tmp_path)
        assert found is not None
        assert found.entry == 7
        read = {key for piece in found.pieces for key, _ in piece}
        [(start, end)] = found.gaps
        assert read == {key for key in (b"a", *dict(pairs)) if not start <= key < end}
        assert len(read) > 1700
        with pytest.raises(DamageError, match=NAME):
            index_of(FILES, tmp_path)


async def test_the_catalog_is_made_anew_of_its_copy_and_its_log(tmp_path: Path) -> None:
    await fill(tmp_path)
    spoil_catalog(tmp_path)
    async with running_node(on_disk(tmp_path)) as node:
        assert await has_everything(node)
        assert "rebuilt from their copy" in node.host.repaired[0]
        assert not node.host.frozen


async def test_files_and_copy_damaged_in_different_places_have_everything(tmp_path: Path) -> None:
    await fill(tmp_path)
    folder = tmp_path / "shards" / "shard_000"
    damage(folder / NAME, 0.3)
    damage(max(folder.glob("data/*.sst"), key=lambda path: path.stat().st_size), 0.8)
    async with running_node(on_disk(tmp_path)) as node:
        assert await has_everything(node)


async def test_damage_that_a_running_node_meets_is_mended_at_once(tmp_path: Path) -> None:
    await fill(tmp_path)
    async with running_node(on_disk(tmp_path)) as node:
        meta = node.host.meta
        spoil_catalog(tmp_path)
        meta.machine.engine.damage = DamageError("data is damaged: as the background reading found")  # type: ignore[misc]
        while node.host.meta is meta:
            await node.host.heard()
        while node.instance is None:  # noqa: ASYNC110 - nothing tells of it
            await asyncio.sleep(0.01)
        assert await has_everything(node)


async def test_definitions_that_are_lost_are_named_and_the_others_are_read(tmp_path: Path) -> None:
    await fill(tmp_path)
    folder = tmp_path / "shards" / "shard_000"
    (folder / NAME).unlink()
    largest = max(folder.glob("data/*.sst"), key=lambda path: path.stat().st_size)
    damage(largest, 0.25)  # amid the descriptors
    for _ in range(2):
        async with running_node(on_disk(tmp_path)) as node:
            session = session_of(node)
            await run(session, "SET shardforge.skip_damaged = on")
            left = {name for (name,) in await run(session, "SELECT relname FROM pg_class WHERE relname ~ '^t[0-9]+$'")}
            told = [notice.message for _, notice in session.notices]
            lost = {f"t{number}" for number in range(TABLES)} - left
            assert 0 < len(lost) < TABLES / 2
            assert told == [f'the definition of table or view "{name}", "{name}_pkey" is lost' for name in sorted(lost)]
            for name in left:
                assert await run(session, f"SELECT count(*) FROM {name}") == [(1,)]
            for statement, state in ((f"DELETE FROM {min(left)}", "XX001"), ("CREATE TABLE another ()", "25006")):
                error = await failure(session, statement)
                assert (error.sqlstate, "salvage" in error.hint) == (state, True)
            assert (await failure(session_of(node), f"TABLE {min(left)}")).sqlstate == "XX001", "it may lack a policy"
            assert largest.name in node.host.frozen[META_SHARD].reason


METADATA = "shards/shard_00{}/metadata.toml"


@pytest.mark.parametrize(
    "names",
    [
        [METADATA.format(0)],
        [METADATA.format(1), METADATA.format(2)],
        [METADATA.format(number) for number in range(3)],
        ["cluster/cluster.toml"],
        ["cluster/node.toml"],
        ["cluster/node.toml", METADATA.format(1)],
    ],
)
@pytest.mark.parametrize("spoil", [lambda path: path.write_bytes(b"?"), lambda path: damage(path, 0.5)])
async def test_a_description_is_made_anew_from_other_files(
    tmp_path: Path, names: list[str], spoil: Callable[[Path], None]
) -> None:
    async with running_node(on_disk(tmp_path)) as node:
        await run(session_of(node), "CREATE TABLE t AS SELECT 1 AS id")
    for name in names:
        spoil(tmp_path / name)
        spoil(tmp_path / f"{name}.copy")
    async with running_node(on_disk(tmp_path)) as node:
        assert await run(session_of(node), "UPDATE t SET id = 2 RETURNING id") == [(2,)]
        assert all(any(name in told for told in node.host.repaired) for name in names)


async def test_a_node_that_cannot_start_names_the_file_and_the_next_step(tmp_path: Path) -> None:
    async with running_node(on_disk(tmp_path)):
        pass
    for name in ("cluster.toml", "node.toml"):
        for suffix in ("", ".copy"):
            (tmp_path / "cluster" / f"{name}{suffix}").write_bytes(b"?")
    with pytest.raises(StorageError, match=r"cluster\.toml") as caught:
        async with running_node(on_disk(tmp_path)):
            pass
    assert caught.value.sqlstate == "XX001"
    assert "shardforge restore" in caught.value.hint


async def test_a_repaired_log_gets_a_copy_from_which_it_goes_on(tmp_path: Path) -> None:
    await fill(tmp_path)
    async with running_node(replace(on_disk(tmp_path), raft=MEMORY.raft)) as node:  # it cuts no log, and copies nothing
        await run(session_of(node), "CREATE TABLE since_the_copy ()")
    damage(max((tmp_path / "shards" / "shard_000" / "wal").glob("*.log")), 0)
    async with running_node(on_disk(tmp_path)) as node:
        assert "the log was damaged" in node.host.repaired[0]
        base = node.host.meta.machine.log.base_index
        assert index_of(FILES, tmp_path / "shards" / "shard_000") >= base


def largest_data_file(path: Path) -> Path:
    return max(path.glob("shards/shard_000/data/*.sst"), key=lambda file: file.stat().st_size)


class ThreeOnDisk(Three):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.path = path

    def config(self, number: int) -> Config:
        config = super().config(number)
        cluster = replace(config.cluster, data_directory=str(self.path / str(number)))
        return replace(config, cluster=cluster, storage=Config().storage)


async def test_a_member_that_has_not_noted_its_peers_starts_with_a_damaged_catalog(tmp_path: Path) -> None:
    async with running(ThreeOnDisk(tmp_path)) as three:
        session = session_of(three.nodes[1])
        for number in range(TABLES):
            await run(session, f"CREATE TABLE t{number} (v text DEFAULT '{'x' * 2000}')")
    with closing(DataDirectory.open(tmp_path / "1", node_id=1, cluster_name="shardforge")) as directory:
        directory.write_metadata(replace(directory.read_metadata(META_SHARD), replicas=(1,)))
    damage(largest_data_file(tmp_path / "1"), 0.5)
    async with running(ThreeOnDisk(tmp_path)) as three:
        assert await run(session_of(three.nodes[2]), "TABLE t0") == []
