"""count(*), min and max read keys and the ends of indexes, and see what any reader sees."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from shardforge.sql.session.session import Session
from tests.inprocess import MEMORY, run, running_node, session_of


@pytest.mark.parametrize("engine", ["memory", "rocksdb"])
async def test_rows_are_counted_as_a_snapshot_sees_them(engine: str, tmp_path: Path) -> None:
    config = replace(
        MEMORY,
        cluster=replace(MEMORY.cluster, data_directory=str(tmp_path)),
        storage=replace(MEMORY.storage, engine=engine),
    )

    async with running_node(config) as node:
        one, other = session_of(node), session_of(node)
        await run(one, "CREATE TABLE r (id int PRIMARY KEY, a int) WITH (sharding = 'range')")
        await run(one, "CREATE TABLE h (id int PRIMARY KEY, a int) WITH (sharding = 'hash')")
        for table in "rh":
            count = f"SELECT count(*), count(*) FROM {table}"
            assert await run(one, count) == [(0, 0)]
            await run(one, f"INSERT INTO {table} SELECT g, g FROM generate_series(1, 3000) g")
            await run(one, f"UPDATE {table} SET a = 0 WHERE id < 500")
            await run(one, f"DELETE FROM {table} WHERE id % 10 = 0")
            assert await run(one, count) == [(2700, 2700)]
            await run(one, "BEGIN ISOLATION LEVEL REPEATABLE READ")
            assert await run(one, count) == [(2700, 2700)]
            await run(other, f"DELETE FROM {table} WHERE id < 100")
            await run(other, f"INSERT INTO {table} VALUES (10, 1), (5000, 1)")
            assert await run(other, count) == [(2612, 2612)]
            assert await run(one, count) == [(2700, 2700)]
            await run(one, f"DELETE FROM {table} WHERE id = 2999")
            assert await run(one, count) == [(2699, 2699)]
            await run(one, "ROLLBACK")
        await run(one, "SET shardforge.columnar = off")
        assert await run(one, "SELECT (SELECT count(*) FROM h), id FROM r ORDER BY id LIMIT 1") == [(2612, 10)]


async def test_the_ends_of_indexes_are_the_least_and_the_greatest(session: Session) -> None:
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, a int, b text, c numeric)")
    await run(session, "CREATE INDEX ON t (a)")
    await run(session, "CREATE INDEX ON t (b DESC, a)")
    await run(session, "CREATE INDEX ON t (c) WHERE c > 5")
    ends = "SELECT min(id), max(id), min(a), max(a), min(b), max(b) || '!', max(c) FROM t"
    alone = "SELECT min(a), max(b), max(id) + 1 FROM t"
    assert await run(session, ends) == [(None,) * 7]
    assert await run(session, alone) == [(None,) * 3]
    await run(session, "INSERT INTO t VALUES (3, NULL, 'x', 1), (1, 7, NULL, 2), (2, -7, 'ab', 9), (9, NULL, NULL, 4)")
    assert await run(session, ends) == [(1, 9, -7, 7, "ab", "x!", 9)]
    assert await run(session, alone) == [(-7, "x", 10)]
    plan = "\n".join(line for (line,) in await run(session, f"EXPLAIN {alone}"))
    assert "Scan using t_a_idx" in plan
    assert plan.count("Limit") == 3
    await run(session, "BEGIN")
    await run(session, "DELETE FROM t WHERE id = 9")
    assert await run(session, "SELECT max(id) FROM t") == [(3,)]
    await run(session, "ROLLBACK")
