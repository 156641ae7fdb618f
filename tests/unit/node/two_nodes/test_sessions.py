"""Sessions of clients whose node leads no shard."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Any

import asyncpg
import pytest

from shardforge.server.pgwire.frontend import CANCEL_REQUEST
from tests.inprocess import MEMORY, run, session_of
from tests.pairs import Pair, pair
from tests.peers import until
from tests.wire import SYNC, Wire, bind, execute, parse, query

TABLE = "CREATE TABLE t (id int PRIMARY KEY, v int, s text DEFAULT 'new')"


async def ready(both: Pair) -> Any:
    """A client, and a table whose definition its node knows."""
    client = await both.connect()
    await client.execute(TABLE)
    await client.execute("INSERT INTO t VALUES (1, 10), (2, 20), (3, 30)")
    await client.fetch("SELECT v FROM t WHERE id = 1")
    return client


async def test_rows_of_partitioned_tables_change_from_any_node(both: Pair) -> None:
    client = await both.connect()
    await client.execute("CREATE TABLE p (id int, day int, PRIMARY KEY (day, id)) PARTITION BY RANGE (day)")
    await client.execute("CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (10)")
    await client.execute("CREATE TABLE p2 PARTITION OF p FOR VALUES FROM (10) TO (20)")
    for number in range(4):
        await client.execute("INSERT INTO p VALUES ($1, $2)", number, number * 5)
    assert await client.execute("UPDATE p SET day = day + 9 WHERE id = $1", 1) == "UPDATE 1"
    assert await client.execute("DELETE FROM p WHERE day = $1", 0) == "DELETE 1"
    found = await client.fetch("SELECT tableoid::regclass::text, id, day FROM p ORDER BY id")
    assert found == [("p2", 1, 14), ("p2", 2, 10), ("p2", 3, 15)]
    with pytest.raises(asyncpg.CheckViolationError):
        await client.execute("INSERT INTO p1 VALUES (7, 12)")


async def test_rows_of_inherited_tables_change_from_any_node(both: Pair) -> None:
    client = await both.connect()
    await client.execute("CREATE TABLE p (id int PRIMARY KEY, v int)")
    await client.execute("CREATE TABLE c (more text) INHERITS (p)")
    await client.execute("INSERT INTO p VALUES (1, 10)")
    await client.execute("INSERT INTO c VALUES (2, 20, 'kept')")
    assert await client.execute("UPDATE p SET v = v + 1 WHERE id = $1", 2) == "UPDATE 1"
    assert await client.fetch("SELECT id, v FROM p ORDER BY id") == [(1, 10), (2, 21)]
    assert await client.fetch("SELECT * FROM c") == [(2, 21, "kept")]


async def test_definitions_that_changed_while_nobody_was_connected_are_known_to_the_next_client(both: Pair) -> None:
    client = await both.connect()
    await client.execute("CREATE TABLE log (line text)")
    await client.execute("INSERT INTO log VALUES ('one')")
    await client.close()
    assert both.node.instance is not None
    await until(lambda: not both.other.sessions.clients)
    leader = session_of(both.node)
    await run(leader, "DROP TABLE log")
    await run(leader, "CREATE TABLE log (line text)")
    client = await both.connect()
    await client.execute("INSERT INTO log VALUES ('two')")
    assert await client.fetch("SELECT * FROM log") == [("two",)]


async def test_a_savepoint_takes_back_rows_and_definitions(both: Pair) -> None:
    client = await ready(both)
    transaction = client.transaction()
    await transaction.start()
    await client.execute("UPDATE t SET v = 0 WHERE id = 1")
    assert await client.fetchval("SELECT sum(v) FROM t") == 50
    await client.execute("SAVEPOINT a")
    await client.execute("UPDATE t SET v = 0 WHERE id = 2")
    await client.execute("ALTER TABLE t ADD COLUMN extra int DEFAULT 7")
    assert await client.fetchval("SELECT extra FROM t WHERE id = 2") == 7
    await client.execute("ROLLBACK TO a")
    with pytest.raises(asyncpg.UndefinedColumnError):
        await client.fetch("SELECT extra FROM t WHERE id = 2")
    with pytest.raises(asyncpg.InFailedSQLTransactionError):
        await client.fetch("SELECT v FROM t WHERE id = 2")
    await client.execute("ROLLBACK TO a")
    assert await client.fetchval("SELECT v FROM t WHERE id = 2") == 20
    await transaction.commit()
    assert await client.fetch("SELECT v FROM t ORDER BY id") == [(0,), (20,), (30,)]
    await client.close()


async def test_a_transaction_sees_its_rows_after_a_failed_statement() -> None:
    async with pair(MEMORY, replicas=True) as both:
        client = await ready(both)
        async with client.transaction():
            await client.execute("INSERT INTO t (id, v) VALUES (4, 40)")
            await client.execute("SAVEPOINT a")
            with pytest.raises(asyncpg.UndefinedColumnError):
                await client.execute("SELECT missing FROM t")
            await client.execute("ROLLBACK TO a")
            assert await client.fetch("SELECT v FROM t WHERE id > 3") == [(40,)]
            assert await client.execute("UPDATE t SET v = v + 1 WHERE id > 3") == "UPDATE 1"
            assert await client.fetch("SELECT v FROM t WHERE id > 2 ORDER BY id") == [(30,), (41,)]
        assert await client.fetch("SELECT v FROM t WHERE id > 3") == [(41,)]
        await client.close()


async def test_a_statement_is_cancelled_through_any_node(both: Pair) -> None:
    client, other = await ready(both), await both.connect()
    instance, number = both.other.instance, client.get_server_pid()
    assert instance is not None
    there = await asyncpg.connect(host="127.0.0.1", port=both.node.address[1], user="shardforge")
    async with there.transaction():
        await there.execute("UPDATE t SET v = 0 WHERE id = 1")
        request = (16).to_bytes(4, "big") + CANCEL_REQUEST.to_bytes(4, "big") + number.to_bytes(4, "big")
        for cancel in (
            lambda: there.fetchval("SELECT pg_cancel_backend($1)", number),
            lambda: other.fetchval("SELECT pg_cancel_backend($1)", number),
            lambda: sent(both.node.address[1], request + instance.sessions[number].secret),
        ):
            waiting = asyncio.ensure_future(client.execute("UPDATE t SET v = 1 WHERE id = 1"))
            await until(lambda: len(both.node.services.leaders.waits))
            await cancel()
            with pytest.raises(asyncpg.QueryCanceledError):
                await waiting
    assert await client.fetchval("SELECT v FROM t WHERE id = 1") == 0
    for one in (client, other, there):
        await one.close()


async def test_a_follower_read_is_cancelled_through_any_node() -> None:
    async with pair(replicas=True) as both:
        await until(lambda: both.other.lifecycle.stale_reads.closed.waiting)
        reader = await both.connect(server_settings={"shardforge.consistency_level": "eventual"})
        instance, number = both.other.lifecycle.stale_reads.instance, reader.get_server_pid()
        sleeping = asyncio.ensure_future(reader.execute("SELECT pg_sleep(60)"))
        await until(lambda: "sleep" in instance.sessions[number].query)
        request = (16).to_bytes(4, "big") + CANCEL_REQUEST.to_bytes(4, "big") + number.to_bytes(4, "big")
        await sent(both.node.address[1], request + b"none")
        assert not sleeping.done()
        await sent(both.node.address[1], request + instance.sessions[number].secret)
        with pytest.raises(asyncpg.QueryCanceledError):
            await sleeping
        await reader.close()


async def sent(port: int, data: bytes) -> None:
    """Send bytes to a node, and return when it closes the connection."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(data)
    assert await reader.read() == b""
    writer.close()


