"""Queries that run at once give what they give at a snapshot, in and outside transactions."""

from __future__ import annotations

import asyncio
import random

import pytest

from shardforge.sql.execute.executable import Executable
from shardforge.sql.execute.fastpath import short_query
from shardforge.sql.session.session import Session
from tests.inprocess import run, running_node, session_of

TABLE = """
CREATE TABLE t (id int PRIMARY KEY, a int, b text, c numeric, d timestamptz, UNIQUE (b)){sharding};
CREATE INDEX ON t (a, c DESC);
CREATE INDEX ON t (d) WHERE a > 2;
CREATE UNIQUE INDEX ON t (lower(b));
"""
SHARDING = ("", " WITH (sharding = 'hash')", " WITH (shard_key = 'id')")
CONDITIONS = (
    "a = {n}",
    "a = {n} AND c > {n}",
    "a = {n} AND c BETWEEN 1 AND {n}",
    "a = {n} AND b LIKE '%{n}%'",
    "b = 'b{n}'",
    "lower(b) = 'b{n}'",
    "id IN ({n}, {n} + 3, 1)",
    "id = ANY (ARRAY[{n}, 2, {n}])",
    "b IN ('b{n}', 'b3', 'none')",
    "a = {n} AND c IS NULL",
    "id BETWEEN {n} AND {n} + 5",
    "a IN ({n}, 1)",
)
OUTPUTS = ("*", "id", "b, c + 1, upper(b)", "id * 2 AS x, coalesce(c, 0)")
ENDS = (
    "",
    " ORDER BY id",
    " ORDER BY c DESC NULLS LAST, id",
    " ORDER BY b LIMIT 2",
    " ORDER BY id DESC LIMIT 3 OFFSET 1",
)


JOINS = (
    "SELECT t.id, u.b FROM t JOIN t u ON u.id = t.a WHERE t.id = {n}",
    "SELECT t.id, u.b, t.c FROM t LEFT JOIN t u ON u.id = t.a AND u.c > 1 WHERE t.a = {n} ORDER BY t.id LIMIT 4",
    "SELECT t.id, u.id, w.b FROM t JOIN t u ON u.id = t.id + 1 LEFT JOIN t w ON w.b = u.b WHERE t.b = 'b{n}'",
    "SELECT t.id FROM t WHERE t.a = {n} AND EXISTS (SELECT FROM t u WHERE u.id = t.id + 2 AND u.c > 2)",
    "SELECT count(*), sum(c), min(b) FROM t WHERE a = {n}",
    "SELECT count(u.c), avg(t.c) + 1, array_agg(u.b) FILTER (WHERE u.id > 3)"
    " FROM t JOIN t u ON u.id = t.a WHERE t.a = {n}",
    "SELECT count(DISTINCT c) FROM t WHERE a = {n} HAVING count(*) > 1",
    "SELECT t.id FROM t WHERE t.a = {n} AND NOT EXISTS (SELECT FROM t u WHERE u.id = t.id + 2)",
)


def statement(choice: random.Random) -> str:
    if choice.random() < 0.25:
        return choice.choice(JOINS).format(n=choice.randrange(1, 12))
    condition = choice.choice(CONDITIONS).format(n=choice.randrange(1, 12))
    return f"SELECT {choice.choice(OUTPUTS)} FROM t WHERE {condition}{choice.choice(ENDS)}"


async def changed(session: Session, choice: random.Random) -> None:
    number = choice.randrange(1, 60)
    change = choice.choice(
        (
            f"UPDATE t SET a = {choice.randrange(8)} WHERE id = {number}",
            f"UPDATE t SET c = NULL, d = now() WHERE id = {number}",
            f"DELETE FROM t WHERE id = {number}",
            f"INSERT INTO t VALUES ({number}, {number % 7}, 'b{number}', {number}, now()) ON CONFLICT DO NOTHING",
        )
    )
    await run(session, change)


