"""What is left of a cluster becomes a new one: the replicas that have come furthest, and nobody of before votes."""

from __future__ import annotations

import asyncio
import errno
import shutil
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest
from typer.testing import CliRunner, Result

from shardforge.adapters.clock import SystemClock
from shardforge.cli.main import app
from shardforge.config import Config
from shardforge.errors import StorageError
from shardforge.ids import META_SHARD, NodeId, ShardId, Timestamp, TxnId
from shardforge.node import recovery
from shardforge.raft.confchange import Change, ChangeKind, ConfChange, encode_conf_change
from shardforge.raft.messages import ConfState, EntryKind
from shardforge.shard.disk.files import DiskFiles
from shardforge.shard.log.consensus import encode_membership, found, membership_of
from shardforge.shard.log.log import MemoryLog
from shardforge.shard.repair.survivor import extent_of, force_single_voter
from shardforge.shard.state.command import Commit, encode
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.layout import DataDirectory, ShardMetadata
from shardforge.storage.memory import MemoryEngine
from shardforge.txn.hosts import rocksdb_engines
from shardforge.versions import NEWEST, OLDEST, VersionState
from tests.reshaping import map_of, settled
from tests.stores import put_rows, running_store, salvaged_rows

CONFIG = replace(Config(), sharding=replace(Config().sharding, initial_shard_count=2))
LOW, HIGH = b"h\x00\x00low", b"h\xff\x00high"


def test_everything_in_the_log_counts_but_changes_of_members() -> None:
    engine, log = MemoryEngine(), MemoryLog()
    start = found(engine, log, [NodeId(1), NodeId(2), NodeId(3)]).index
    kept = b"\0" + encode([Commit(TxnId(1), Timestamp(40), 2, [(LOW, b"x")])])
    change = bytes((EntryKind.CONF_CHANGE,)) + b"whatever it says"
    log.append([(start + 1, 2, kept), (start + 2, 2, change), (start + 3, 2, kept)])
    log.set_hard_state(2, 3, start + 1)
    extent = extent_of(engine, log)
    assert (extent.last, extent.voters, extent.newest) == (start + 3, (1, 2, 3), 40)
    for _ in range(2):  # the second time finishes what a crash interrupted
        force_single_voter(engine, log, NodeId(2))
        assert membership_of(engine) == ConfState(voters=(2,))
        assert log.read(start + 1, start + 4) == [(start + 1, 2, kept), (start + 2, 2, b"\0"), (start + 3, 2, kept)]
        assert log.hard_state.term > 2


async def write(path: Path, value: bytes, *, mapped: bool = True) -> int:
    """Both shards of a node's directory get a row; made first if need be. The timestamp that was given last."""
    async with running_store(path, CONFIG, threads=8) as store:
        if mapped:
            await settled(store)
        await put_rows(store, {LOW: value, HIGH: value})
        return store.oracle.last


async def read(path: Path) -> list[bytes | None]:
    async with running_store(path, CONFIG, threads=8) as store:
        return [await store.coordinator.read_latest(key) for key in (LOW, HIGH)]


async def salvage(path: Path) -> list[bytes | None]:
    async with running_store(path, CONFIG, threads=8) as store:
        return await salvaged_rows(store, LOW, HIGH)


async def split(path: Path) -> ShardId:
    async with running_store(path, CONFIG, threads=8) as store:
        return await (await map_of(store)).split(ShardId(2), HIGH[:3])


def of_three(path: Path) -> None:
    """Let the directory's groups have had three voters."""
    with recovery.survey(path, [], CONFIG) as survey:
        for one in survey.survivors:
            with recovery.opened(survey.directory, one.shard, CONFIG) as (engine, _):
                engine.write([mvcc.put_membership(encode_membership(ConfState(voters=(1, 2, 3))))])
                engine.flush()


def test_the_replicas_that_have_come_furthest_go_on(tmp_path: Path) -> None:
    behind, ahead = tmp_path / "behind", tmp_path / "ahead"
    asyncio.run(write(behind, b"old"))
    shutil.copytree(behind, ahead)
    asyncio.run(write(ahead, b"new"))
    of_three(behind)
    of_three(ahead)
    before = DataDirectory.take(behind)
    cluster_id = before.identity.cluster_id
    with pytest.raises(StorageError, match="in use"), recovery.survey(behind, [], CONFIG):
        pass
    before.close()
    with recovery.survey(behind, [ahead], CONFIG) as survey:
        assert {one.directory.path for one in survey.survivors} == {ahead}
        assert survey.lost == [2, 3]
        assert not any(one.complete for one in survey.survivors)
        recovery.recover(survey, CONFIG, 0)
        assert survey.directory.identity.cluster_id != cluster_id
    assert asyncio.run(read(behind)) == [b"new", b"new"]


