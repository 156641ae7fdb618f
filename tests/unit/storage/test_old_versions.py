"""A row's old versions cost a scan a few steps, however many they are, and it finds the same rows."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from shardforge.config import Config
from shardforge.storage import mvcc, old_versions
from shardforge.storage.engine import InTurns, Outline
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.txn import spans
from tests.inprocess import MEMORY, run, running_node, session_of

VERSIONS = 600


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[RocksEngine]:
    """Ten rows with none to hundreds of versions, a fifth of which are tombstones."""
    made, draw = RocksEngine(tmp_path / "data", SharedMemory(1 << 20, 8 << 20)), random.Random(1)
    for row, count in enumerate((VERSIONS, 1, 15, 16, 17, VERSIONS, 0, 40, 2, VERSIONS)):
        times = draw.sample(range(1, VERSIONS + 1), count)
        made.write([mvcc.put_version(b"r%d" % row, at, None if draw.random() < 0.2 else b"%d" % at) for at in times])
    yield made
    made.close()


@pytest.mark.parametrize("reverse", [False, True])
def test_a_scan_that_seeks_finds_what_one_finds_that_steps(engine: RocksEngine, reverse: bool) -> None:
    for at in (*range(1, VERSIONS, 13), VERSIONS, VERSIONS + 1):
        for start, end in ((b"r", b"s"), (b"r0\0", b"r5\0"), (b"r5", b"r9")):
            stepped = list(mvcc.scan(Outline(engine), start, end, at, reverse=reverse))
            for reader in (engine, InTurns(engine), engine.snapshot()):
                assert list(mvcc.scan(reader, start, end, at, reverse=reverse)) == stepped


@pytest.mark.parametrize("reverse", [False, True])
def test_it_takes_few_steps_and_keeps_its_state(engine: RocksEngine, reverse: bool) -> None:
    seen = mvcc.put_version(b"", VERSIONS // 2, None)[0][1:]
    before = list(old_versions.needed_pairs(engine, b"v", b"w", seen, reverse=reverse))
    assert len(before) < 10 * 4 * old_versions.STEPS
    pairs = old_versions.needed_pairs(engine, b"v", b"w", seen, reverse=reverse)
    first = next(pairs)
    engine.delete_span(b"v", b"w")
    assert [first, *pairs] == before


async def test_rows_are_counted_past_their_old_versions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spans, "KEYS_A_TURN", 50)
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
