"""Advisory locks beyond what a script of sessions shows: deadlocks, waits given up, holders that go, limits."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import asyncpg
import pytest

from shardforge.errors import ConsensusError, DatabaseError
from shardforge.node import Node
from shardforge.sql.session.session import Session
from shardforge.sql.session.shared import advisory_table
from tests.asynchronous import given_by
from tests.inprocess import failure, run, running_node, session_of
from tests.locks import begin_waiting
from tests.peers import run as run_on
from tests.peers import until

Scenario = Callable[[Node, Session, Session, Session], Awaitable[None]]
HELD = "SELECT objid, pid, granted FROM pg_locks WHERE locktype = 'advisory' ORDER BY 1, 3 DESC, 2"


def play(scenario: Scenario) -> None:
    async def body() -> None:
        async with running_node() as node:
            one, two, three = (session_of(node) for _ in range(3))
            await run(one, "CREATE TABLE t (id int PRIMARY KEY, v int)")
            await run(one, "INSERT INTO t VALUES (1, 0), (2, 0)")
            await scenario(node, one, two, three)
            for session in (one, two, three):
                await session.close()
            assert node.instance is not None
            node.instance.advisory.table.locks.check()
            assert not len(node.instance.advisory)
            assert not len(node.instance.advisory.table.locks)

    run_on("asyncio", body)


@pytest.mark.parametrize("level", ["", "xact_"])
@given_by(play)
async def test_two_sessions_that_wait_for_each_other(
    _: Node, one: Session, two: Session, three: Session, *, level: str
) -> None:
    for session, number in ((one, 1), (two, 2)):
        await run(session, "BEGIN")
        await run(session, f"SELECT pg_advisory_{level}lock({number})")
    waiting = await begin_waiting(one, f"SELECT pg_advisory_{level}lock(2)")
    error = await failure(two, f"SELECT pg_advisory_{level}lock_shared(1)")
    assert (error.sqlstate, error.message) == ("40P01", "deadlock detected")
    assert error.detail.count("waits for a lock; blocked by transaction") == 2
    assert "-" not in error.detail
    await run(two, "ROLLBACK")
    if not level:
        assert not waiting.done()
        await run(two, "SELECT pg_advisory_unlock(2)")
    await waiting
    await run(one, "COMMIT")


@pytest.mark.parametrize(
    ("lock", "blocked"),
    [
        ("UPDATE t SET v = 1 WHERE id = 1", "UPDATE t SET v = 2 WHERE id = 1"),
        ("LOCK TABLE t", "SELECT v FROM t"),
        ("SELECT v FROM t", "ALTER TABLE t ADD COLUMN w int"),
    ],
)
@given_by(play)
async def test_a_deadlock_over_different_locks_whoever_closes_it(
    _: Node, one: Session, two: Session, three: Session, *, lock: str, blocked: str
) -> None:
    for first, last in (("number", "other"), ("other", "number")):
        await run(one, "BEGIN")
        await run(one, lock)
        await run(two, "BEGIN")
        await run(two, "SELECT pg_advisory_xact_lock(7)")
        statements = {
            "number": (one, "SELECT pg_advisory_lock(7)"),
            "other": (two, blocked),
        }
        waiting = await begin_waiting(*statements[first])
        closing = asyncio.create_task(run(*statements[last]))
        done, _ = await asyncio.wait({waiting, closing}, return_when="FIRST_EXCEPTION")
        [victim] = [task for task in done if task.exception()]
        error = victim.exception()
        assert isinstance(error, DatabaseError)
        assert error.sqlstate == "40P01"
        await run(statements[first if victim is waiting else last][0], "ROLLBACK")
        await asyncio.wait({waiting, closing})
        for session in (one, two):
            await run(session, "ROLLBACK")
            await run(session, "SELECT pg_advisory_unlock_all()")


@given_by(play)
async def test_a_session_that_waits_for_nothing_closes_no_circle(
    _: Node, one: Session, two: Session, three: Session
) -> None:
    await run(one, "SELECT pg_advisory_lock(1)")
    await run(two, "SELECT pg_advisory_lock(2)")
    await run(three, "SELECT pg_advisory_lock(3)")
    first = await begin_waiting(one, "SELECT pg_advisory_lock(2)")
    second = await begin_waiting(two, "SELECT pg_advisory_lock(3)")
    assert await run(three, HELD) == [
        (1, one.process_id, True),
        (2, two.process_id, True),
        (2, one.process_id, False),
        (3, three.process_id, True),
        (3, two.process_id, False),
    ]
    await run(three, "SELECT pg_advisory_unlock_all()")
    await second
    await run(two, "SELECT pg_advisory_unlock_all()")
    await first


@given_by(play)
async def test_a_wait_that_is_given_up_leaves_nothing(_: Node, one: Session, two: Session, three: Session) -> None:
    await run(one, "SELECT pg_advisory_lock_shared(1)")
    await run(two, "SELECT pg_advisory_lock_shared(1)")
    waiting = await begin_waiting(two, "SELECT pg_advisory_lock(1)")
    behind = await begin_waiting(three, "SELECT pg_advisory_xact_lock_shared(1)")
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    await behind
    assert await run(three, HELD) == [
        (1, one.process_id, True),
        (1, two.process_id, True),
    ]
    # Granted in the very turn in which it is given up.
    waiting = await begin_waiting(two, "SELECT pg_advisory_lock(1)")
    await run(one, "SELECT pg_advisory_unlock_shared(1)")
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    assert await run(three, "SELECT pg_try_advisory_lock_shared(1)") == [(True,)]


@given_by(play)
async def test_a_lock_timeout_ends_the_wait(_: Node, one: Session, two: Session, three: Session) -> None:
    await run(one, "SELECT pg_advisory_lock(1)")
    await run(two, "SET lock_timeout = '10ms'")
    error = await failure(two, "SELECT pg_advisory_lock_shared(1)")
    assert error.sqlstate == "55P03"
    assert await run(one, "SELECT pg_advisory_unlock(1)") == [(True,)]
    assert await run(three, HELD) == []


@given_by(play)
async def test_databases_have_their_own_locks(node: Node, one: Session, two: Session, three: Session) -> None:
    await run(one, "CREATE DATABASE other")
    assert node.instance is not None
    far = Session(node.instance, user="shardforge", database="other")
    await run(one, "SELECT pg_advisory_lock(1)")
    assert await run(far, "SELECT pg_try_advisory_lock(1)") == [(True,)]
    shown = "SELECT datname FROM pg_locks JOIN pg_database d ON d.oid = database WHERE locktype = 'advisory'"
    assert sorted(await run(two, shown)) == [("other",), ("shardforge",)]
    await far.close()


@pytest.mark.interpreted
@given_by(play)
async def test_nothing_is_granted_where_another_node_may_serve(
    _: Node, one: Session, two: Session, three: Session, *, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def no_lease() -> None:
        raise ConsensusError("this node cannot reach a majority of the cluster")

    membership = one.instance.membership
    await run(one, "SELECT pg_advisory_lock(1)")
    waiting = await begin_waiting(two, "SELECT pg_advisory_lock(1)")
    with monkeypatch.context() as patch:
        patch.setattr(membership, "wait", no_lease)
        patch.setattr(membership, "held", lambda: False)
        for function in ("pg_advisory_lock", "pg_try_advisory_xact_lock_shared"):
            assert (await failure(three, f"SELECT {function}(2)")).sqlstate == "57P03"
        await run(one, "SELECT pg_advisory_unlock(1)")
        with pytest.raises(ConsensusError):
            await waiting
    assert await run(three, "SELECT pg_try_advisory_lock(2)") == [(True,)]


@given_by(play)
async def test_there_is_a_limit(
    _: Node, one: Session, two: Session, three: Session, *, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(advisory_table, "LOCKS_MAX", 2)
    await run(one, "SELECT pg_advisory_lock(1), pg_advisory_lock(2), pg_advisory_lock(1)")
    assert (await failure(two, "SELECT pg_try_advisory_lock(3)")).sqlstate == "53200"
    await run(one, "SELECT pg_advisory_unlock(2)")
    assert await run(two, "SELECT pg_try_advisory_lock(3)") == [(True,)]


async def test_a_holder_that_is_killed_lets_others_go_on(node: Node) -> None:
    host, port = node.address
    holder, waiter, judge = [
        await asyncpg.connect(host=host, port=port, user="shardforge", database="shardforge") for _ in range(3)
    ]
    assert node.instance is not None
    waits = node.instance.store.coordinator.waits
    await holder.execute("SELECT pg_advisory_lock(1)")
    waiting = asyncio.create_task(waiter.execute("SELECT pg_advisory_lock(1)"))
    await until(lambda: len(waits) == 1)
    await judge.fetchval("SELECT pg_terminate_backend($1)", holder.get_server_pid())
    await waiting
    waiting = asyncio.create_task(judge.execute("SELECT pg_advisory_lock(1)"))
    await until(lambda: len(waits) == 1)
    waiter.terminate()
    await waiting
    await judge.close()


@given_by(play)
async def test_the_next_holder_finds_the_temporary_tables_of_an_ended_session_gone(
    node: Node, one: Session, two: Session, three: Session
) -> None:
    leaving = session_of(node)
    await run(leaving, "CREATE TEMP TABLE scratch (n int)")
    await run(leaving, "SELECT pg_advisory_lock(1)")
    waiting = await begin_waiting(two, "SELECT pg_advisory_lock(1)")
    await leaving.close()
    await waiting
    assert await run(two, "SELECT count(*) FROM pg_class WHERE relname = 'scratch'") == [(0,)]
