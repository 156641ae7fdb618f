"""A node's limit of open files is divided among its shards, and RocksDB keeps to its share."""

from __future__ import annotations

import os
from contextlib import closing, suppress
from pathlib import Path

import pytest

from shardforge.storage.open_files import DATA_FILES_MIN, MIRROR_FILES, OTHER_FILES, FilePool, budget_of
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.sst.writer import TableWriter


def test_all_shards_with_all_their_files_leave_room_for_clients() -> None:
    budgets = [budget_of(limit, 100) for limit in (256, 1024, 4096, 65_536, 1 << 20)]
    assert [(one.shards, one.data_files) for one in budgets[:4]] == [(7, 10), (28, 10), (166, 10), (767, 34)]
    for one in budgets:
        assert one.shards * (OTHER_FILES + one.data_files) + one.pool + min(100, one.limit // 4) <= one.limit


def test_the_first_shards_may_grow_large_and_leave_files_for_those_that_are_large_already() -> None:
    budget = budget_of(65_536, 100)
    pool = FilePool(budget.data_files, budget.pool)
    taken = [pool.reserve_for_shard(0) for _ in range(100)]
    assert min(taken[:3]) > 2000
    assert pool.reserve_for_shard(3000) + budget.data_files == 6000
    assert pool.reserve_for_shard(100_000) > 5000
    assert pool.left == MIRROR_FILES


@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="it lists the open files of Linux")
@pytest.mark.parametrize(("pooled", "most"), [(0, DATA_FILES_MIN), (600, 30)])
def test_an_engine_keeps_as_many_data_files_open_as_its_share(tmp_path: Path, pooled: int, most: int) -> None:
    memory, keys = SharedMemory(1 << 20, 1 << 20, FilePool(DATA_FILES_MIN, pooled)), [b"k%02d" % n for n in range(30)]
    with closing(RocksEngine(tmp_path, memory)) as engine:
        for key in keys:
            writer = TableWriter(tmp_path / "table")
            writer.add([key], [b"v"])
            writer.finish()
            engine.ingest([(tmp_path / "table").read_bytes()])
            (tmp_path / "table").unlink()
    with closing(RocksEngine(tmp_path, memory)) as engine:
        assert engine.get_many(keys) == [b"v"] * 30
        found = []
        for link in Path("/proc/self/fd").iterdir():
            with suppress(FileNotFoundError):  # that of the listing itself
                found.append(os.fspath(link.readlink()))
        assert len(list(tmp_path.glob("*.sst"))) == 30
        assert most / 2 < sum(name.startswith(str(tmp_path)) and name.endswith(".sst") for name in found) <= most
    assert memory.files.left == pooled
