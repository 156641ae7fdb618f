"""Sizes by account come from the metadata of files and from counted writes, and are near the truth."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from shardforge.encoding.accounts import account_of
from shardforge.encoding.keys import hash_prefix, range_prefix
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.sst.reader import Table

ACCOUNTS = [account_of(range_prefix(table, 1)) for table in (1, 2, 3, 4)]


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[RocksEngine]:
    opened = RocksEngine(tmp_path / "data", SharedMemory(8 << 20, 64 << 20))
    yield opened
    opened.close()


def fill(engine: RocksEngine, rows: int, first: int = 0) -> Counter[bytes]:
    """A large table and a table of three rows in four buckets, and a table of ranges. The fourth stays empty."""
    draw, sizes, pairs = random.Random(rows), Counter[bytes](), []
    for table, count in (1, rows), (2, 3), (3, rows // 4):
        for row in range(first, first + count):
            prefix = range_prefix(table, 1) if table == 3 else hash_prefix(row % 4, table, 1)
            pairs.append((b"v" + prefix + row.to_bytes(16), draw.randbytes(100)))
            sizes[account_of(prefix)] += sum(map(len, pairs[-1]))
    engine.write(pairs)
    return sizes


def assert_near(engine: RocksEngine, sizes: Counter[bytes]) -> None:
    found = engine.tally(ACCOUNTS, b"", b"\xff")
    assert found.complete
    assert found.sizes == [pytest.approx(sizes[account], rel=0.03) for account in ACCOUNTS]


def test_bytes_count_once_whether_they_are_in_memory_or_in_files(engine: RocksEngine) -> None:
    sizes = fill(engine, 5000)
    assert_near(engine, sizes)
    engine.flush()
    assert_near(engine, sizes)
    sizes += fill(engine, 100, 5000)
    assert_near(engine, sizes)


def test_the_other_half_of_a_split_does_not_count(engine: RocksEngine) -> None:
    sizes = fill(engine, 5000)
    engine.flush()
    assert_near(engine, sizes)
    found = engine.tally(ACCOUNTS, b"", hash_prefix(2, 0, 0)).sizes
    assert found[0] == pytest.approx(sizes[ACCOUNTS[0]] / 2, rel=0.03)
    assert found[2] == 0


def test_a_large_value_counts_whole(engine: RocksEngine) -> None:
    engine.write([(b"v" + range_prefix(1, 1) + bytes(9), random.Random(1).randbytes(5 << 20))])
    engine.flush()
    assert_near(engine, Counter({ACCOUNTS[0]: 5 << 20}))


@pytest.mark.interpreted
@pytest.mark.parametrize("rows", [3000, 30_000])
def test_only_blocks_between_accounts_are_opened_and_only_once(
    engine: RocksEngine, monkeypatch: pytest.MonkeyPatch, rows: int
) -> None:
    opened: list[object] = []
    pair_sizes = Table.pair_sizes
    monkeypatch.setattr(Table, "pair_sizes", lambda table, places: opened.extend(places) or pair_sizes(table, places))
    sizes = fill(engine, rows)
    engine.flush()
    assert_near(engine, sizes)
    assert 0 < len(opened) <= 10
    opened.clear()
    assert_near(engine, sizes)
    assert not opened
