"""Long spans read from RocksDB's files are what the engine itself says, whatever was written, removed and compacted."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path

import pytest

from shardforge.encoding.accounts import account_of
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Compression, Pair, Write
from shardforge.storage.rocksdb.checkpoints import open_copy
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.rows.versions import seen_at
from shardforge.storage.sst import reader as tables
from shardforge.storage.sst.long_scans import pairs_between
from shardforge.storage.sst.pairs import Pairs, pairs_of
from shardforge.storage.sst.writer import TableWriter
from shardforge.storage.tally import RecentWrites

MEMORY = SharedMemory(8 << 20, 8 << 20)
COMPRESSIONS: list[Compression] = ["lz4", "zstd", "none", "snappy"]


def plain(found: Pairs) -> list[Pair]:
    data = found.values.data.tobytes()
    places = zip(found.values.starts.tolist(), found.values.ends.tolist(), strict=True)
    return [(key, data[start:end]) for key, (start, end) in zip(found.keys.to_pylist(), places, strict=True)]


def read(path: Path, start: bytes, end: bytes) -> list[Pairs]:
    """What is read of a copy."""
    copy = open_copy(path)
    try:
        return list(pairs_between(copy, start, end, 50))
    finally:
        copy.close()


def together(found: list[Pairs]) -> list[Pair]:
    return [pair for pairs in found for pair in plain(pairs)]


Fill = Callable[[RocksEngine, random.Random, Path], None]


def key_of(pick: random.Random) -> bytes:
    return b"k%05d" % pick.randrange(20_000) + b"tail" * pick.randrange(3)


def written(engine: RocksEngine, pick: random.Random, _: Path) -> None:
    engine.write([(key_of(pick), pick.randbytes(pick.choice((0, 5, 100, 300)))) for _ in range(1000)])


def linked(engine: RocksEngine, pick: random.Random, folder: Path) -> None:
    first = pick.randrange(15_000)
    keys = [b"k%05d" % number for number in range(first, first + 1000)]
    writer = TableWriter(folder / "file")
    writer.add(keys, [key * 3 for key in keys])
    writer.finish()
    engine.ingest([(folder / "file").read_bytes()])


def removed(engine: RocksEngine, pick: random.Random, _: Path) -> None:
    some: list[Write] = [(key, None) for key, _ in engine.scan(b"", b"z") if pick.random() < 0.01]
    engine.write(some)


def cleared(engine: RocksEngine, pick: random.Random, _: Path) -> None:
    engine.delete_span(*sorted(key_of(pick) for _ in range(2)))


def compacted(engine: RocksEngine, _: random.Random, __: Path) -> None:
    engine.compact(b"", b"z")


@pytest.mark.parametrize("seed", range(8))
def test_any_history(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    pick = random.Random(seed)
    monkeypatch.setattr(tables, "_BLOCKS_AT_ONCE", pick.choice((1, 3, 256)))
    engine = RocksEngine(tmp_path / "data", MEMORY, COMPRESSIONS[seed % 4])
    acts: list[Fill] = [written, linked, written, linked, removed, compacted, *([cleared] if seed % 2 else [])]
    for number in range(6):
        pick.choice(acts)(engine, pick, tmp_path)
        if pick.random() < 0.5:
            engine.flush()
        copy = tmp_path / f"copy.{number}"
        engine.checkpoint(copy)
        spans = [(b"", b"z"), tuple(sorted(key_of(pick) for _ in range(2)))]
        for start, end in spans:
            assert together(read(copy, start, end)) == list(engine.scan(start, end))
    engine.close()


def version(table: int, number: int) -> bytes:
    return b"vr" + table.to_bytes(4) + bytes(4) + b"%05d" % number


def copy_of_table(engine: RocksEngine, table: int, copy: Path) -> list[Pair]:
    """A table's pairs, from a copy that has to have only these."""
    engine.checkpoint(copy, [account_of(version(table, 0), 1)])
    return together(read(copy, version(table, 0), version(table + 1, 0)))


