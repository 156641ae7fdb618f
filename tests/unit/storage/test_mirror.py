"""A secondary instance of RocksDB beside its primary: what it sees, and each of its traps."""

from __future__ import annotations

import random
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from shardforge.errors import StorageError
from shardforge.scheduler.sliced import PIECE
from shardforge.storage.damage import DamageError
from shardforge.storage.open_files import FilePool
from shardforge.storage.rocksdb.checks import FileChecks
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.rocksdb.mirror import RocksMirror
from tests.e2e.waiting import until

MEMORY = SharedMemory(1 << 20, 16 << 20)


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[RocksEngine]:
    opened = RocksEngine(tmp_path / "data", MEMORY)
    opened.write([(b"a", b"1")])
    opened.begin_showing()
    opened.flush()
    yield opened
    opened.close()


@pytest.fixture
def mirror(engine: RocksEngine, tmp_path: Path) -> Iterator[RocksMirror]:
    opened = RocksMirror(engine.path, tmp_path / "mirrors", MEMORY)
    yield opened
    opened.close()
    assert not list((tmp_path / "mirrors").iterdir())


def pairs(reader) -> dict[bytes, bytes]:
    return dict(reader.scan(b"a", b"e"))


def test_a_mirror_sees_writes_after_a_catch_up_and_a_scan_keeps_its_state(engine, mirror) -> None:
    walk = mirror.walk(b"e")
    engine.write([(b"a", None), (b"b", b"2")])
    assert pairs(mirror) == {b"a": b"1"}
    assert mirror.catch_up()
    assert pairs(mirror) == {b"b": b"2"}
    walk.seek(b"a", b"e", False)
    assert (walk.key(), walk.is_current()) == (b"a", False)


