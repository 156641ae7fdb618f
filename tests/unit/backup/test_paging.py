"""A worker's pages have the versions that are wanted, and an increment reads only files that have later versions."""

from __future__ import annotations

import os
import random
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from shardforge.encoding.compression import decompressed
from shardforge.errors import StorageError
from shardforge.scheduler import sliced
from shardforge.sql.bulk import paging
from shardforge.sql.bulk.messages import Packed, PagesRequest
from shardforge.sql.bulk.workers import Process, call_worker
from shardforge.storage import changes, mvcc
from shardforge.storage.change_notes import ChangeNotes
from shardforge.storage.engine import Pair
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.sst import long_scans, reader
from shardforge.txn.feeds.history import HistoryCursor

MEMORY = SharedMemory(8 << 20, 8 << 20)
pytestmark = pytest.mark.interpreted

END = HistoryCursor(b"z")


def key_of(number: int) -> bytes:
    return b"k%05d" % number


def pages(path: Path, wanted: tuple[int, int, int], size: int, cursor: bytes = b"k") -> Iterator[tuple[list, bytes]]:
    place = HistoryCursor.of(cursor)
    span, decided = (place.engine_key, END.engine_key), place.decided_key(wanted[1])
    with closing(paging.Paging(PagesRequest(str(path), *span, END.cursor, place.key, decided, *wanted, size))) as job:
        while cursor != END.cursor:
            page = job.page()
            cursor = page.behind
            yield msgspec.msgpack.decode(decompressed(page.data), type=list[Pair]) if page.count else [], cursor


def all_of(path: Path, wanted: tuple[int, int, int], size: int = 1 << 20, cursor: bytes = b"k") -> list[Pair]:
    return [pair for pairs, _ in pages(path, wanted, size, cursor) for pair in pairs]


def expected(engine: RocksEngine, after: int, since: int, until: int) -> list[Pair]:
    deleted = mvcc.deletions(engine.scan(b"t", b"u"), after, until) if after else []
    pairs = sorted([*engine.scan(b"v", b"w"), *deleted])
    return sorted(mvcc.newest_pairs(pairs, after, since) + mvcc.all_pairs(pairs, since, until))


def collect(engine: RocksEngine, horizon: int) -> None:
    """Remove hidden versions, and turn tombstones into remembered deletions."""
    old = [key for key in engine.keys(b"v", b"w") if mvcc.seen_by(key, horizon)]
    kept = {key for key, _ in mvcc.newest_pairs([(key, b"") for key in old], 0, horizon)}
    gone = [key for key in reversed(old) if key not in kept]
    engine.write([*((key, None) for key in gone), *filter(None, (mvcc.deletion_record_write(key, 1) for key in gone))])


@pytest.mark.parametrize("seed", range(2))
def test_pages_have_what_is_wanted_after_any_history(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    pick = random.Random(seed)
    monkeypatch.setattr(reader, "_BLOCKS_AT_ONCE", pick.choice((1, 256)))
    monkeypatch.setattr(changes, "SPANS_MAX", 3)
    with closing(RocksEngine(tmp_path / "data", MEMORY)) as engine:
        notes = ChangeNotes(engine)
        for now in range(10, 60, 10):
            first = pick.randrange(500)
            keys = map(key_of, {first + pick.randrange(500) for _ in range(200)})
            versions = [(key, now, pick.choice((None, b"", pick.randbytes(200)))) for key in sorted(keys)]
            engine.write([mvcc.put_version(*one) for one in versions])
            if seed % 2:  # the engines of older releases have no notes
                engine.write(notes.writes([key for key, _, _ in versions], now, []))
                notes.written()
            if now == 30:
                engine.delete_span(*mvcc.versions_of(key_of(first + 100), key_of(first + 150)))
            horizon = now - pick.choice((0, 10))
            if pick.random() < 0.6:
                collect(engine, horizon)
            engine.checkpoint(copy := tmp_path / f"copy.{now}")
            for wanted in ((0, horizon, now), (max(0, now - 20), now, now), (horizon, horizon, now)):
                found = list(pages(copy, wanted, pick.choice((5000, 50_000))))
                assert [pair for pairs, _ in found for pair in pairs] == expected(engine, *wanted)
                if len(found) > 1:
                    at = pick.randrange(1, len(found))
                    rest = [pair for pairs, _ in found[at:] for pair in pairs]
                    assert all_of(copy, wanted, cursor=found[at - 1][1]) == rest


def filled(folder: Path, files: int) -> RocksEngine:
    engine = RocksEngine(folder, MEMORY)
    for file in range(files):
        engine.write([mvcc.put_version(key_of(1000 * file + number), 10, b"x" * 100) for number in range(1000)])
        engine.flush()
    return engine


@pytest.mark.parametrize("files", [1, 2])  # a fourth file would start a compaction, which rewrites the old ones
def test_an_increment_without_notes_reads_no_older_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, files: int
) -> None:
    try:
        os.setxattr(tmp_path, "user.tried", b"")
    except AttributeError, OSError:
        pytest.skip("the file system has no extended attributes")
    with closing(filled(tmp_path / "data", files)) as engine:
        engine.checkpoint(tmp_path / "full")
    assert len(all_of(tmp_path / "full", (0, 10, 10))) == 1000 * files
    changes = [mvcc.put_version(key_of(number), 20, b"y") for number in range(0, 1000 * files, 100 * files)]
    with closing(RocksEngine(tmp_path / "data", MEMORY)) as engine:
        engine.write([*changes, (mvcc.version_key(key_of(0), 10), None)])
        engine.checkpoint(tmp_path / "next")
    read, pairs_in = [], reader.pairs_in
    monkeypatch.setattr(reader, "pairs_in", lambda blocks: read.append(found := pairs_in(blocks)) or found)
    monkeypatch.setattr(long_scans, "_asked", None)
    assert all_of(tmp_path / "next", (10, 20, 20)) == changes
    assert sum(len(pairs.keys) for pairs in read) < 20


