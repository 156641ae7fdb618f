"""A lone node with damaged files opens what is left: all of it where the log has it, else the shard is quarantined."""

from __future__ import annotations

import asyncio
import errno
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest

from shardforge.backup import creation
from shardforge.backup.local import LocalCluster
from shardforge.config import Config
from shardforge.errors import StorageError
from shardforge.ids import META_SHARD, ShardId
from shardforge.node.admin import ACCEPT_LOSS
from shardforge.shard.disk.files import DiskFiles
from shardforge.shard.host.quarantine import accept_loss
from shardforge.shard.log.consensus import FIRST
from shardforge.shard.repair.salvage import drop_torn_files
from shardforge.shard.replica.replica import Replica
from shardforge.shard.state.command import Ingest, Piece, encode
from shardforge.sim.workloads.backups import memory_archive
from shardforge.storage.layout import DataDirectory
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.rocksdb.options import files_of
from shardforge.storage.wal.format import unpack_mark
from tests.inprocess import MEMORY, failure, run, running_node, session_of
from tests.stores import LoneStore, put_rows, running_store, salvaged_rows

SHARD = ShardId(1)
KEYS = [b"h\x00\x00%03d" % number for number in range(40)]
MANIFEST, DATA = "data/MANIFEST-*", "data/*.sst"
SHORT_LOG = replace(Config(), raft=replace(Config().raft, snapshot_interval_entries=5, max_log_entries=10))


@asynccontextmanager
async def running(path: Path, config: Config | None = None) -> AsyncIterator[LoneStore]:
    """The store of a lone node."""
    async with running_store(path, config, threads=2, on_failure=lambda *_: None) as store:
        yield store


async def values(store: LoneStore) -> list[bytes | None]:
    """What the rows hold now."""
    return [await store.coordinator.read_latest(key) for key in KEYS]


async def quarantined_values(store: LoneStore) -> list[bytes | None]:
    """What is left of the rows, which no ordinary read gets."""
    with pytest.raises(StorageError, match="shard 1 is quarantined") as caught:
        await store.coordinator.read_latest(KEYS[0])
    assert caught.value.sqlstate == "XX001"
    return await salvaged_rows(store, *KEYS)


def replica_of(store: LoneStore) -> Replica:
    """The one with the rows."""
    return next(replica for replica in store.host.replicas if replica.id == SHARD)


async def fill(path: Path, config: Config | None = None, *, crash: bool = False) -> Path:
    """A shard with the rows; its folder. `crash`: what the engine had not written is in the log only."""
    live = path / "live" if crash else path
    async with running(live, config) as store:
        for key in KEYS:
            await put_rows(store, {key: b"row " + key})
        while config is SHORT_LOG and replica_of(store).machine.log.base_index <= FIRST:  # it is cut behind a flush
            await put_rows(store, {KEYS[-1]: ROWS[-1]})
        if crash:
            shutil.copytree(live, path, dirs_exist_ok=True, ignore=shutil.ignore_patterns("live"))
    if crash:
        shutil.rmtree(live)
    return path / "shards" / "shard_001"


def flip(path: Path, at: int) -> None:
    """Change one byte."""
    data = bytearray(path.read_bytes())
    data[at] ^= 0x5A
    path.write_bytes(data)


def manifest_of(shard: Path) -> Path:
    """The one that counts: an older one may still be there."""
    current = next(shard.glob("data/CURRENT"))
    return current.with_name(current.read_text().strip())


def flip_text(data: Path, text: bytes) -> None:
    """Change a byte of a text in a log."""
    log = next(data.glob("shards/shard_001/wal/*.log"))
    flip(log, log.read_bytes().index(text))


ROWS = [b"row " + key for key in KEYS]


@pytest.mark.parametrize(("pattern", "at"), [(MANIFEST, 100), (DATA, -3), ("data/CURRENT", 2)])
async def test_data_files_are_made_anew_from_a_whole_log(tmp_path: Path, pattern: str, at: int) -> None:
    shard = await fill(tmp_path)
    for file in shard.glob(pattern):
        flip(file, at)
    async with running(tmp_path) as store:
        assert await values(store) == ROWS
        assert not store.host.frozen
        assert "rebuilt from its log" in store.host.repaired[0]
        await put_rows(store, {KEYS[0]: b"later"})
    async with running(tmp_path) as store:
        assert await values(store) == [b"later", *ROWS[1:]]
        assert not store.host.repaired
    assert list((tmp_path / "damaged").glob("shard_001.data.*/*.sst"))