def test_a_pin_in_any_directory_counts_as_a_raise_of_the_version(tmp_path: Path) -> None:
    home, other = tmp_path / "home", tmp_path / "other"
    asyncio.run(write(home, b"old"))
    of_three(home)
    shutil.copytree(home, other)
    for path, state in ((home, VersionState.at(OLDEST)), (other, VersionState(OLDEST, NEWEST, (2, 1)))):
        directory = DataDirectory.take(path)
        directory.write_version(state)
        directory.close()
    with recovery.survey(home, [other], CONFIG) as survey:
        recovery.recover(survey, CONFIG, 0)
        assert survey.directory.version == VersionState.at(NEWEST)


@pytest.mark.interpreted
def test_no_timestamp_is_given_twice_though_the_meta_shard_was_behind(tmp_path: Path, monkeypatch) -> None:
    behind, ahead = tmp_path / "behind", tmp_path / "ahead"
    asyncio.run(write(behind, b"old"))
    shutil.copytree(behind, ahead)
    with monkeypatch.context() as late:
        late.setattr(SystemClock, "wall_us", lambda _clock: 5_000_000_000_000_000)
        newest = asyncio.run(write(ahead, b"new"))
    shutil.rmtree(ahead / "shards" / f"shard_{META_SHARD:03d}")
    with recovery.survey(behind, [ahead], CONFIG) as survey:
        recovery.recover(survey, CONFIG, 0)
    assert asyncio.run(read(behind)) == [b"new", b"new"]
    assert asyncio.run(write(behind, b"newer")) > newest
    assert asyncio.run(read(behind)) == [b"newer", b"newer"]


def test_a_shard_that_is_missing_in_the_map_too_is_not_overlooked(tmp_path: Path) -> None:
    asyncio.run(write(tmp_path, b"row", mapped=False))
    shutil.rmtree(tmp_path / "shards" / "shard_002")
    with pytest.raises(StorageError, match="some shards are missing"), recovery.survey(tmp_path, [], CONFIG):
        pass


def test_a_shard_without_a_replica_begins_empty_and_the_meta_shard_is_needed(tmp_path: Path) -> None:
    path = tmp_path / "one"
    asyncio.run(write(path, b"row"))
    of_three(path)
    shard = next(one for one in sorted((path / "shards").iterdir()) if not one.name.endswith(f"{META_SHARD:03d}"))
    shutil.rmtree(shard)
    with recovery.survey(path, [], CONFIG) as survey:
        assert [one.id for one in survey.missing] == [ShardId(int(shard.name.removeprefix("shard_")))]
        recovery.recover(survey, CONFIG, 0)
    assert sorted(asyncio.run(read(path)), key=str) == [None, b"row"]
    shutil.rmtree(path / "shards" / f"shard_{META_SHARD:03d}")
    with pytest.raises(StorageError, match="meta shard"), recovery.survey(path, [], CONFIG):
        pass


def command(*arguments: object) -> Result:
    return CliRunner().invoke(app, ["recover", "--yes", *map(str, arguments)])


def folder_of(path: Path, shard: int) -> Path:
    return path / "shards" / f"shard_{shard:03d}"


def snapshot_before_any_flush(folder: Path) -> Path:
    """A directory as a crash leaves it: the rows and the shard map are only in the logs."""

    async def copy() -> None:
        async with running_store(folder / "running", CONFIG) as store:
            await settled(store)
            await put_rows(store, {LOW: b"row", HIGH: b"row"})
            shutil.copytree(folder / "running", folder / "snapshot")

    asyncio.run(copy())
    return folder / "snapshot"


def test_shards_that_were_never_flushed_go_on_from_their_logs(tmp_path: Path) -> None:
    path = snapshot_before_any_flush(tmp_path)
    assert command(path).exit_code == 0
    assert asyncio.run(read(path)) == [b"row", b"row"]


@pytest.mark.parametrize("is_flushed", [False, True])
def test_a_shard_without_its_log_goes_on_with_its_data_files_only_by_the_option(
    tmp_path: Path, is_flushed: bool
) -> None:
    path = snapshot_before_any_flush(tmp_path)
    if is_flushed:
        path = tmp_path / "running"
    for file in (folder_of(path, 2) / "wal").iterdir():
        file.unlink()
    before = DataDirectory.known(path)
    for _ in range(2):  # looking at it must not make it a new, empty shard
        refused = command(path)
        assert (refused.exit_code, DataDirectory.known(path)) == (2, before)
        assert ("shard 2 may have more" if is_flushed else "shard 2 has no replica") in refused.output
    assert command(path, "--accept-data-loss").exit_code == 0
    assert asyncio.run(read(path)) == [b"row", b"row" if is_flushed else None]