async def test_definitions_are_those_in_force(both: Pair) -> None:
    client, other = await ready(both), await both.connect()
    statement = await client.prepare("SELECT v FROM t WHERE id = 1")
    await other.execute("ALTER TABLE t RENAME COLUMN v TO w; ALTER TABLE t ADD COLUMN v text DEFAULT 'other'")
    assert await client.fetchval("SELECT v FROM t WHERE id = 1 -- again") == "other"
    with pytest.raises(asyncpg.FeatureNotSupportedError):
        await statement.fetchval()
    await other.execute("DROP TABLE t")
    with pytest.raises(asyncpg.UndefinedTableError):
        await client.execute("UPDATE t SET w = 1 WHERE id = 1")
    await other.execute(TABLE)
    await client.execute("INSERT INTO t VALUES (1, 5)")
    assert await other.fetchval("SELECT v FROM t WHERE id = 1") == 5
    for one in (client, other):
        await one.close()


async def test_a_table_that_is_used_is_not_changed_meanwhile(both: Pair) -> None:
    client, other = await ready(both), await both.connect()
    async with client.transaction():
        await client.execute("UPDATE t SET v = 1 WHERE id = 1")
        dropping = asyncio.ensure_future(other.execute("ALTER TABLE t DROP COLUMN v"))
        sessions = both.other.instance.sessions  # type: ignore[union-attr]
        await until(lambda: any("DROP COLUMN" in session.query for session in sessions.values()))
        assert await client.fetchval("SELECT v FROM t WHERE id = 1") == 1
        assert not dropping.done()
    await dropping
    for one in (client, other):
        await one.close()