def test_a_mirror_reads_a_large_value(engine, mirror) -> None:
    large = bytes(range(256)) * (PIECE // 100)
    engine.write([(b"b", large)])
    assert mirror.catch_up()
    assert mirror.get(b"b") == pairs(mirror)[b"b"] == large


def test_a_catch_up_beside_a_flush_does_not_count(engine, mirror) -> None:
    engine.write([(b"b", b"2")])
    engine.flush()
    engine.write([(b"c", b"3")])
    assert [mirror.catch_up(), mirror.catch_up()] == [False, True]
    assert pairs(mirror) == pairs(engine)


def test_an_old_memtable_hides_what_was_flushed(engine, mirror) -> None:
    """This is why the mirror of a replica checks the applied index. Without the trap, that check could go."""
    engine.write([(b"a", b"2")])
    assert mirror.catch_up()
    engine.write([(b"a", b"3")])
    engine.flush()
    assert [mirror.catch_up(), mirror.catch_up()] == [False, True]
    assert mirror.get(b"a") == b"2"


def test_a_mirror_reads_on_in_files_that_a_compaction_has_removed(engine, mirror) -> None:
    engine.write([(b"a", b"2")])
    engine.compact(b"a", b"e")
    assert pairs(mirror) == {b"a": b"1"}


def test_a_mirror_ends_with_its_primary(engine, mirror) -> None:
    engine.close()
    shutil.rmtree(engine.path)
    with pytest.raises(DamageError):
        mirror.catch_up()
    assert mirror.damage is not None


def flush_long_key(engine: RocksEngine, number: int) -> None:
    """A file's entry in the MANIFEST has its first and its last key."""
    engine.write([(b"b" * 2000, b"%d" % number)])
    engine.flush()


def test_a_new_mirror_replays_a_short_history_of_files(engine) -> None:
    for number in range(30):
        flush_long_key(engine, number)
    manifest = engine.path / (engine.path / "CURRENT").read_text().strip()
    assert manifest.stat().st_size < 100_000


def test_a_mirror_follows_another_manifest_though_the_old_one_is_not_yet_removed(
    engine, mirror, tmp_path: Path
) -> None:
    first = (engine.path / "CURRENT").read_text()
    for name in ("CURRENT", first.strip()):  # as a copy in hard links does
        (tmp_path / name).hardlink_to(engine.path / name)
    for number in range(30):
        flush_long_key(engine, number)
    assert (engine.path / "CURRENT").read_text() != first
    engine.write([(b"c", b"3")])
    assert [mirror.catch_up(), mirror.catch_up()] == [False, True]
    assert pairs(mirror) == pairs(engine)


def open_files() -> int:
    return len(list(Path("/dev/fd").iterdir()))


def test_a_mirror_lets_go_of_the_files_of_former_manifests(engine, mirror) -> None:
    database = engine._database
    database.set_options({"disable_auto_compactions": "true"})  # a catch-up amid a removal may keep files
    chance, before = random.Random(1), open_files()
    for number in range(120):
        engine.write([(b"b%d" % chance.randrange(50), chance.choice((None, b"%d" % number))) for _ in range(5)])
        flush_long_key(engine, number)
        if number % 10 == 9:
            engine.compact(b"a", b"e")
            until(lambda: len(list(engine.path.glob("*.sst"))) == len(database.live_files()))
        engine.write([(b"c", b"%d" % number)])
        if chance.random() < 0.4 and (mirror.catch_up() or mirror.catch_up()):
            assert pairs(mirror) == pairs(engine)
    assert mirror.catch_up() or mirror.catch_up()
    assert (mirror.files, pairs(mirror)) == (len(database.live_files()), pairs(engine))
    assert open_files() <= before + 2 * mirror.files


def test_a_mirror_has_only_as_many_files_as_the_pool_has_left(engine, tmp_path: Path) -> None:
    memory = SharedMemory(1 << 20, 1 << 20, FilePool(size=1))
    mirror = RocksMirror(engine.path, tmp_path / "mirrors", memory)
    with pytest.raises(StorageError, match="open files") as refused:
        RocksMirror(engine.path, tmp_path / "mirrors", memory)
    assert refused.value.sqlstate == "53000"
    flush_long_key(engine, 1)
    with pytest.raises(DamageError, match="open files"):
        mirror.catch_up()
    mirror.close()
    assert memory.files.left == 1


def test_opening_a_mirror_brings_no_folder_back(tmp_path: Path) -> None:
    with pytest.raises(DamageError):
        RocksMirror(tmp_path / "gone", tmp_path / "mirrors", MEMORY)
    assert [path.name for path in tmp_path.rglob("*")] == ["mirrors"]


def test_nothing_is_recovered_from_a_log_with_a_gap(engine, tmp_path: Path) -> None:
    engine.end_showing()
    engine.write([(b"b", b"not logged")])
    engine.begin_showing()
    engine.write([(b"c", b"logged")])
    crashed = RocksEngine(shutil.copytree(engine.path, tmp_path / "crashed"), MEMORY)
    assert pairs(crashed) == {b"a": b"1"}
    crashed.close()


def test_the_checks_of_files_do_not_replay_the_log(engine) -> None:
    """They open the folder once for each file, and would hold the interpreter for as long as the log is."""
    engine.write([(b"b", b"logged")])
    view = FileChecks(engine._database, engine.path, lambda error: DamageError(str(error)))._view()
    assert (view.get(b"a"), view.get(b"b")) == (b"1", None)
    view.close()


@pytest.mark.interpreted
def test_a_compaction_beside_the_check_of_the_manifest_is_no_damage(engine, tmp_path: Path, monkeypatch) -> None:
    """The view reads the list first, and opens its files second. Here the first view has the list from before."""
    before = shutil.copytree(engine.path, tmp_path / "before", ignore=shutil.ignore_patterns("*.sst", "open.*"))
    checks = FileChecks(engine._database, engine.path, lambda error: DamageError(str(error)))
    outdated = FileChecks(engine._database, before, lambda error: DamageError(str(error)))
    with pytest.raises(DamageError, match="MANIFEST"):
        next(iter(outdated))(1)
    views = iter([outdated._view, checks._view])
    monkeypatch.setattr(checks, "_view", lambda: next(views)())
    assert next(iter(checks))(1) == (0, False)


def test_a_reader_that_is_killed_while_it_opens_does_the_owner_no_harm(engine) -> None:
    """rocksdict rewrites this file in the primary's folder."""
    engine.close()
    (engine.path / "rocksdict-config.json").write_text('{"raw_')
    again = RocksEngine(engine.path, MEMORY)
    assert pairs(again) == {b"a": b"1"}
    again.close()