@pytest.mark.parametrize("seed", range(4))
def test_the_copy_of_one_table_has_its_present_pairs(tmp_path: Path, seed: int) -> None:
    pick = random.Random(seed)
    engine = RocksEngine(tmp_path / "data", MEMORY)
    for step in range(16):
        table, act = pick.randrange(3), pick.random()
        if act < 0.15:
            engine.delete_span(version(table, 10), version(table, 30))
        else:
            value = None if act < 0.4 else b"%d" % step
            engine.write([(version(table, pick.randrange(50)), value) for _ in range(20)])
        table = pick.randrange(3)
        wanted = list(engine.scan(version(table, 0), version(table + 1, 0)))
        assert copy_of_table(engine, table, tmp_path / f"copy.{step}") == wanted
    engine.close()


@pytest.mark.parametrize("copies", [1, 6])
def test_writes_to_other_tables_cause_no_flush(tmp_path: Path, copies: int) -> None:
    engine = RocksEngine(tmp_path / "data", MEMORY)
    engine.write([(version(1, 1), b"row")])
    for number in range(copies):
        engine.write([(version(2, number), b"other"), (mvcc.APPLIED_KEY, b"%d" % number)])
        assert copy_of_table(engine, 1, tmp_path / f"copy.{number}") == [(version(1, 1), b"row")]
    assert [file.name for file in tmp_path.glob("data/*.sst")] == [file.name for file in tmp_path.glob("copy.0/*.sst")]
    engine.close()


def test_a_copy_is_whole_though_a_compaction_ends_amid_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    engine, link = RocksEngine(tmp_path / "data", MEMORY), Path.hardlink_to
    for number in range(2):
        pairs = [(version(1, key), b"%d" % number) for key in range(3)]
        engine.write(pairs)
        engine.flush()

    def compacted_first(path: Path, target: Path) -> None:
        monkeypatch.undo()
        engine.compact(b"", b"z")
        link(path, target)

    monkeypatch.setattr(Path, "hardlink_to", compacted_first)
    assert copy_of_table(engine, 1, tmp_path / "copy") == pairs
    assert len(list(tmp_path.glob("copy/*.sst"))) == 1
    engine.close()


def test_a_flush_covers_only_what_was_written_before_it_began() -> None:
    recent, [first, second] = RecentWrites(), [account_of(version(table, 0), 1) for table in (1, 2)]
    recent.note({first: 3}, 1)
    recent.begin_flush()  # this one fails
    covered = recent.begin_flush()
    recent.note({second: 0}, 1)
    assert not recent.are_flushed([first])
    recent.end_flush(covered)
    assert (recent.are_flushed([first]), recent.are_flushed([second])) == (True, False)


def test_files_with_other_rows_are_read_as_one(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "data", MEMORY)
    for part in range(3):
        engine.write([(b"k%05d" % number, b"%d" % part * 200) for number in range(part, 9000, 3)])
        engine.flush()
    engine.checkpoint(tmp_path / "copy")
    found = read(tmp_path / "copy", b"k00100", b"k08000")
    assert together(found) == list(engine.scan(b"k00100", b"k08000"))
    assert max(len(pairs.keys) for pairs in found) > 50, "the engine was not asked"
    engine.close()


def test_a_file_whose_index_has_several_parts_is_read_from_any_key(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "data", SharedMemory(8 << 20, 64 << 20))
    pairs = [(b"k%05d" % number + b"long" * 10, b"%05d" % number * 200) for number in range(20_000)]
    engine.write(pairs)
    engine.checkpoint(tmp_path / "copy")
    engine.close()
    [table] = map(tables.Table, (tmp_path / "copy").glob("*.sst"))
    assert table.properties()[b"rocksdb.index.partitions"][0] > 3
    pick = random.Random(1)
    assert together(list(table.pairs(b"", b"z"))) == pairs
    assert list(table.pairs(b"x", b"z")) == list(table.pairs(b"", b"a")) == []
    for _ in range(20):
        first, behind = sorted(pick.sample(range(len(pairs)), 2))
        assert together(list(table.pairs(pairs[first][0], pairs[behind][0]))) == pairs[first:behind]


