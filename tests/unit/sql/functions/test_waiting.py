"""pg_sleep and its kin: how long, how often, where in a statement, what interrupts it; and nextval, which waits too."""

from __future__ import annotations

import asyncio

import asyncpg
import pytest

from shardforge.node import Node
from shardforge.sql.functions.system.sleep import SLEEP_SECONDS_MAX
from shardforge.sql.session.session import Session
from tests.asynchronous import async_fixture
from tests.inprocess import run as run_sql
from tests.inprocess import run_each, session_of
from tests.peers import until
from tests.wire import connect


class Timeless:
    """A clock whose time passes only in sleeps, which it notes."""

    def __init__(self) -> None:
        self.slept: list[float] = []

    def monotonic_ns(self) -> int:
        return int(sum(self.slept) * 1e9)

    def wall_us(self) -> int:
        return 1_700_000_000_000_000 + int(sum(self.slept) * 1e6)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(0)
        self.slept.append(round(seconds, 3))


@async_fixture
async def clock(session: Session) -> Timeless:
    await run_each(session, "CREATE TABLE t (a int)", "INSERT INTO t VALUES (1), (2), (3)")
    await run_each(session, "CREATE TABLE k (id int PRIMARY KEY)", "INSERT INTO k VALUES (1)")
    clock = session.context().eval.clock = Timeless()
    return clock


@pytest.mark.parametrize(
    ("sql", "rows", "slept"),
    [
        ("SELECT pg_sleep(1.5)", [("",)], [1.5]),
        ("SELECT pg_sleep(0), pg_sleep(-1), pg_sleep('nan')", [("", "", "")], []),
        ("SELECT pg_sleep(NULL) IS NULL, pg_sleep(1) IS NULL", [(True, False)], [1]),
        ("SELECT pg_sleep(1), pg_sleep(2), pg_sleep(1)", [("", "", "")], [1, 2, 1]),
        ("SELECT pg_sleep(1500)", [("",)], [SLEEP_SECONDS_MAX, SLEEP_SECONDS_MAX, 300]),
        ("SELECT pg_sleep_for('1 minute 5 seconds')", [("",)], [65]),
        ("SELECT pg_sleep_until(clock_timestamp() + interval '9 s')", [("",)], [9]),
        ("SELECT pg_sleep_until('2020-01-01')", [("",)], []),
        ("SELECT a, pg_sleep(a) FROM t ORDER BY a", [(1, ""), (2, ""), (3, "")], [1, 2, 3]),
        ("SELECT a FROM t WHERE pg_sleep(a) IS NOT NULL AND a > 2", [(3,)], [3]),
        ("SELECT CASE WHEN a > 2 THEN pg_sleep(a) END FROM t ORDER BY a", [(None,), (None,), ("",)], [3]),
        ("SELECT 1 FROM pg_sleep(2)", [(1,)], [2]),
        ("SELECT (SELECT pg_sleep(2)), pg_sleep(1)", [("", "")], [2, 1]),
        ("VALUES (pg_sleep(1)), (pg_sleep(2))", [("",), ("",)], [1, 2]),
        ("UPDATE t SET a = 7 WHERE pg_sleep(a) IS NULL", [], [1, 2, 3]),
        ("SELECT id FROM k WHERE id = 1 AND pg_sleep(2) IS NOT NULL", [(1,)], [2]),
        ("UPDATE k SET id = 1 WHERE id = 1 AND pg_sleep(2) IS NOT NULL", [], [2]),
        ("DELETE FROM k WHERE id = 1 AND pg_sleep(2) IS NOT NULL", [], [2]),
        ("DELETE FROM t WHERE a = 1 RETURNING pg_sleep(4)", [("",)], [4]),
        ("SELECT generate_series(1, 2), pg_sleep(1)", [(1, ""), (2, "")], [1, 1]),
    ],
)
async def test_each_sleep_of_a_statement_is_slept_once(
    session: Session, clock: Timeless, sql: str, rows: list[tuple[object, ...]], slept: list[float]
) -> None:
    assert await run_sql(session, sql) == rows
    assert sorted(clock.slept) == pytest.approx(sorted(slept), abs=0.01)