async def test_a_row_locked_for_update_does_not_keep_its_table_from_being_locked_for_the_write(both: Pair) -> None:
    client, other = await ready(both), await both.connect()
    async with client.transaction():
        assert await client.fetchval("SELECT v FROM t WHERE id = 1 FOR UPDATE") == 10
        assert await client.fetchval("UPDATE t SET v = 1 WHERE id = 1 RETURNING v") == 1
        with pytest.raises(asyncpg.LockNotAvailableError):
            async with other.transaction():
                await other.execute("LOCK TABLE t IN SHARE MODE NOWAIT")  # as CREATE INDEX does
    for one in (client, other):
        await one.close()


async def test_the_statements_of_a_batch_see_each_others_rows(both: Pair) -> None:
    client = await ready(both)
    async with client.transaction():
        await client.executemany("INSERT INTO t (id, v) VALUES ($1, $2)", [(n, n) for n in range(10, 60)])
        changed = "UPDATE t SET v = v + $2 WHERE id = $1 RETURNING v"
        new = await client.fetchmany(changed, [(n, 100) for n in range(10, 60)])
        await client.executemany("DELETE FROM t WHERE id = $1", [(n,) for n in range(20, 60)])
    assert [row["v"] for row in new] == list(range(110, 160))
    assert await client.fetch("SELECT id, v FROM t WHERE id >= 10") == [(n, n + 100) for n in range(10, 20)]
    await client.close()


async def test_changes_whose_rows_are_in_their_texts_follow_a_batch(both: Pair) -> None:
    await (await ready(both)).close()
    async with await Wire.connect(both) as client:
        one = bind(values=[b"1"]) + execute() + SYNC
        client.send(parse("UPDATE t SET v = v + 1 WHERE id = $1") + one * 3)
        assert (await client.take(10))[-2:] == ["C UPDATE 1", "Z I"]
        for number in range(12):  # after some of them, their plan is one with parameters
            change = f"UPDATE t SET v = v + {number} WHERE id = {number % 3 + 1}"
            assert await client.ask(query(change)) == ["C UPDATE 1", "Z I"]


async def test_a_batch_fails_at_the_row_that_is_wrong_and_leaves_nothing(both: Pair) -> None:
    client, other = await ready(both), await both.connect()
    with pytest.raises(asyncpg.UniqueViolationError, match="t_pkey") as caught:
        await client.executemany("INSERT INTO t (id, v) VALUES ($1, $2)", [(n, n) for n in (9, 8, 7, 3, 6)])
    assert caught.value.detail == "Key (id)=(3) already exists."
    with pytest.raises(asyncpg.DivisionByZeroError):
        await client.executemany("UPDATE t SET v = 1 / $2::int WHERE id = $1", [(1, 1), (2, 1), (3, 0)])
    async with asyncio.timeout(10):  # nothing is locked any more
        assert await other.execute("UPDATE t SET v = v + 1 WHERE id < 10") == "UPDATE 3"
    assert await client.fetch("SELECT id, v FROM t ORDER BY id") == [(1, 11), (2, 21), (3, 31)]
    for one in (client, other):
        await one.close()