@pytest.mark.slow
def test_a_meta_shard_without_its_log_goes_on_too(tmp_path: Path) -> None:
    before = asyncio.run(write(tmp_path, b"row"))
    for file in (folder_of(tmp_path, META_SHARD) / "wal").iterdir():
        file.unlink()
    assert command(tmp_path).exit_code == 2
    assert command(tmp_path, "--accept-data-loss").exit_code == 0
    assert asyncio.run(read(tmp_path)) == [b"row", b"row"]
    assert asyncio.run(write(tmp_path, b"new")) > before


def test_an_older_copy_replaces_a_damaged_replica_only_by_the_option(tmp_path: Path) -> None:
    home, older = tmp_path / "home", tmp_path / "older"
    asyncio.run(write(home, b"old"))
    shutil.copytree(home, older)
    asyncio.run(write(home, b"new"))
    for file in folder_of(home, 2).glob("metadata*"):
        file.write_text("nonsense")
    assert "a damaged replica of shard 2 may have more" in command(home, "--from", older).output
    assert command(home, "--from", older, "--accept-data-loss").exit_code == 0
    assert any((home / "damaged").glob("shard_002*/data/*.sst"))
    assert asyncio.run(read(home)) == [b"new", b"old"]


@pytest.mark.slow
def test_a_shard_that_an_older_map_still_lists_is_not_made_over_its_heir(tmp_path: Path) -> None:
    behind, ahead = tmp_path / "behind", tmp_path / "ahead"
    asyncio.run(write(behind, b"row"))
    shutil.copytree(behind, ahead)

    async def merge() -> None:
        async with running_store(ahead, CONFIG, threads=8) as store:
            await (await map_of(store)).merge(ShardId(1))

    asyncio.run(merge())
    for folder in (folder_of(ahead, META_SHARD), folder_of(ahead, 2), folder_of(behind, 2)):
        shutil.rmtree(folder, ignore_errors=True)
    with recovery.survey(behind, [ahead], CONFIG) as survey:
        assert not survey.missing


@pytest.mark.slow
def test_a_missing_child_comes_from_the_split_in_its_parents_log(tmp_path: Path) -> None:
    path, before = tmp_path / "data", tmp_path / "before"
    asyncio.run(write(path, b"row"))
    shutil.copytree(folder_of(path, 2), before, ignore=shutil.ignore_patterns("wal"))
    shutil.rmtree(folder_of(path, asyncio.run(split(path))))
    shutil.rmtree(folder_of(path, 2) / "data")
    shutil.copytree(before, folder_of(path, 2), dirs_exist_ok=True)
    assert "the commits since its split are lost" in command(path, "--accept-data-loss").output
    assert asyncio.run(read(path)) == [b"row", b"row"]


@pytest.mark.slow
def test_a_voter_that_only_the_log_knows_may_have_more(tmp_path: Path) -> None:
    asyncio.run(write(tmp_path, b"row"))
    change = bytes((EntryKind.CONF_CHANGE,)) + encode_conf_change(ConfChange((Change(ChangeKind.ADD_VOTER, 2),)))
    with recovery.survey(tmp_path, [], CONFIG) as survey:
        with recovery.opened(survey.directory, survey.survivors[1].shard, CONFIG) as (_, log):
            log.append([(log.last_index + 1, log.hard_state.term, change)])
            log.sync()
        assert survey.survivors[1].complete
    with recovery.survey(tmp_path, [], CONFIG) as survey:
        assert [one.complete for one in survey.survivors] == [True, False, True]


@pytest.mark.slow
def test_a_child_without_its_data_files_is_not_taken_for_an_unflushed_shard(tmp_path: Path) -> None:
    asyncio.run(write(tmp_path, b"row"))
    child = asyncio.run(split(tmp_path))
    shutil.rmtree(folder_of(tmp_path, child) / "data")
    for _ in range(2):
        assert f"shard {child} has no replica" in command(tmp_path).output


async def read_only_shards(path: Path) -> dict[ShardId, str]:
    async with running_store(path, CONFIG, threads=8) as store:
        return {shard: why.commits for shard, why in store.coordinator.frozen.items()}


