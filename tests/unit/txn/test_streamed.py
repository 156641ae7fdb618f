"""A large transaction's writes become intents before its commit: nobody sees them but itself, and nothing is left."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace

import pytest

from shardforge.errors import DatabaseError
from shardforge.node import Node
from shardforge.shard.leader import resolution
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.pauses import loads_paused
from shardforge.sql.session.session import Session
from shardforge.storage import mvcc
from tests.asynchronous import async_fixture
from tests.inprocess import MEMORY, failure, run, run_each, running_node, session_of
from tests.three_nodes import until

ROWS = 5000
SMALL = replace(
    MEMORY,
    sharding=replace(MEMORY.sharding, strategy="hash", initial_shard_count=3),
    sql=replace(MEMORY.sql, transaction_stream_size=1),
)


@pytest.fixture(
    autouse=True, params=[0, pytest.param(1500, marks=pytest.mark.slow)], ids=["row locks", "locks on spans"]
)
def locks_max(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(globals(), "SMALL", replace(SMALL, sql=replace(SMALL.sql, transaction_row_locks=request.param)))


@async_fixture
async def node() -> AsyncIterator[Node]:
    async with running_node(SMALL) as node:
        await run(session_of(node), "CREATE TABLE t (a int PRIMARY KEY, b text, c int UNIQUE)")
        async with asyncio.timeout(60):
            yield node


def store_of(node: Node):
    assert node.instance is not None
    return node.instance.store


def leaders(node: Node) -> list[Leader]:
    return [shard.leader for shard in store_of(node).router.shards if shard.leader is not None]


def intents(node: Node) -> int:
    return sum(
        1
        for one in leaders(node)
        for _ in mvcc.intents(one.machine.engine, one.descriptor.span.start, one.descriptor.span.end)
    )


async def at_rest(node: Node) -> None:
    """No intent, lock, pending commit or byte is left of any transaction."""
    store = store_of(node)
    async with asyncio.timeout(20):
        while (  # noqa: ASYNC110 - a condition over several shards
            any(one.pending.commits or len(one.locks) for one in leaders(node))
            or store.coordinator.live
            or store.coordinator.memory.used
            or intents(node)
        ):
            await asyncio.sleep(0.01)  # counting the intents in every turn would take the time from their removal
    assert not any(one.streams for one in leaders(node))


FILL = f"INSERT INTO t SELECT g, 'x' || g, -g FROM generate_series(1, {ROWS}) g"


async def test_nobody_sees_it_before_the_commit(node: Node, one: Session, other: Session) -> None:
    await run(one, "BEGIN")
    await run(one, FILL)
    assert intents(node) >= ROWS
    assert await run(other, "SELECT count(*) FROM t") == [(0,)]
    assert await run(other, "SELECT b FROM t WHERE a = 17") == []
    assert await run(one, "SELECT count(*), max(b) FROM t") == [(ROWS, "x999")]
    assert await run(one, "SELECT b FROM t WHERE a = 17") == [("x17",)]
    assert await run(one, "SELECT a FROM t WHERE c = -17") == [(17,)]
    await run(one, "COMMIT")
    assert await run(other, "SELECT count(*), sum(a), sum(c) FROM t") == [
        (ROWS, ROWS * (ROWS + 1) // 2, -ROWS * (ROWS + 1) // 2)
    ]
    assert await run(other, "SELECT b FROM t WHERE a = 17") == [("x17",)]
    await at_rest(node)
    assert await run(other, "SELECT count(*) FROM t WHERE c < 0") == [(ROWS,)]


async def test_others_write_while_it_is_resolved(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resolution, "KEYS_A_STEP", 20)
    one, other = session_of(node), session_of(node)
    await run(one, "CREATE TABLE more (a int PRIMARY KEY, b int)")
    await run(one, "INSERT INTO more VALUES (1, 0)")
    for change in (FILL, "UPDATE t SET b = 'y'"):
        await run(one, change)
        await run(other, "UPDATE more SET b = b + 1")
        assert intents(node), "and not behind all of it"
        await run(other, "UPDATE t SET b = b || '!' WHERE a IN (1, 7)")
        assert intents(node), "nor do writers of its rows"
    assert await run(other, "SELECT * FROM t WHERE a < 9 AND b LIKE '%!' ORDER BY a") == [
        (1, "y!", -1),
        (7, "y!", -7),
    ]
    await at_rest(node)
    assert await run(other, "SELECT count(*), max(b) FROM t WHERE a < 9") == [(8, "y!")]


async def test_a_rollback_leaves_nothing(node: Node, session: Session) -> None:
    await run(session, "BEGIN")
    await run(session, FILL)
    await run(session, "ROLLBACK")
    await at_rest(node)
    assert await run(session, "SELECT count(*) FROM t") == [(0,)]
    await run(session, FILL)
    await at_rest(node)
    assert await run(session, "SELECT count(*) FROM t") == [(ROWS,)]


async def test_what_it_wrote_is_changed_and_deleted_again(node: Node, one: Session, other: Session) -> None:
    await run(one, FILL)
    await at_rest(node)
    await run(one, "BEGIN")
    await run(one, "UPDATE t SET b = 'y', c = -c")
    assert await run(one, "SELECT count(*) FROM t WHERE b = 'y' AND c > 0") == [(ROWS,)]
    await run(one, "UPDATE t SET b = 'z' WHERE a % 2 = 0")
    await run(one, "DELETE FROM t WHERE a % 3 = 0")
    await run(one, "INSERT INTO t VALUES (3, 'back', -3)")
    await run(one, "UPDATE t SET b = b || '!' WHERE a IN (3, 4, 5)")
    assert await run(other, "SELECT count(*) FROM t WHERE b LIKE 'x%' AND c < 0") == [(ROWS,)]
    seen = [(3, "back!", -3), (4, "z!", 4), (5, "y!", 5), (7, "y", 7)]
    assert await run(one, "SELECT * FROM t WHERE a < 8 AND a > 2 ORDER BY a") == seen
    backwards = await run(one, "SELECT * FROM t WHERE a < 8 AND a > 2 ORDER BY a DESC")
    assert backwards == seen[::-1]
    await run(one, "COMMIT")
    assert await run(other, "SELECT * FROM t WHERE a < 8 AND a > 2 ORDER BY a") == seen
    assert await run(other, "SELECT count(*) FROM t") == [(ROWS - ROWS // 3 + 1,)]
    await at_rest(node)
    assert await run(other, "SELECT a FROM t WHERE c = 7") == [(7,)]
    assert await run(other, "SELECT a FROM t WHERE c = -7") == []


async def test_keys_that_it_has_written_are_taken(node: Node, session: Session) -> None:
    for again in ("VALUES (9, 'twice', 0)", "VALUES (0, 'twice', -9)"):
        await run(session, "BEGIN")
        await run(session, FILL)
        error = await failure(session, f"INSERT INTO t {again}")
        assert error.sqlstate == "23505"
        await run(session, "ROLLBACK")
        await at_rest(node)
    await run(session, "BEGIN")
    await run(session, FILL)
    await run(
        session,
        "INSERT INTO t VALUES (9, 'new', 1) ON CONFLICT (a) DO UPDATE SET b = excluded.b",
    )
    await run(session, "COMMIT")
    assert await run(session, "SELECT b, c FROM t WHERE a = 9") == [("new", -9)]


async def test_savepoints_come_back_to_it(node: Node, session: Session) -> None:
    await run(session, "BEGIN")
    await run(session, FILL)
    await run(session, "SAVEPOINT s")
    await run(session, "UPDATE t SET b = 'lost'")
    await run(session, "DELETE FROM t WHERE a < 100")
    assert await run(session, "SELECT count(*) FROM t WHERE b = 'lost'") == [(ROWS - 99,)]
    await run(session, "ROLLBACK TO s")
    assert await run(session, "SELECT count(*) FROM t WHERE b LIKE 'x%'") == [(ROWS,)]
    await run(session, "RELEASE s")
    await run(session, "UPDATE t SET b = 'kept'")
    await run(session, "COMMIT")
    await at_rest(node)
    assert await run(session, "SELECT count(*), min(b) FROM t") == [(ROWS, "kept")]


async def test_others_wait_for_its_rows_as_for_any(node: Node, one: Session, other: Session) -> None:
    await run(one, FILL)
    await run(one, "BEGIN")
    await run(one, "UPDATE t SET b = 'y'")
    error = await failure(other, "SELECT * FROM t WHERE a = 5 FOR UPDATE NOWAIT")
    assert error.sqlstate == "55P03"
    waiting = asyncio.ensure_future(run(other, "UPDATE t SET b = b || '!' WHERE a = 5"))
    while not any(leader.locks.waiting for leader in leaders(node)):  # noqa: ASYNC110 - another task's
        await asyncio.sleep(0)
    await run(one, "COMMIT")
    await waiting
    assert await run(other, "SELECT b FROM t WHERE a = 5") == [("y!",)]
    await at_rest(node)


async def test_a_snapshot_taken_before_stays_what_it_was(node: Node, one: Session, other: Session) -> None:
    await run(one, FILL)
    await run(other, "BEGIN ISOLATION LEVEL REPEATABLE READ")
    assert await run(other, "SELECT count(*) FROM t") == [(ROWS,)]
    await run(one, "BEGIN")
    await run(one, "DELETE FROM t WHERE a <= 4000")
    assert await run(other, "SELECT count(*), min(a) FROM t") == [(ROWS, 1)]
    await run(one, "COMMIT")
    assert await run(other, "SELECT count(*), min(a) FROM t") == [(ROWS, 1)]
    error = await failure(other, "UPDATE t SET b = 'late' WHERE a = 1")
    assert error.sqlstate == "40001"
    await run(other, "ROLLBACK")
    assert await run(other, "SELECT count(*), min(a) FROM t") == [(ROWS - 4000, 4001)]
    await at_rest(node)


async def test_serializable_transactions_heed_it(node: Node, one: Session, other: Session) -> None:
    await run(one, FILL)
    for session in (one, other):
        await run(session, "BEGIN ISOLATION LEVEL SERIALIZABLE")
    assert await run(other, "SELECT sum(c) FROM t WHERE a < 1000") == [(-999 * 500,)]
    await run(one, "SELECT b FROM t WHERE a = 4999")
    await run(one, "UPDATE t SET c = c - 100000")
    await run(one, "COMMIT")
    await run(other, "INSERT INTO t VALUES (0, 'x', 5)")
    error = await failure(other, "COMMIT")
    assert error.sqlstate == "40001"
    await at_rest(node)


async def test_its_shards_are_not_reshaped_while_it_lives(node: Node, session: Session) -> None:
    await run(session, "BEGIN")
    await run(session, FILL)
    held = [one for one in leaders(node) if one.streams]
    assert held
    for one in held:
        with pytest.raises(DatabaseError, match="large transaction"):
            async with loads_paused(one, 0):
                pytest.fail("it may be split")
    await run(session, "COMMIT")
    await at_rest(node)
    for one in held:
        async with loads_paused(one, 0):
            assert not one.occupied


async def test_a_split_by_hand_waits_for_it_and_keeps_nobody_waiting(node: Node) -> None:
    session, other, store = session_of(node), session_of(node), store_of(node)
    await run(session, "BEGIN")
    await run(session, FILL)
    held = next(one for one in leaders(node) if one.streams)
    split = asyncio.create_task(node.controller.splitting.split(held.replica.id, None))
    for number in range(1, 20):
        await run(other, f"INSERT INTO t VALUES (-{number}, '', {number})")
    assert not split.done()
    await run(session, "COMMIT")
    assert await split in [replica.id for replica in store.host.replicas]
    assert await run(other, "SELECT count(*) FROM t") == [(ROWS + 19,)]


async def test_while_loads_are_paused_only_large_transactions_wait(node: Node) -> None:
    store = store_of(node)
    paused = leaders(node)[0]
    async with loads_paused(paused, 1):
        fill = asyncio.create_task(run(session_of(node), FILL))
        await until(lambda: any(one.streamed for one in store.coordinator.live.values()))
        for number in range(1, 20):
            await run(session_of(node), f"INSERT INTO t VALUES (-{number}, '', {number})")
        assert not paused.occupied
        assert not fill.done()
    await fill


@pytest.mark.parametrize(("end", "rows"), [("COMMIT", ROWS), ("ROLLBACK", 0)])
async def test_it_outlives_its_leaders_and_leaves_nothing(node: Node, session: Session, end: str, rows: int) -> None:
    store = store_of(node)
    await run(session, "BEGIN")
    await run(session, FILL)
    for leader in leaders(node):
        store.services.leaders.renew(leader)
    assert await run(session_of(node), "SELECT count(*) FROM t") == [(0,)]
    assert await run(session, "SELECT count(*) FROM t") == [(ROWS,)]
    await run(session, end)
    await at_rest(node)
    assert await run(session, "SELECT count(*) FROM t") == [(rows,)]
    await until(lambda: not store.coordinator.active)  # the controller has short transactions of its own


async def test_memory_holds_a_place_for_each_key_only(node: Node, session: Session) -> None:
    memory = store_of(node).coordinator.memory
    await run(session, "BEGIN")
    await run(session, "INSERT INTO t SELECT g, repeat('x', 2000), g FROM generate_series(1, 2000) g")
    assert 0 < memory.used < 4_000_000
    await run(session, "COMMIT")
    await at_rest(node)


FUNCTIONS = (
    "CREATE FUNCTION total() RETURNS numeric STABLE LANGUAGE sql AS 'SELECT count(*) + sum(length(b)) FROM t'",
    "CREATE FUNCTION text_of(int) RETURNS text STABLE LANGUAGE sql AS 'SELECT b FROM t WHERE a = $1'",
    f"""CREATE FUNCTION changed() RETURNS text LANGUAGE sql AS $$
        UPDATE t SET b = b || '!'; DELETE FROM t WHERE a = 2;
        INSERT INTO t SELECT g, 'new', -g FROM generate_series({ROWS + 1}, {ROWS + 500}) g; SELECT text_of(1) $$""",
)


@pytest.mark.parametrize("filled", [("BEGIN", FILL), (FILL, "BEGIN")], ids=["as intents", "committed"])
async def test_a_statement_does_not_see_the_intents_that_its_functions_make(
    session: Session, filled: tuple[str, ...]
) -> None:
    await run_each(session, *FUNCTIONS, *filled)
    [(before,)] = await run(session, "SELECT total()")
    seen = await run(session, f"SELECT changed(), total(), text_of(1), text_of(2), text_of({ROWS + 1})")
    assert seen == [("x1!", before, "x1", "x2", None)]
    assert await run(session, f"SELECT text_of(1), text_of(2), text_of({ROWS + 1})") == [("x1!", None, "new")]


async def test_stable_functions_do_not_see_the_intents_of_their_statement(node: Node, session: Session) -> None:
    await run_each(session, *FUNCTIONS, FILL, "BEGIN")
    for mark in ("?", "??"):
        await run(session, "UPDATE t SET b = text_of(1) || '?'")
        assert intents(node) >= ROWS
        assert await run(session, "SELECT DISTINCT b FROM t") == [(f"x1{mark}",)]
