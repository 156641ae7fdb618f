"""A row's old versions do not count as rows."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from shardforge.config import Config
from shardforge.txn import chunks
from tests.inprocess import MEMORY, run, running_node, session_of


async def test_rows_are_counted_past_their_old_versions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chunks, "KEYS_A_TURN", 50)
    async with running_node(replace(Config(), cluster=replace(MEMORY.cluster, data_directory=str(tmp_path)))) as node:
        session = session_of(node)
        await run(session, "CREATE TABLE t (id int PRIMARY KEY, n int)")
        await run(session, "INSERT INTO t SELECT g, 0 FROM generate_series(1, 1000) g")
        for _ in range(60):
            await run(session, "UPDATE t SET n = n + 1 WHERE id = 1")
        assert await run(session, "SELECT count(*) FROM t") == [(1000,)]
        assert await run(session, "SELECT sum(n) FROM t") == [(60,)]
        figures = "SELECT n_live_tup, n_dead_tup, pg_relation_size(relid) / 40960.0 FROM pg_stat_user_tables"
        [(live, dead, of_postgresql)] = await run(session, figures)
        assert (live, dead) == (1000, 60)
        assert 0.5 < of_postgresql < 2
