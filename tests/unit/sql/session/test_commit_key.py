"""Exactly-once commits: `SET LOCAL shardforge.commit_key`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import asyncpg
import pytest

from shardforge.node import Node
from shardforge.sql.session.session import Session
from shardforge.txn.commit_keys import RETENTION_US, CommitKeyCollector
from tests.asynchronous import async_fixture
from tests.inprocess import failure, run, run_each, session_of
from tests.refusals import fails_with
from tests.wire import connect

KEY = "SET LOCAL shardforge.commit_key = 'a'"
ADD = "UPDATE t SET v = v + 1 WHERE id = 1"


@async_fixture
async def session(node: Node) -> AsyncIterator[Session]:
    session = session_of(node)
    await run(session, "CREATE TABLE t (id int PRIMARY KEY, v int)")
    await run(session, "CREATE TABLE other (id int PRIMARY KEY)")
    await run(session, "INSERT INTO t VALUES (1, 0)")
    async with asyncio.timeout(10):
        yield session


async def block(session: Session, *statements: str, begin: str = "BEGIN") -> str:
    """Run a block; the command tag of its COMMIT."""
    for sql in (begin, *statements):
        await run(session, sql)
    _, tag = await session.execute("COMMIT")
    return tag


def notices(session: Session) -> list[str]:
    found = [error.sqlstate for _, error in session.notices]
    session.notices.clear()
    return found


async def value(session: Session) -> int:
    [(found,)] = await run(session, "SELECT v FROM t WHERE id = 1")
    return int(found)


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
async def test_a_repeated_key_takes_effect_once(node: Node, session: Session, level: str) -> None:
    begin = f"BEGIN ISOLATION LEVEL {level}"
    assert await block(session, KEY, ADD, begin=begin) == "COMMIT"
    assert notices(session) == []
    assert await block(session, KEY, ADD, begin=begin) == "COMMIT"
    assert notices(session) == ["01S00", "01S00"], "at SET LOCAL, and at COMMIT"
    other = session_of(node)
    late = "SELECT set_config('shardforge.commit_key', 'a', true)"
    assert await block(other, ADD, late, begin=begin) == "COMMIT"
    assert notices(other) == ["01S00"]
    assert await value(session) == 1
    assert await block(session, ADD) == "COMMIT"
    assert await value(session) == 2, "the key is gone with its block"


async def test_of_two_at_a_time_one_decides(session: Session, other: Session) -> None:
    await run(session, "BEGIN")
    await run(session, KEY)
    await run(session, ADD)
    waiting = asyncio.create_task(block(other, KEY, ADD))
    for _ in range(20):
        await asyncio.sleep(0)
    assert not waiting.done()
    await run(session, "COMMIT")
    assert await waiting == "COMMIT"
    assert notices(other) == ["01S00", "01S00"]
    assert await value(session) == 1


async def test_two_that_set_it_late_apply_once(session: Session, other: Session) -> None:
    late = "SELECT set_config('shardforge.commit_key', 'a', true)"
    for one, row in ((session, 1), (other, 2)):
        await run(one, "BEGIN")
        await run(one, f"INSERT INTO t VALUES ({row + 10}, 0)")
        await run(one, late)
    await asyncio.gather(run(session, "COMMIT"), run(other, "COMMIT"))
    assert await run(session, "SELECT count(*) FROM t") == [(2,)]


async def test_a_rollback_leaves_the_key_unused(session: Session) -> None:
    await run_each(session, "BEGIN", KEY, ADD, "ROLLBACK")
    await block(session, KEY, ADD)
    assert notices(session) == []
    assert await value(session) == 1


async def test_a_savepoint_takes_the_key_back(session: Session) -> None:
    await block(session, ADD, "SAVEPOINT s", KEY, "ROLLBACK TO s")
    await block(session, "SAVEPOINT s", KEY, "RELEASE s", ADD)
    assert notices(session) == []
    await block(session, KEY, "SAVEPOINT s", ADD, "ROLLBACK TO s", ADD)
    assert notices(session) == ["01S00", "01S00"]
    assert await value(session) == 2


async def test_without_writes_nothing_is_recorded(session: Session) -> None:
    await block(session, KEY, "SELECT v FROM t")
    await block(session, KEY, "SELECT v FROM t", begin="BEGIN READ ONLY")
    await block(session, KEY, ADD)
    assert notices(session) == []
    await block(session, KEY)
    assert notices(session) == ["01S00", "01S00"], "told, having done nothing"
    await block(session, KEY, begin="BEGIN READ ONLY")
    assert notices(session) == []


async def test_another_transaction_may_not_use_the_key(node: Node, session: Session) -> None:
    await block(session, KEY, ADD)
    with fails_with("22023"):
        await block(session, KEY, ADD, "INSERT INTO other VALUES (1)")
    assert session.status == "I"
    assert await run(session, "SELECT * FROM other") == []
    assert node.instance is not None, "running"
    await run(session, "CREATE ROLE somebody SUPERUSER")
    stranger = Session(node.instance, user="somebody", database="shardforge")
    await block(stranger, KEY, ADD)
    assert notices(stranger) == []
    assert await value(session) == 2, "users have keys of their own"


@pytest.mark.parametrize(
    ("sql", "sqlstate"),
    [
        ("SET shardforge.commit_key = 'a'", "55P02"),
        ("SELECT set_config('shardforge.commit_key', 'a', false)", "55P02"),
        ("ALTER ROLE shardforge SET shardforge.commit_key = 'a'", "55P02"),
        (f"SET LOCAL shardforge.commit_key = '{'x' * 256}'", "22023"),
        ("SET LOCAL shardforge.commit_key = E'a\\nb'", "22023"),
    ],
)
async def test_bad_keys_are_refused(session: Session, sql: str, sqlstate: str) -> None:
    await run(session, "BEGIN")
    assert (await failure(session, sql)).sqlstate == sqlstate


@pytest.mark.parametrize(
    "sql",
    [
        "SET LOCAL shardforge.commit_key = 'b'",
        "SELECT set_config('shardforge.commit_key', '', true)",
        "RESET shardforge.commit_key",
    ],
)
async def test_a_transaction_cannot_change_its_key(session: Session, sql: str) -> None:
    for step in ("BEGIN", KEY, ADD, KEY):
        await run(session, step)
    assert (await failure(session, sql)).sqlstate == "25001"


async def test_reset_all_keeps_the_key(session: Session) -> None:
    for _ in range(2):
        await block(session, KEY, ADD, "RESET ALL")
    assert await value(session) == 1


async def test_a_key_that_would_expire_before_the_commit_is_refused(session: Session) -> None:
    assert (await failure(session, KEY)).sqlstate == "25P01"
    await run(session, f"CREATE FUNCTION add() RETURNS void LANGUAGE plpgsql AS 'BEGIN {ADD}; END'")
    await run(session, "ALTER FUNCTION add SET shardforge.commit_key = 'a'")
    assert (await failure(session, "SELECT add()")).sqlstate == "55P02"
    assert await value(session) == 0


async def test_a_key_that_is_set_in_a_transaction_of_its_own_is_refused(session: Session) -> None:
    call = "set_config('shardforge.commit_key', 'a', true)"
    assert (await failure(session, f"SELECT {call}")).sqlstate == "25P01"
    await block(session, f"SELECT {call}")
    await run(session, f"DO $$ BEGIN PERFORM {call}; {ADD} AND v < 0; END $$")
    for _ in range(2):
        await run(session, f"DO $$ BEGIN PERFORM {call}; {ADD}; END $$")
    assert await value(session) == 1


async def test_a_discarded_block_leaves_nothing(session: Session) -> None:
    await block(session, KEY, ADD)
    await block(session, KEY, "SET work_mem = '1MB'", "DECLARE c CURSOR WITH HOLD FOR SELECT 1")
    assert await run(session, "SELECT count(*) FROM pg_cursors") == [(0,)]
    before = await run(session, "SHOW work_mem")
    assert before != [("1MB",)]


async def test_keys_are_kept_for_a_day(node: Node, session: Session) -> None:
    await block(session, KEY, ADD)
    assert node.instance is not None, "running"
    collector = CommitKeyCollector(node.instance.store.coordinator)
    assert await collector.collect(RETENTION_US) == 0
    assert await collector.collect(0) == 1
    assert await collector.collect(0) == 0
    await block(session, KEY, ADD)
    assert notices(session) == []
    assert await collector.collect(RETENTION_US) == 0
    assert await value(session) == 2


async def test_a_repetition_fails_its_commit_only_if_it_may_have_shown_its_writes(node: Node, session: Session) -> None:
    connection = await connect(node)
    read, config = "SELECT v FROM t", "set_config('shardforge.commit_key', 'a', true)"
    late = f"SELECT {config}"
    await connection.execute(
        "CREATE TABLE prices AS SELECT 1 AS price; CREATE SEQUENCE ids; CREATE VIEW shown AS TABLE t;"
        "CREATE FUNCTION total() RETURNS int STABLE LANGUAGE plpgsql AS $$ BEGIN RETURN (SELECT sum(v) FROM t); END $$"
    )

    async def transact(*statements: str) -> str | None:
        try:
            async with connection.transaction():
                for sql in statements:
                    await (connection.execute if sql.startswith("COPY") else connection.fetch)(sql)
        except asyncpg.PostgresError as error:
            return error.sqlstate
        return None

    assert await transact(KEY, f"{ADD} RETURNING v", "SELECT nextval('ids')") is None
    harmless = ["SELECT 1", "SHOW TimeZone", "TABLE prices", "SELECT now(), pg_notify('news', '')", late]
    assert {sql: await transact(KEY, read, ADD, sql) for sql in harmless} == dict.fromkeys(harmless)
    assert await transact(ADD, late) is None
    showing = [f"{ADD} RETURNING v", read, "TABLE shown", "SELECT total()", "SELECT lastval()", "COPY t TO STDOUT"]
    assert {sql: await transact(KEY, ADD, sql) for sql in showing} == dict.fromkeys(showing, "2DS00")
    assert await transact(f"{ADD} RETURNING v", late) == await transact(f"{ADD} RETURNING v, {config}") == "2DS00"
    assert await connection.fetchval(read) == 1
    await connection.close()
