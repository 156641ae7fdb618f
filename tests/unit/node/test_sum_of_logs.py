"""All logs of a node have one sum, beyond which those of idle shards are cut."""

from __future__ import annotations

from pathlib import Path

import pytest

from shardforge.adapters.blocking import ThreadBlocking
from shardforge.adapters.clock import SystemClock
from shardforge.config import Config
from shardforge.node.space import DiskWatch
from shardforge.storage import space
from shardforge.storage.layout import DataDirectory
from shardforge.txn.coordinator import Isolation
from tests.stores import open_store
from tests.three_nodes import until

MB = 1 << 20


def test_the_sum_follows_the_data_between_two_bounds() -> None:
    assert [space.logs_size(data * MB, 1 << 40) // MB for data in (0, 20, 5000)] == [32, 80, 512]
    assert space.logs_size(100 * MB, 160 * MB) == 20 * MB


@pytest.mark.interpreted
async def test_a_log_is_cut_only_beyond_the_sum_and_when_its_shard_is_idle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory, blocking = DataDirectory.open(tmp_path / "data", node_id=1, cluster_name="shardforge"), ThreadBlocking(4)
    store = await open_store(directory, Config(), SystemClock(), blocking)
    watch = DiskWatch(store.host, directory, blocking, SystemClock())
    replica, flushed = store.host.replicas[1], []
    flush = replica.flusher.flush

    async def noted(*, shrink: bool = False) -> None:
        flushed.append(shrink)
        await flush(shrink=shrink)

    async def write() -> None:
        transaction = store.coordinator.begin(Isolation.READ_COMMITTED)
        transaction.put(b"h row", bytes(MB // 2), blind=True)
        await transaction.commit()

    monkeypatch.setattr(replica.flusher, "flush", noted)
    monkeypatch.setattr(space, "LOGS_TIMES_DATA", 0)
    try:
        for _ in range(6):
            await write()
        await watch.truncate_idle_logs()
        await watch.truncate_idle_logs()
        assert not flushed, "within the sum"
        monkeypatch.setattr(space, "LOGS_BYTES_MIN", 2 * MB)
        await write()
        await watch.truncate_idle_logs()
        assert not flushed, "busy"
        await watch.truncate_idle_logs()
        await until(lambda: replica.machine.log.size < MB)
        assert len(list(directory.shard(1).wal.glob("*.log"))) == 1
        await store.close()
        store = await open_store(directory, Config(), SystemClock(), blocking)
        assert await store.coordinator.begin(Isolation.READ_COMMITTED).get(b"h row") == bytes(MB // 2)
    finally:
        await store.close()
        blocking.close()
        directory.close()
