"""The data files of an emptied table go by themselves, also those of a small shard."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from shardforge.node import space
from shardforge.shard.leader import garbage
from shardforge.shard.replica.compaction import WORTHWHILE_IDLE_BYTES
from tests.e2e.soaks.resources import disk_of
from tests.inprocess import MEMORY, run, running_node, session_of
from tests.three_nodes import until


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("statement", ["DELETE FROM t", "TRUNCATE t", "DROP TABLE t"])
async def test_an_idle_node_gives_back_the_files_of_an_emptied_table(tmp_path, monkeypatch, statement, restarts):
    for name in ("INTERVAL_SECONDS", "TICK_SECONDS", "SWEEP_DELAY_SECONDS"):
        monkeypatch.setattr(garbage, name, 0.02)
    monkeypatch.setattr(space, "TICK_SECONDS", 0.02)
    config = replace(
        MEMORY,
        cluster=replace(MEMORY.cluster, data_directory=str(tmp_path)),
        storage=replace(MEMORY.storage, engine="rocksdb", gc_retention_sec=1),
        sql=replace(MEMORY.sql, transaction_row_locks=20, transaction_stream_size=100_000),
    )

    def is_empty() -> bool:
        return disk_of(files) < empty + WORTHWHILE_IDLE_BYTES

    async with running_node(config) as node:
        session, replica = session_of(node), node.host.replicas[1]
        files, body = replica.machine.engine.path, random.Random(1).randbytes(10_000).hex()
        empty = disk_of(files)
        await run(session, f"CREATE TABLE t AS SELECT g id, '{body}' body FROM generate_series(1, 100) g")
        await run(session, "UPDATE t SET id = -id")
        await replica.flusher.flush()
        assert not is_empty()
        await run(session, statement)
        await until(lambda: restarts or is_empty())
    async with running_node(config):
        await until(is_empty)