async def both(session: Session, sql: str, monkeypatch: pytest.MonkeyPatch) -> tuple[object, object]:
    """The answers with and without the short way."""
    short = await run(session, sql)
    with monkeypatch.context() as patched:
        patched.setattr(short_query.ShortQuery, "try_rows", lambda *_: None)
        return short, await run(session, sql)


@pytest.mark.interpreted
@pytest.mark.parametrize("sharding", SHARDING)
def test_the_short_way_leads_to_the_same_rows(sharding: str, monkeypatch: pytest.MonkeyPatch) -> None:
    taken = []
    read = short_query.ShortQuery.try_rows

    def counted(self: short_query.ShortQuery, *arguments: object) -> object:
        found = read(self, *arguments)  # type: ignore[arg-type]
        taken.append(found is not None)
        return found

    async def main() -> None:
        choice = random.Random(7)
        async with running_node() as node:
            session = session_of(node)
            for command in TABLE.format(sharding=sharding).split(";")[:-1]:
                await run(session, command)
            rows = "SELECT g, g % 7, 'b' || g, nullif(g % 5, 0), now() FROM generate_series(1, 50) g"
            await run(session, f"INSERT INTO t {rows}")
            for number in range(400):
                if number % 25 == 10:
                    await run(session, "BEGIN")
                if number % 4 == 0:
                    await changed(session, choice)
                sql = statement(choice)
                short, operators = await both(session, sql, monkeypatch)
                assert short == operators, sql
                if number % 25 == 20:
                    await run(session, choice.choice(("COMMIT", "ROLLBACK")))

    monkeypatch.setattr(short_query.ShortQuery, "try_rows", counted)
    asyncio.run(main())
    assert sum(taken) > 50, "most queries went the other way"


async def test_many_rows_take_the_operators(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, a int)")
    await run(session, "CREATE INDEX ON t (a)")
    await run(session, "INSERT INTO t SELECT g, 1 FROM generate_series(1, 500) g")
    for _ in range(3):
        assert len(await run(session, "SELECT id FROM t WHERE a = 1")) == 500
        assert await run(session, "SELECT id FROM t WHERE a = 1 ORDER BY id LIMIT 2") == [(1,), (2,)]


async def test_who_may_not_read_a_table_waits(one: Session, two: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    await run(one, "CREATE TABLE t (id int PRIMARY KEY, a int UNIQUE)")
    await run(one, "INSERT INTO t VALUES (1, 2)")
    await run(one, "BEGIN")
    await run(one, "LOCK TABLE t")
    for sql in ("SELECT a FROM t WHERE id = 1", "SELECT id FROM t WHERE a = 2"):
        waiting = asyncio.create_task(run(two, sql))
        done, _ = await asyncio.wait({waiting}, timeout=0.05)
        assert not done, sql
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)
        await two.fail()


async def test_the_plans_that_qualify(session: Session) -> None:
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, a int UNIQUE, b int)")
    for sql, short in {
        "SELECT b FROM t WHERE a = 1": True,
        "SELECT b FROM t WHERE a = 1 ORDER BY b LIMIT 21": True,
        "SELECT b FROM t WHERE b = 1": False,
        "SELECT t.b, u.b FROM t JOIN t u ON u.id = t.b WHERE t.id = 1": True,
        "SELECT random() FROM t WHERE a = 1": False,
        "SELECT b FROM t WHERE a = 1 FOR UPDATE": False,
        "SELECT count(*) FROM t WHERE a = 1": True,
        "SELECT count(*) FROM t WHERE a = 1 GROUP BY b": True,
        "SELECT count(DISTINCT b) FROM t WHERE a = 1": True,
        "SELECT b FROM t ORDER BY id LIMIT 5": True,
        "SELECT relname FROM pg_class WHERE oid = 1": False,
    }.items():
        prepared = session.prepare(sql)
        assert prepared is not None
        assert isinstance(prepared.executable, Executable)
        assert isinstance(prepared.executable.short_query, short_query.ShortQuery) is short, sql