@pytest.mark.parametrize(
    ("sql", "rows"),
    [
        ("SELECT * FROM nextval('s')", [(1,)]),
        ("SELECT count(*) FROM (SELECT a FROM t WHERE nextval('s') < 3) AS found", [(2,)]),
        ("SELECT generate_series(1, nextval('s') + 1)", [(1,), (2,)]),
        ("DELETE FROM t WHERE nextval('s') = 0", []),
    ],
)
async def test_a_sequence_with_nothing_in_memory_is_waited_for(
    session: Session, clock: Timeless, sql: str, rows: list[tuple[object, ...]]
) -> None:
    await run_sql(session, "CREATE SEQUENCE s")
    assert await run_sql(session, sql) == rows


async def test_others_go_on_and_it_is_interrupted(node: Node) -> None:
    sleeper, other = await connect(node), await connect(node)
    connections = node.server.connections
    pid = await sleeper.fetchval("SELECT pg_backend_pid()")
    for sql in ("SELECT pg_sleep(1000)", "SELECT 1 FROM pg_sleep_for('1 hour')"):
        sleeping = asyncio.create_task(sleeper.fetch(sql))
        await until(lambda: any(c.conversation and c.conversation.running for c in connections))
        assert await other.fetchval("SELECT 6 * 7") == 42
        assert not sleeping.done()
        assert await other.fetchval("SELECT pg_cancel_backend($1)", pid)
        with pytest.raises(asyncpg.QueryCanceledError, match="user request"):
            await sleeping
    await sleeper.execute("SET statement_timeout = 20")
    with pytest.raises(asyncpg.QueryCanceledError, match="statement timeout"):
        await sleeper.fetch("SELECT pg_sleep(1000)")
    await sleeper.execute("SET statement_timeout = 0")
    sleeping = asyncio.create_task(sleeper.fetch("SELECT pg_sleep(1000)"))
    await until(lambda: any(c.conversation and c.conversation.running for c in connections))
    assert await other.fetchval("SELECT pg_terminate_backend($1)", pid)
    with pytest.raises(asyncpg.PostgresError, match="administrator command"):
        await sleeping
    await other.close()


@pytest.mark.parametrize(
    ("sql", "value"),
    [
        ("SELECT max(nextval('s')) FROM generate_series(1, 1000)", 1000),
        ("SELECT count(*) FROM (SELECT nextval('s') FROM generate_series(1, 100) GROUP BY 1) x", 100),
        ("SELECT count(*) FROM t LEFT JOIN t AS u ON t.a + u.a > -nextval('s')", 9),
        ("SELECT count(*) FROM t JOIN t AS u ON t.a = u.a + 0 * nextval('s')", 3),
        ("SELECT max(setval('s', a)) FROM t", 3),
        ("SELECT count(pg_sleep(0.001)) FROM t", 3),
        ("SELECT a FROM t ORDER BY a LIMIT nextval('s')", 1),
    ],
)
async def test_an_expression_waits_anywhere_in_a_statement(session: Session, sql: str, value: int) -> None:
    await run_sql(session, "CREATE TABLE t AS SELECT generate_series(1, 3) AS a")
    await run_sql(session, "CREATE SEQUENCE s")
    assert await run_sql(session, sql) == [(value,)]


async def test_a_wait_amid_an_aggregate_can_be_cancelled_and_leaves_no_request(node: Node) -> None:
    holder, session, waits = session_of(node), session_of(node), node.instance.store.coordinator.waits
    await run_sql(holder, "SELECT pg_advisory_lock(2)")
    locking = "SELECT count(pg_advisory_xact_lock(g)) FROM generate_series(1, 3) g"
    task = asyncio.create_task(run_sql(session, locking))
    await until(lambda: len(waits) == 1 or task.done())
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert await run_sql(holder, "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'") == [(1,)]