async def test_errors_and_what_follows_them_are_the_same(both: Pair) -> None:
    client = await ready(both)
    with pytest.raises(asyncpg.UniqueViolationError) as caught:
        await client.execute("INSERT INTO t VALUES (1, 1)")
    assert caught.value.constraint_name == "t_pkey"
    with pytest.raises(asyncpg.DivisionByZeroError):
        await client.fetch("SELECT 1 / (v - 10) FROM t WHERE id = 1")
    with pytest.raises(asyncpg.PostgresSyntaxError):
        await client.execute("SELEC 1")
    await client.execute("BEGIN")
    with pytest.raises(asyncpg.DivisionByZeroError):
        await client.fetch("SELECT 1 / 0")
    with pytest.raises(asyncpg.InFailedSQLTransactionError):
        await client.execute("INSERT INTO t VALUES (9, 9)")
    assert await client.execute("COMMIT") == "ROLLBACK"
    await client.execute("BEGIN READ ONLY")
    with pytest.raises(asyncpg.ReadOnlySQLTransactionError):
        await client.execute("INSERT INTO t VALUES (9, 9)")
    await client.execute("ROLLBACK")
    assert await client.fetchval("SELECT count(*) FROM t") == 3
    await client.close()


@pytest.mark.parametrize("action", ["NOTHING", "UPDATE SET v = 0"])
async def test_a_proposed_row_is_locked_as_at_the_leader(both: Pair, action: str) -> None:
    client, other = await ready(both), await both.connect_to_leader()
    await client.execute("BEGIN")
    assert await client.execute(f"INSERT INTO t VALUES (4, 40) ON CONFLICT (id) DO {action}") == "INSERT 0 1"
    await client.execute(f"INSERT INTO t VALUES (1, 0) ON CONFLICT (id) DO {action}")
    await other.execute("SELECT FROM t WHERE id = 1 FOR KEY SHARE NOWAIT")
    await client.execute("COMMIT")
    assert await other.fetchval("SELECT v FROM t WHERE id = 4") == 40


@pytest.mark.parametrize("replicas", [False, True])
async def test_the_isolation_level_is_set_before_the_first_query_wherever_that_ran(replicas: bool) -> None:
    async with pair(replicas=replicas) as both:
        client, level = await ready(both), "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"
        for statement in ("BEGIN", level, "ROLLBACK", "BEGIN", "SELECT v FROM t WHERE id = 1"):
            await client.execute(statement)
        with pytest.raises(asyncpg.ActiveSQLTransactionError):
            await client.execute(level)


async def test_numbers_follow_the_order_of_insertion(both: Pair) -> None:
    client, direct = await both.connect(), await both.connect()
    await client.execute("CREATE TABLE n (id serial PRIMARY KEY, a int)")
    given = [await one.fetchval("INSERT INTO n (a) VALUES (1) RETURNING id") for one in (client, direct) * 4]
    assert given == list(range(1, 9))
    assert await client.fetchval("SELECT currval('n_id_seq')") == 7
    assert await client.fetch("INSERT INTO n (a) VALUES (1), (2), (3) RETURNING id") == [(9,), (10,), (11,)]
    for one in (client, direct):
        await one.close()


async def test_prepared_statements_are_known_where_they_run(both: Pair) -> None:
    client = await ready(both)
    here = await client.prepare("SELECT v FROM t WHERE id = $1")
    there = await client.prepare("SELECT count(*) FROM t WHERE v > $1")
    async with client.transaction():
        assert await there.fetchval(15) == 2
        await client.execute("CREATE TABLE other (a int)")
        assert await here.fetchval(1) == 10
        assert await there.fetchval(15) == 2
    assert await here.fetchval(3) == 30
    await client.execute("DEALLOCATE ALL")
    with pytest.raises(asyncpg.InvalidSQLStatementNameError):
        await here.fetchval(1)
    await client.close()


async def test_a_transaction_may_write_much(both: Pair) -> None:
    client = await ready(both)
    await client.execute("CREATE TABLE large (id int PRIMARY KEY, v text)")
    async with client.transaction():
        for number in range(4):
            await client.execute("INSERT INTO large VALUES ($1, $2)", number, "x" * 2_000_000)
    assert await client.fetchval("SELECT sum(length(v)) FROM large") == 8_000_000
    await client.close()


async def test_the_unnamed_statement_ends_with_a_simple_query() -> None:
    counted = [parse("SELECT count(*) FROM pg_locks WHERE NOT granted"), bind(), execute(), SYNC]
    async with pair() as both, await Wire.connect(both) as client:
        for simple in ("SELECT count(*) FROM pg_class WHERE oid = 1", "SELECT 1"):
            assert (await client.ask(*counted))[-3:] == ["D 0", "C SELECT 1", "Z I"]
            await client.ask(query(simple))
            assert (await client.ask(bind(), SYNC))[0].startswith("ERROR 26000")
            assert (await client.ask(*counted))[-3:] == ["D 0", "C SELECT 1", "Z I"]