def test_a_start_notices_a_child_without_its_data_files(tmp_path: Path) -> None:
    asyncio.run(write(tmp_path, b"row"))
    child = asyncio.run(split(tmp_path))
    shutil.rmtree(folder_of(tmp_path, child) / "data")
    assert asyncio.run(read_only_shards(tmp_path)) == {child: "the commits before its last split or merge"}


@pytest.mark.slow
def test_a_child_that_was_given_up_takes_writes_and_outlives_a_crash(tmp_path: Path) -> None:
    path, crashed = tmp_path / "data", tmp_path / "crashed"
    asyncio.run(write(path, b"row"))
    data = (folder_of(path, asyncio.run(split(path))) / "data").relative_to(path)
    shutil.rmtree(path / data)
    assert command(path, "--accept-data-loss").exit_code == 0
    shutil.copytree(path / data, crashed)
    asyncio.run(write(path, b"new"))
    shutil.rmtree(path / data)
    crashed.rename(path / data)
    assert asyncio.run(read(path)) == [b"new", b"new"]
    assert not asyncio.run(read_only_shards(path))


def lose_files(path: Path, shard: int, *folders: str) -> None:
    for folder in folders:
        shutil.rmtree(folder_of(path, shard) / folder)


@pytest.mark.parametrize("is_child", [True, pytest.param(False, marks=pytest.mark.slow)])
def test_a_start_notices_a_shard_without_its_log_and_its_data_files(tmp_path: Path, is_child: bool) -> None:
    asyncio.run(write(tmp_path, b"row"))
    shard = asyncio.run(split(tmp_path)) if is_child else ShardId(2)
    lose_files(tmp_path, shard, "data", "wal")
    (folder_of(tmp_path, shard) / "wal").mkdir()
    for _ in range(2):
        lost = asyncio.run(read_only_shards(tmp_path))
        assert lost == {shard: "all commits, as its files are gone"}


@pytest.mark.slow
@pytest.mark.interpreted
def test_a_loss_is_not_forgotten_if_the_disk_has_no_room_for_its_note(tmp_path: Path) -> None:
    asyncio.run(write(tmp_path, b"row"))
    lose_files(tmp_path, 2, "data", "wal")
    full = OSError(errno.ENOSPC, "No space left on device")
    with patch.object(DiskFiles, "keep_files", side_effect=full), pytest.raises(StorageError, match="No space"):
        asyncio.run(read(tmp_path))
    assert asyncio.run(read_only_shards(tmp_path)) == {2: "all commits, as its files are gone"}


@pytest.mark.slow
def test_a_shard_whose_log_has_only_its_mark_left_is_salvaged(tmp_path: Path) -> None:
    asyncio.run(write(tmp_path, b"row"))
    for segment in folder_of(tmp_path, 2).glob("wal/*.log"):
        segment.unlink()
    assert asyncio.run(read_only_shards(tmp_path)) == {2: "the last commits, as its files are gone"}
    assert asyncio.run(salvage(tmp_path)) == [b"row", b"row"]


@pytest.mark.slow
def test_a_child_without_the_folder_of_its_log_is_salvaged(tmp_path: Path) -> None:
    asyncio.run(write(tmp_path, b"row"))
    shard = asyncio.run(split(tmp_path))
    lose_files(tmp_path, shard, "wal")
    assert asyncio.run(read_only_shards(tmp_path)) == {shard: "the last commits, as its files are gone"}
    assert asyncio.run(salvage(tmp_path)) == [b"row", b"row"]


@pytest.mark.slow
def test_no_node_starts_with_an_empty_catalog_in_place_of_a_lost_one(tmp_path: Path) -> None:
    asyncio.run(write(tmp_path, b"row"))
    lose_files(tmp_path, META_SHARD, "data", "wal")
    for _ in range(2):
        with pytest.raises(StorageError, match="are gone"):
            asyncio.run(read(tmp_path))


@pytest.mark.parametrize("epoch", [1, 2])
def test_a_voter_that_has_lost_all_its_files_does_not_pass_for_a_new_one(tmp_path: Path, epoch: int) -> None:
    directory = DataDirectory.open(tmp_path, node_id=1, cluster_name="main")
    directory.create_shard(ShardMetadata(1, b"", b"s", epoch, (1, 2, 3)))
    for file in directory.shard(1).wal.iterdir():
        file.unlink()
    for _ in range(2):
        with pytest.raises(DamageError, match="are gone"):
            DiskFiles(directory, 1, rocksdb_engines(CONFIG)).open()
    directory.close()