async def test_a_node_that_knows_others_does_not_go_on_alone(tmp_path: Path) -> None:
    shard = await fill(tmp_path)
    flip(manifest_of(shard), 100)
    directory = DataDirectory.open(tmp_path, node_id=1, cluster_name="shardforge")
    directory.write_identity(replace(directory.identity, members=(1, 2), addresses=("a:1", "b:1")))
    directory.close()
    with pytest.raises(StorageError, match="MANIFEST"):
        async with running(tmp_path):
            pass


async def test_a_manifest_is_made_anew_where_the_log_is_short(tmp_path: Path) -> None:
    shard = await fill(tmp_path, SHORT_LOG)
    flip(manifest_of(shard), 100)
    for _ in range(2):
        async with running(tmp_path) as store:
            assert await quarantined_values(store) == ROWS, "deleted rows may be back"
            assert "MANIFEST" in store.host.frozen[SHARD].reason
            assert SHARD in store.host.damaged()


async def three_files(path: Path) -> list[Path]:
    """A shard with a short log. Its data files: a compacted one, and two of level 0 with one row each."""
    shard = await fill(path, SHORT_LOG)
    async with running(path) as store:
        engine = replica_of(store).machine.engine
        engine.flush()
        engine.compact(b"", b"\xff" * 8)
        await put_rows(store, {KEYS[0]: ROWS[0]})
        engine.flush()
        await put_rows(store, {KEYS[1]: ROWS[1]})
    files = sorted(file for file, _, _ in files_of(manifest_of(shard).parent))
    assert len(files) == 3
    return files


@pytest.mark.parametrize("damaged", [0, 1, 2])
async def test_rows_of_a_damaged_data_file_are_errors_where_the_log_is_short(tmp_path: Path, damaged: int) -> None:
    file = (await three_files(tmp_path))[damaged]
    flip(file, -3)
    for _ in range(2):
        async with running(tmp_path) as store:
            assert file.name in store.host.frozen[SHARD].reason
            with pytest.raises(StorageError) as caught:
                await values(store)
            assert caught.value.sqlstate == "XX001"


async def test_a_data_file_that_a_new_manifest_lacks_is_told_as_lost_commits(tmp_path: Path) -> None:
    file = (await three_files(tmp_path))[0]
    flip(file, -3)
    flip(manifest_of(file.parent.parent), 100)
    async with running(tmp_path) as store:
        assert file.name in store.host.frozen[SHARD].commits
        assert (await quarantined_values(store))[:2] == ROWS[:2]


@pytest.mark.interpreted
async def test_a_new_manifest_waits_for_the_note_of_what_it_lacks(tmp_path: Path) -> None:
    file = (await three_files(tmp_path))[0]
    flip(file, -3)
    flip(manifest_of(file.parent.parent), 100)
    full = OSError(errno.ENOSPC, "No space left on device")
    with patch.object(DiskFiles, "keep_files", side_effect=full), pytest.raises(StorageError, match="No space"):
        async with running(tmp_path):
            pass
    async with running(tmp_path) as store:
        assert file.name in store.host.frozen[SHARD].commits


async def test_a_damaged_log_costs_nothing_that_the_data_files_have(tmp_path: Path) -> None:
    shard = await fill(tmp_path)
    flip(next(shard.glob("wal/*.log")), 300)
    async with running(tmp_path) as store:
        assert await values(store) == ROWS
        assert not store.host.frozen
        assert "Nothing is lost" in store.host.repaired[0]
        await put_rows(store, {KEYS[0]: b"later"})
    assert list((tmp_path / "damaged").glob("shard_001.wal.1/*.log"))


async def test_only_commits_that_the_log_cannot_give_back_are_lost(tmp_path: Path) -> None:
    await fill(tmp_path, crash=True)
    flip_text(tmp_path, ROWS[20])
    for _ in range(2):
        async with running(tmp_path) as store:
            found = await quarantined_values(store)
            assert found == [*ROWS[:20], None, *ROWS[21:]]
            why = store.host.frozen[SHARD]
            assert why.commits.startswith("1 of the last ")
            [(key, value)] = why.writes
            assert key == KEYS[20], "told, though its value is not quite what it was"
            assert value is not None
            assert value[1:] == ROWS[20][1:]


def test_a_file_of_loaded_rows_is_not_linked_without_all_its_pieces() -> None:
    ingest = Ingest(1, b"a", b"b", 3)
    pieces = [Piece(1, b"a", number, b"x") for number in range(3)]
    whole = [(index, 1, b"\0" + encode([command])) for index, command in enumerate([*pieces, ingest])]
    for gone, torn in ((None, 0), (1, 1)):
        entries = [entry for entry in whole if entry[0] != gone]
        assert drop_torn_files(MemoryEngine(), entries) == torn
        assert entries[-1][2] == (b"\0" + encode([]) if torn else whole[-1][2])