def test_keys_of_any_length_are_read_by_the_quick_reader(tmp_path: Path) -> None:
    for length in range(490, 505):  # with RocksDB's eight bytes, up to the longest that it takes
        pairs = [*((b"k%05d" % number, b"v") for number in range(20)), (b"x" * length, b"v")]
        writer = TableWriter(tmp_path / "file")
        writer.add(*zip(*pairs, strict=True))
        writer.finish()
        assert together(list(tables.Table(tmp_path / "file").pairs(b"", b"z"))) == pairs


def test_rocksdb_goes_on_where_the_quick_reader_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    engine = RocksEngine(tmp_path / "data", MEMORY)
    written(engine, random.Random(1), tmp_path)
    engine.checkpoint(tmp_path / "copy")
    monkeypatch.setattr(tables, "_BLOCKS_AT_ONCE", 1)
    works = iter([tables.pairs_in] * 2)
    monkeypatch.setattr(tables, "pairs_in", lambda blocks: next(works, lambda _: [][0])(blocks))
    assert together(read(tmp_path / "copy", b"", b"z")) == list(engine.scan(b"", b"z"))
    assert next(works, None) is None
    engine.close()


@pytest.mark.parametrize("size", [10, 20 << 20])
def test_large_values_are_whole(tmp_path: Path, size: int) -> None:
    engine = RocksEngine(tmp_path / "data", MEMORY)
    engine.write([(b"a", b"1"), (b"b", b"2" * size)])
    engine.checkpoint(tmp_path / "copy")
    assert together(read(tmp_path / "copy", b"", b"z")) == [(b"a", b"1"), (b"b", b"2" * size)]
    engine.close()


def test_damaged_blocks_are_noticed(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "data", MEMORY)
    written(engine, random.Random(1), tmp_path)
    engine.checkpoint(tmp_path / "copy")
    engine.close()
    [file] = (tmp_path / "copy").glob("*.sst")
    data = bytearray(file.read_bytes())
    data[len(data) // 3] ^= 1
    file.unlink()
    file.write_bytes(data)
    with pytest.raises(DamageError):
        read(tmp_path / "copy", b"", b"z")


def test_checksums_of_blocks_of_all_sizes(tmp_path: Path) -> None:
    """Whoever finds another one than RocksDB does not read the file."""
    pick = random.Random(0)
    for size in (*range(300), *range(300, 12_000, 371)):
        pairs = [(b"key", pick.randbytes(size)), (b"kez", b"")]
        writer = TableWriter(tmp_path / "file")
        writer.add(*zip(*pairs, strict=True))
        writer.finish()
        [found] = tables.Table(tmp_path / "file").pairs(b"", b"z")
        assert plain(found) == pairs


@pytest.mark.parametrize("seed", range(30))
def test_versions_that_a_reader_sees(seed: int) -> None:
    pick = random.Random(seed)
    versions = {(b"row%d" % pick.randrange(40), pick.randrange(1, 9)) for _ in range(pick.choice((5, 100)))}
    pairs = sorted(mvcc.put_version(key, time, b"%d" % time if pick.random() < 0.8 else None) for key, time in versions)
    for timestamp in range(1, 9):
        expected = [(mvcc.key_of(key), value) for key, value in mvcc.newest_pairs(pairs, 0, timestamp)]
        found: list[Pair] = []
        decided, at = b"", 0
        while at < len(pairs):
            size = pick.randint(1, 30)
            seen = seen_at(pairs_of(pairs[at : at + size]), timestamp, decided)
            found += plain(Pairs(seen.keys, seen.rows))
            decided, at = seen.decided, at + size
        assert found == expected