def test_a_file_that_was_read_in_part_is_not_passed_over(tmp_path: Path) -> None:
    with closing(filled(tmp_path / "data", 0)) as engine:
        pairs = [mvcc.put_version(key_of(1), 20, b"new"), mvcc.put_version(key_of(2), 10, b"old")]
        engine.write([(b"a", b""), *pairs])
        engine.checkpoint(tmp_path / "copy")
    assert all_of(tmp_path / "copy", (0, 20, 20), cursor=HistoryCursor(key_of(2)).cursor) == pairs[1:]
    assert all_of(tmp_path / "copy", (10, 20, 20)) == pairs[:1]


def test_a_file_that_was_copied_over_is_read_again(tmp_path: Path) -> None:
    for time in (10, 20):
        with closing(filled(tmp_path / f"data.{time}", 0)) as engine:
            engine.write([pair := mvcc.put_version(key_of(1), time, b"x" * time)])
            engine.checkpoint(tmp_path / str(time))
    assert all_of(tmp_path / "10", (0, 10, 10))
    shutil.copytree(tmp_path / "20", tmp_path / "10", dirs_exist_ok=True, copy_function=shutil.copyfile)
    assert all_of(tmp_path / "10", (10, 20, 20)) == [pair]


@pytest.mark.slow
def test_a_worker_tells_damage_from_its_own_faults(tmp_path: Path) -> None:
    """After damage the node reads the page, which has the replica repaired. A fault of the worker ends the backup."""
    with closing(filled(tmp_path / "data", 1)) as engine:
        engine.checkpoint(tmp_path / "copy")
    [file] = (tmp_path / "copy").glob("*.sst")
    data = bytearray(file.read_bytes())
    data[100] ^= 1
    file.write_bytes(data)
    worker = Process()
    try:
        request = PagesRequest(str(file.parent), b"v", b"w", END.cursor, b"", b"", 0, 10, 10, 1 << 20)
        call_worker(worker, "begin", [request])
        with pytest.raises(StorageError) as raised:
            call_worker(worker, "page", (), Packed)
    finally:
        worker.stop()
    assert raised.value.sqlstate == "XX001"


def test_rocksdb_reads_only_around_large_values_and_removed_spans(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reader, "_BLOCKS_AT_ONCE", 1)
    with closing(filled(tmp_path / "data", 3)) as engine:
        engine.write([mvcc.put_version(key_of(500), 20, b"y" * 20 * sliced.PIECE)])
        assert engine.has_large_values
        engine.delete_span(*mvcc.versions_of(key_of(2000), key_of(2010)))
        engine.checkpoint(tmp_path / "copy")
        asked, pairs_of = [], long_scans.pairs_of
        monkeypatch.setattr(long_scans, "pairs_of", lambda pairs: asked.extend(pairs) or pairs_of(pairs))
        assert all_of(tmp_path / "copy", (0, 20, 20)) == expected(engine, 0, 20, 20)
    assert 0 < len(asked) < 600
