"""A node's limit of open files is divided among its shards, and RocksDB keeps to its share."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

import pytest

from shardforge.storage.open_files import DATA_FILES_MIN, OTHER_FILES, budget_of
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory


def test_all_shards_with_all_their_files_leave_room_for_clients() -> None:
    budgets = [budget_of(limit, 100) for limit in (256, 1024, 4096, 65_536, 1 << 20)]
    assert [(one.shards, one.data_files) for one in budgets[:4]] == [(7, 10), (28, 10), (166, 10), (767, 76)]
    for one in budgets:
        assert one.shards * (OTHER_FILES + one.data_files) + 100 < one.limit


@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="it lists the open files of Linux")
def test_an_engine_keeps_no_more_data_files_open_than_its_share(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path, SharedMemory(1 << 20, 1 << 20, DATA_FILES_MIN))
    try:
        engine.keep_files()
        keys = [b"k%02d" % number for number in range(30)]
        for key in keys:
            engine.write([(key, b"v")])
            engine.flush()
        assert engine.get_many(keys) == [b"v"] * 30
        found = []
        for link in Path("/proc/self/fd").iterdir():
            with suppress(FileNotFoundError):  # that of the listing itself
                found.append(os.fspath(link.readlink()))
        assert len(list(tmp_path.glob("*.sst"))) == 30
        assert 0 < sum(name.startswith(str(tmp_path)) and name.endswith(".sst") for name in found) <= DATA_FILES_MIN
    finally:
        engine.close()