STATEMENTS: list[Callable[[random.Random], str]] = [
    lambda r: f"INSERT INTO t VALUES ({r.randrange(8)}, {r.randrange(9)})",
    lambda r: f"INSERT INTO t VALUES ({r.randrange(8)}, 1) ON CONFLICT (id) DO UPDATE SET v = t.v + 1 RETURNING v",
    lambda r: f"UPDATE t SET v = v + 1, s = s || '.' WHERE id = {r.randrange(8)} RETURNING *",
    lambda r: f"UPDATE t SET id = {r.randrange(8)} WHERE id = {r.randrange(8)}",
    lambda r: f"UPDATE t SET v = v * 2 WHERE id > {r.randrange(8)}",
    lambda r: f"DELETE FROM t WHERE id = {r.randrange(8)}",
    lambda r: f"SELECT * FROM t WHERE id BETWEEN {r.randrange(4)} AND {r.randrange(8)} ORDER BY id DESC",
    lambda r: f"SELECT id FROM t WHERE v = {r.randrange(9)} ORDER BY id",
    lambda r: f"SELECT s, v FROM t WHERE id = {r.randrange(8)} FOR UPDATE",
    lambda r: "SELECT count(*), sum(v) FROM t",
    lambda r: r.choice(["BEGIN", "BEGIN", "BEGIN ISOLATION LEVEL READ COMMITTED", "COMMIT; BEGIN"]),
    lambda r: r.choice(["COMMIT", "ROLLBACK", "SAVEPOINT a", "ROLLBACK TO a", "RELEASE a"]),
    lambda r: r.choice(
        ["SAVEPOINT a", "ROLLBACK TO a", "SELECT missing FROM t", "SELECT 1 / 0", "UPDATE t SET v = v / 0"]
    ),
    lambda r: r.choice(["BEGIN ISOLATION LEVEL SERIALIZABLE", "SET LOCAL work_mem = 100", "SHOW work_mem"]),
    lambda r: r.choice(["CREATE INDEX IF NOT EXISTS t_v ON t (v)", "DROP INDEX IF EXISTS t_v"]),
]


async def told(client: Any, sql: str) -> object:
    """What a client is told of a statement."""
    try:
        if sql.startswith(("SELECT", "SHOW")) or "RETURNING" in sql:
            return [tuple(row) for row in await client.fetch(sql)]
        return await client.execute(sql)
    except asyncpg.PostgresError as error:
        return error.sqlstate, str(error)


@pytest.mark.parametrize("replicas", [False, True])
@pytest.mark.parametrize("seed", range(5))
async def test_a_client_cannot_tell_which_node_runs_its_statements(seed: int, replicas: bool) -> None:
    chance = random.Random(seed)
    async with pair(MEMORY, replicas=replicas) as both:
        far = await both.connect()
        near = await asyncpg.connect(
            host="127.0.0.1", port=both.node.address[1], user="shardforge", database="postgres"
        )
        for client in (far, near):
            await client.execute(TABLE)
        for _ in range(120):
            sql = chance.choice(STATEMENTS)(chance)
            assert await told(far, sql) == await told(near, sql), sql
        for client in (far, near):
            await client.close()


@pytest.mark.parametrize("last", ["UPDATE t SET v = 0 WHERE id = 1", "COMMIT"])
async def test_a_listener_hears_at_once_after_statements_that_its_own_node_has_run(both: Pair, last: str) -> None:
    listener, heard = await ready(both), asyncio.Event()
    await listener.add_listener("jobs", lambda *_: heard.set())
    if last == "COMMIT":
        await listener.execute("BEGIN; SELECT pg_advisory_xact_lock(1)")
    await listener.execute(last)
    other = await both.connect()
    await other.execute("NOTIFY jobs")
    await heard.wait()
    await other.close()
    await listener.close()


async def test_a_client_is_told_of_a_setting_that_ends_with_a_transaction_that_its_node_commits(both: Pair) -> None:
    client = await ready(both)
    await client.execute("BEGIN; SET LOCAL TimeZone = 'Asia/Tokyo'")
    assert client.get_settings().TimeZone == "Asia/Tokyo"
    await client.execute("COMMIT")
    await until(lambda: client.get_settings().TimeZone == "UTC")
    await client.close()