async def test_a_log_that_is_gone_may_have_had_more_than_the_data_files(tmp_path: Path) -> None:
    shard = await fill(tmp_path)
    for file in shard.glob("wal/*"):
        file.unlink()
    async with running(tmp_path) as store:
        assert await quarantined_values(store) == ROWS
        assert store.host.frozen[SHARD].commits == "the last commits, as its files are gone"
        await accept_loss(store.host, SHARD)
        assert await values(store) == ROWS
    async with running(tmp_path) as store:
        assert not store.host.frozen
        await put_rows(store, {KEYS[0]: b"later"})


async def test_a_shard_that_lacks_commits_is_only_salvaged_until_the_loss_is_accepted(tmp_path: Path) -> None:
    config = replace(MEMORY, storage=Config().storage)
    live = replace(config, cluster=replace(config.cluster, data_directory=str(tmp_path / "live")))
    async with running_node(live) as node:
        session = session_of(node)
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, v text)")
        for number in range(9):
            await run(session, f"INSERT INTO t VALUES ({number}, 'text {number}')")
        await run(session, "SELECT lo_from_bytea(77, 'large')")
        # A thread may rename the draft of the cluster key meanwhile.
        shutil.copytree(tmp_path / "live", tmp_path / "data", ignore=shutil.ignore_patterns("*.draft"))
    flip_text(tmp_path / "data", b"text 5")
    again = replace(live, cluster=replace(live.cluster, data_directory=str(tmp_path / "data")))
    async with running_node(again) as node:
        session = session_of(node)
        for statement in (
            *("SELECT count(*) FROM t", "SELECT v FROM t WHERE id = 5", "SELECT lo_get(77)"),
            *("INSERT INTO t VALUES (5)", "DELETE FROM t WHERE id = 5", "CREATE INDEX ON t (v)"),
        ):
            assert (await failure(session, statement)).sqlstate == "XX001", statement
        with pytest.raises(StorageError, match="quarantined"):
            await creation.create(LocalCluster(node.instance), memory_archive(), keep_seconds=60.0)
        while node.controller is None:  # noqa: ASYNC110 - nothing tells of it
            await asyncio.sleep(0.01)
        status = await node.operations.status()
        assert (status["health"], "shard 1 is quarantined" in status["summary"]) == ("unavailable", True)
        await run(session, "SET shardforge.skip_damaged = on")
        assert await run(session, "SELECT lo_get(77)") == [(b"large",)]
        assert await run(session, "SELECT count(*), max(id) FROM t") == [(8, 8)]
        [commits, rows] = [notice.message for _, notice in session.notices]
        assert commits.startswith("the log of shard 1 lost 1 of the last ")
        assert rows == 'rows of table "t" have lost changes: (id)=(5)'
        assert (await failure(session, "UPDATE t SET v = ''")).sqlstate == "XX001"
        await node.peering.calls.to_controller(ACCEPT_LOSS, SHARD)
        await run(session_of(node), "INSERT INTO t VALUES (5, 'again')")
        assert await run(session_of(node), "SELECT count(*) FROM t") == [(9,)]
        assert (await node.operations.status())["health"] == "healthy"


async def test_the_end_of_a_log_is_missed(tmp_path: Path) -> None:
    shard = await fill(tmp_path, crash=True)
    mark = unpack_mark((shard / "wal" / "mark").read_bytes())
    assert mark is not None
    flip(shard / "wal" / f"{mark.sequence:016d}.log", mark.offset - 1)
    async with running(tmp_path) as store:
        assert (await quarantined_values(store))[:-1] == ROWS[:-1]
        assert "the last commits" in store.host.frozen[SHARD].commits


async def test_the_catalog_goes_on_without_what_its_log_lost_once_that_is_accepted(tmp_path: Path) -> None:
    await fill(tmp_path, crash=True)
    log = next((tmp_path / "shards" / "shard_000").glob("wal/*.log"))
    flip(log, 250)
    async with running(tmp_path) as store:
        assert "shard 0: the log was damaged" in store.host.repaired[0]
        assert await quarantined_values(store) == ROWS
    async with running(tmp_path) as store:
        assert await quarantined_values(store) == ROWS
        await accept_loss(store.host, META_SHARD)
        before = store.coordinator.oracle.last
        assert await values(store) == ROWS
        await put_rows(store, {KEYS[0]: b"later"})
        assert store.coordinator.oracle.last > before
