"""Rows without ORDER BY: a transaction's own come last, as it wrote them. The expected orders are PostgreSQL 15's."""

from __future__ import annotations

from shardforge.sql.execute.own_rows import WRITES_MAX
from shardforge.sql.session.session import Session
from tests.inprocess import run


async def ids(session: Session, rest: str = "") -> list[int]:
    return [row[0] for row in await run(session, f"SELECT id FROM t {rest}")]


async def test_own_rows_come_last_in_the_order_of_insertion(session: Session) -> None:
    await run(session, "CREATE TABLE t (id serial PRIMARY KEY, v int UNIQUE)")
    await run(session, "INSERT INTO t VALUES (10), (20)")
    await run(session, "BEGIN")
    for row in ("(30)", "(DEFAULT)", "(32), (15)", "(DEFAULT)"):
        await run(session, f"INSERT INTO t VALUES {row}")
    assert await ids(session) == [10, 20, 30, 1, 32, 15, 2]
    assert await ids(session, "LIMIT 3") == [10, 20, 30]
    assert await ids(session, "WHERE id % 2 = 1") == [1, 15]
    await run(session, "UPDATE t SET v = 1 WHERE id = 10")
    await run(session, "DELETE FROM t WHERE id = 32")
    assert await ids(session) == [20, 30, 1, 15, 2, 10]
    await run(session, "INSERT INTO t VALUES (32)")
    assert await ids(session) == [20, 30, 1, 15, 2, 10, 32]


async def test_an_order_that_is_asked_for_holds_among_own_rows(session: Session) -> None:
    await run(session, "CREATE TABLE t (id int PRIMARY KEY)")
    await run(session, "INSERT INTO t VALUES (2)")
    await run(session, "BEGIN")
    await run(session, "INSERT INTO t VALUES (3), (1)")
    assert await ids(session, "ORDER BY id") == [1, 2, 3]
    assert await ids(session, "ORDER BY id DESC LIMIT 2") == [3, 2]
    assert await ids(session, "JOIN t AS other USING (id) ORDER BY id LIMIT 2") == [1, 2]
    assert await run(session, "SELECT min(id), max(id) FROM t") == [(1, 3)]
    assert await run(session, "SELECT rank() OVER (ORDER BY id), id FROM t ORDER BY 1") == [(1, 1), (2, 2), (3, 3)]


async def test_many_own_rows_come_in_the_order_of_the_key(session: Session) -> None:
    await run(session, "CREATE TABLE t (id int PRIMARY KEY)")
    await run(session, "BEGIN")
    await run(session, f"INSERT INTO t SELECT generate_series({WRITES_MAX + 1}, 1, -1)")
    assert await ids(session, "LIMIT 2") == [1, 2]
