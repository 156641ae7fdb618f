"""A replica's files on disk: engines change places under readers, and a crash leaves the old state or the new."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import pytest

from shardforge.ids import ShardId
from shardforge.shard.disk.bootstrap import add_shards
from shardforge.shard.disk.files import DiskFiles
from shardforge.shard.state.command import Applied, applied_of, encode_applied
from shardforge.shard.state.descriptor import ShardDescriptor, Span
from shardforge.storage import layout, mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine, EngineClosedError, Write
from shardforge.storage.engines import RocksEngines
from shardforge.storage.files import OsFiles
from shardforge.storage.layout import DataDirectory
from shardforge.storage.rocksdb.checks import FileChecks
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.wal.log import RaftLog

SHARD = ShardDescriptor(ShardId(1), Span(b"", b"\xff"), 1, ())
OLD: list[Write] = [(b"k%04d" % number, b"old") for number in range(2000)]
NEW: list[Write] = [(b"k%04d" % number, b"new") for number in range(0, 2000, 2)]


class CrashError(Exception):
    """What the process did not survive."""


def opened(path: Path) -> tuple[DataDirectory, DiskFiles]:
    directory = DataDirectory.open(path, node_id=1, cluster_name="shardforge")
    if not directory.shard_ids():
        add_shards(directory, [SHARD])
    return directory, DiskFiles(directory, 1, RocksEngines(SharedMemory(1 << 20, 1 << 20), "none"))


def put(engine: Engine, pairs: list[Write], index: int) -> None:
    engine.write([*pairs, mvcc.put_applied(encode_applied(Applied(index, 1)))])


def rows(engine: Engine) -> list[Write]:
    return list(engine.scan(b"k", b"l"))


def folders(directory: DataDirectory) -> list[str]:
    return [path.name for path in directory.shard(1).path.glob("data*")]


def test_a_renewed_engine_has_the_folder_and_the_old_one_is_still_read(tmp_path: Path) -> None:
    directory, files = opened(tmp_path)
    old, log = files.open()
    for pairs in (OLD[:1000], OLD[1000:]):
        put(old, pairs, 1)
        old.flush()
    renewed = files.renew(old)
    put(renewed, NEW, 2)
    renewed.flush()
    renewed.compact(b"", b"\xff")
    assert rows(old) == OLD
    old.close()
    del old  # RocksDB now removes every file that it does not know, if it can
    renewed.close()
    log.close()
    engine, log = files.open()
    assert rows(engine) == sorted({**dict(OLD), **dict(NEW)}.items())
    assert folders(directory) == ["data"]
    for one in (engine, log, directory):
        one.close()


def test_a_repaired_engine_goes_on_in_the_folder_data(tmp_path: Path) -> None:
    directory, files = opened(tmp_path)
    engine, log = files.open()
    put(engine, OLD, 1)
    staged = files.stage()
    put(staged, NEW, 1)
    files.replace(staged, engine)
    assert rows(engine) == OLD
    engine.exchange(staged)
    staged.close()
    put(engine, [(b"k9", b"later")], 2)
    engine.flush()
    assert folders(directory) == ["data"]
    assert len(list(directory.shard(1).path.glob("data/*.sst"))) == 2
    assert rows(engine) == [*NEW, (b"k9", b"later")]
    for one in (engine, log, directory):
        one.close()


def test_damaged_files_are_kept_when_a_snapshot_takes_their_place(tmp_path: Path) -> None:
    directory, files = opened(tmp_path)
    old, log = files.open()
    put(old, OLD, 1)
    old.flush()
    old.damage = DamageError("a block is damaged")
    staged = files.stage()
    put(staged, NEW, 5)
    engine = files.install(staged, old, log)
    (kept,) = (directory.path / "damaged").iterdir()
    assert "a block is damaged" in (kept / "damage.txt").read_text()
    assert list(kept.glob("*.sst"))
    for one in (engine, log, directory):
        one.close()


def test_a_snapshot_takes_the_place_of_an_engine_that_is_being_read(tmp_path: Path) -> None:
    directory, files = opened(tmp_path)
    old, log = files.open()
    put(old, OLD, 1)
    old.flush()
    scan = old.scan(b"k", b"l")
    assert next(scan) == OLD[0]
    staged = files.stage()
    put(staged, NEW, 5)
    engine = files.install(staged, old, log)
    assert rows(engine) == NEW
    with pytest.raises(EngineClosedError):  # it cannot tell any more whether that was all
        list(scan)
    del scan, old
    put(engine, [(b"k9", b"later")], 6)
    log.append([(6, 1, b"")])
    log.sync()
    log.close()
    engine.close()
    directory.close()

    directory, files = opened(tmp_path)
    engine, log = files.open()
    assert rows(engine) == [*NEW, (b"k9", b"later")]
    assert (applied_of(engine).index, log.base_index, log.last_index) == (6, 5, 6)
    assert folders(directory) == ["data"]
    log.close()
    engine.close()
    directory.close()


def test_a_shard_comes_back_while_it_is_still_being_read(tmp_path: Path) -> None:
    directory, files = opened(tmp_path)
    old, log = files.open()
    put(old, OLD, 1)
    scan = old.scan(b"k", b"l")
    assert next(scan) == OLD[0]
    log.close()
    old.close()
    directory.remove_shard(1)
    add_shards(directory, [SHARD])
    files = DiskFiles(directory, 1, RocksEngines(SharedMemory(1 << 20, 1 << 20), "none"))
    engine, log = files.open()
    put(engine, NEW, 1)
    engine.flush()
    scan.close()  # type: ignore[attr-defined]
    del scan, old
    log.close()
    engine.close()
    engine, log = files.open()
    assert rows(engine) == NEW
    log.close()
    engine.close()
    directory.close()


def test_a_replica_opens_again_while_its_last_engine_is_still_being_read(tmp_path: Path) -> None:
    directory, files = opened(tmp_path)
    old, log = files.open()
    put(old, OLD, 1)
    scan = old.scan(b"k", b"l")
    assert next(scan) == OLD[0]
    log.close()
    old.close()
    engine, log = files.open()
    assert rows(engine) == OLD
    put(engine, NEW, 2)
    engine.flush()
    scan.close()  # type: ignore[attr-defined]
    del scan, old
    engine.close()
    log.close()
    engine, log = files.open()
    assert rows(engine) == sorted({**dict(OLD), **dict(NEW)}.items())
    engine.close()
    log.close()
    directory.close()


def test_damage_of_a_snapshot_under_way_is_told(tmp_path: Path) -> None:
    directory, files = opened(tmp_path)
    engine, log = files.open()
    staged = files.stage()
    assert isinstance(staged, RocksEngine)
    for pairs in (OLD, NEW):
        put(staged, pairs, 1)
        staged.flush()
    for file in staged.path.glob("*.sst"):
        with file.open("r+b") as opened_file:
            opened_file.seek(2000)
            opened_file.write(b"?")
    staged.compact(b"", b"\xff")  # RocksDB says so to whoever writes next
    with pytest.raises(DamageError):
        put(staged, NEW, 1)
    files.drop(staged)
    assert ".sst" in directory.repaired[0]
    assert not staged.path.exists()
    log.close()
    engine.close()
    directory.close()


@pytest.mark.interpreted
@pytest.mark.parametrize(
    ("owner", "step", "wins"),
    [
        (RocksEngine, "flush", OLD),
        (DataDirectory, "use_folder", OLD),
        (shutil, "rmtree", NEW),
        (layout, "put_in_place", NEW),
        (Path, "replace", NEW),
        (OsFiles, "sync_folder", NEW),
        (RocksEngine, "exchange", NEW),
        (RaftLog, "sync", NEW),
    ],
)
def test_a_crash_amid_an_installation_leaves_one_state_whole(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, owner: object, step: str, wins: list[Write]
) -> None:
    directory, files = opened(tmp_path)
    old, log = files.open()
    put(old, OLD, 1)
    old.flush()
    log.append([(1, 1, b"")])
    log.sync()
    staged = files.stage()
    put(staged, NEW, 5)

    works = getattr(owner, step)

    def crash(*arguments: Any, **options: Any) -> Any:
        if wins is NEW and directory.read_metadata(1).installing is False:
            return works(*arguments, **options)  # nothing is decided yet
        if step in ("replace", "sync_folder") and not {"data", "shard_001"} & {Path(arguments[-1]).name}:
            return works(*arguments, **options)
        if step == "sync_folder" and len(folders(directory)) > 1:
            return works(*arguments, **options)  # the crash comes behind the rename
        raise CrashError

    with monkeypatch.context() as patch:
        patch.setattr(owner, step, crash)
        with pytest.raises(CrashError):
            files.install(staged, old, log)
    for one in (staged, old, log):
        one.close()
    directory.close()

    directory, files = opened(tmp_path)
    engine, log = files.open()
    assert rows(engine) == wins
    assert log.last_index == applied_of(engine).index
    assert folders(directory) == ["data"]
    engine.close()
    log.close()
    directory.close()


def test_an_installation_that_format_1_began_is_finished(tmp_path: Path) -> None:
    directory, files = opened(tmp_path)
    folder = directory.shard(1).path
    old, log = files.open()
    put(old, OLD, 1)
    staged = files.stage()
    put(staged, NEW, 5)
    for one in (staged, old, log):
        one.close()
    next(folder.glob("data.*")).rename(folder / "data.ready")
    lines = (folder / "metadata.toml").read_text().splitlines()
    kept = [line for line in lines if not line.startswith(("data", "installing", "format_version"))]
    (folder / "metadata.toml").write_text("\n".join(["format_version = 1", *kept]))
    engine, log = files.open()
    assert rows(engine) == NEW
    assert log.base_index == 5
    assert folders(directory) == ["data"]
    engine.close()
    log.close()
    directory.close()


@pytest.mark.parametrize("pattern", ["data/*.sst", "wal/*.log"])
def test_checks_find_a_flipped_byte_in_any_file(tmp_path: Path, pattern: str) -> None:
    directory, files = opened(tmp_path)
    engine, log = files.open()
    put(engine, OLD, 1)
    engine.flush()
    log.append([(index, 1, b"x" * 100) for index in range(1, 50)])
    log.sync()
    read = 0
    for check in (*log.checks(), *engine.checks()):
        more = True
        while more:
            size, more = check(1000)
            read += size
    assert read > 8000
    assert engine.damage is None
    assert log.damage is None
    for file in directory.shard(1).path.glob(pattern):
        with file.open("r+b") as opened_file:
            opened_file.seek(2000)
            opened_file.write(b"?")
    with pytest.raises(DamageError):  # noqa: PT012 - any of them
        for check in (*log.checks(), *engine.checks()):
            while check(1000)[1]:
                pass
    assert engine.damage or log.damage
    engine.close()
    log.close()
    directory.close()


def test_checks_of_an_engine_that_is_closed_meanwhile_end_with_an_error_that_the_scrub_knows(tmp_path: Path) -> None:
    directory, files = opened(tmp_path)
    engine, log = files.open()
    checks = engine.checks()
    next(checks)(1000)
    engine.close()
    with pytest.raises(EngineClosedError):
        next(checks)
    assert engine.damage is None
    log.close()
    directory.close()


def test_files_that_are_compacted_during_a_check_are_no_damage(tmp_path: Path) -> None:
    directory, files = opened(tmp_path)
    engine, log = files.open()
    for pairs in (OLD, NEW, OLD):
        put(engine, pairs, 1)
        engine.flush()
    checks = list(engine.checks())
    checks[1](1000)  # its instance knows the old files
    engine.compact(b"", b"\xff")
    for check in checks:
        while check(1000)[1]:
            pass
    assert engine.damage is None
    assert isinstance(engine, RocksEngine)
    live = engine._database.live_files()[0]["name"]
    checked = FileChecks(engine._database, engine.path, lambda error: DamageError(str(error)))
    assert not checked.is_lost(live, "Corruption: Can't access /999999.sst: IO error: No such file or directory")
    assert checked.is_lost(live, f"Corruption: block checksum mismatch in data{live}")
    engine.close()
    log.close()
    directory.close()
