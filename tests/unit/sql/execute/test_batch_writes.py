"""Many rows that are locked and written together end as they do one by one."""

from __future__ import annotations

import asyncio
import random
from typing import Any

from shardforge.errors import DatabaseError
from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, running_node, session_of

CLAUSES = (
    "",
    "ON CONFLICT DO NOTHING",
    "ON CONFLICT (code) DO NOTHING",
    "ON CONFLICT (id) DO UPDATE SET n = t.n + excluded.n",
    "ON CONFLICT (id) DO UPDATE SET n = 100 / excluded.n WHERE t.n > 20",
    "ON CONFLICT (id) DO UPDATE SET code = excluded.code, n = excluded.n",
    "ON CONFLICT (code) DO UPDATE SET id = excluded.id, n = excluded.n - 1",
)


async def _outcome(session: Session, text: str) -> Any:
    """The rows of a statement and the table after it, also by each index; or the error. It is rolled back."""
    await run(session, "BEGIN")
    try:
        return [
            await run(session, text),
            await run(session, "SELECT * FROM t ORDER BY id"),
            await run(session, "SELECT id FROM t WHERE code = ANY (ARRAY[1, 2, 3, 41, 42, 202]) ORDER BY id"),
            await run(session, "SELECT id FROM t WHERE n IN (1, 2, 3, 30) ORDER BY id"),
        ]
    except DatabaseError as error:
        return error.sqlstate, error.message, error.detail
    finally:
        await session.rollback()


async def test_an_upsert_of_many_rows_ends_as_one_of_single_rows() -> None:
    rng, states = random.Random(3), set()
    async with running_node() as node:
        sessions = [session_of(node), session_of(node)]
        for name, session in zip(("together", "apart"), sessions, strict=True):
            await run(session, f"CREATE SCHEMA {name}")
            await run(session, f"SET search_path = {name}")
            await run(session, "CREATE TABLE t (id int PRIMARY KEY, code int UNIQUE, n int CHECK (n >= 0))")
            await run(session, "CREATE INDEX ON t (n)")
            await run(session, "INSERT INTO t SELECT g, g, g FROM generate_series(1, 40) g")
            await run(session, "DELETE FROM t WHERE id % 5 = 0")
        await run(session, "CREATE FUNCTION same() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'")
        await run(session, "CREATE TRIGGER one_by_one BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION same()")
        for clause in CLAUSES * 6:
            ids = rng.sample(range(rng.choice((1, 1, 41)), 90), 36)
            rows = [[key, key, rng.randint(1, 50)] for key in ids]
            for _ in range(rng.choice((0, 1, 2))):
                row, odd = rng.choice(rows), rng.randrange(4)
                row[:] = [rng.choice(rows), [row[0], rng.choice(ids), 1], [row[0], 202, 1], [*row[:2], 0]][odd]
            text = f"INSERT INTO t VALUES {', '.join(map(str, map(tuple, rows)))} {clause} RETURNING *"
            together, apart = [await _outcome(session, text) for session in sessions]
            assert together == apart, text
            states.add(together[0] if isinstance(together, tuple) else "")
    assert states >= {"", "23505", "21000"}


async def test_an_insert_that_waits_holds_none_of_its_later_keys(node) -> None:
    first, second = session_of(node), session_of(node)
    await run(first, "CREATE TABLE t (id int PRIMARY KEY)")
    await run(first, "BEGIN")
    await run(first, "INSERT INTO t VALUES (1)")
    waiting = asyncio.create_task(run(second, "INSERT INTO t SELECT generate_series(1, 100)"))
    while await run(first, "SELECT count(*) FROM pg_locks WHERE NOT granted") == [(0,)]:  # noqa: ASYNC110
        await asyncio.sleep(0)
    await run(first, "INSERT INTO t SELECT generate_series(2, 100)")
    await run(first, "ROLLBACK")
    await waiting
    assert await run(first, "SELECT count(*) FROM t") == [(100,)]


async def test_new_keys_heed_deletions_after_the_snapshot_and_savepoints(node) -> None:
    first, second = session_of(node), session_of(node)
    await run(first, "CREATE TABLE t (id int PRIMARY KEY)")
    await run(first, "INSERT INTO t VALUES (7)")
    await run(first, "BEGIN ISOLATION LEVEL REPEATABLE READ")
    await run(first, "SAVEPOINT s")
    await run(first, "INSERT INTO t SELECT generate_series(10, 20)")
    await run(first, "ROLLBACK TO s")
    await run(second, "SET lock_timeout = '1s'")
    await run(second, "INSERT INTO t VALUES (15)")
    await run(second, "DELETE FROM t WHERE id = 7")
    assert (await failure(first, "INSERT INTO t SELECT generate_series(1, 9)")).sqlstate == "40001"
