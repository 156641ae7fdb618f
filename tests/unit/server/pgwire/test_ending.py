"""What a connection is told of its commits is true: not before they have ended, also when its node ceases to serve."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.errors import TransactionError
from shardforge.node import Node
from shardforge.sql.session.session import Session
from shardforge.txn.commit import CommitProcess
from tests.inprocess import run as run_sql
from tests.inprocess import session_of
from tests.peers import until
from tests.wire import connect


@pytest.mark.interpreted
async def test_nothing_is_acknowledged_before_its_commit_has_ended(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Execute and Sync come together: the Sync meets a session whose commit has begun, and is not settled."""

    client = await connect(node)
    await client.execute("CREATE TABLE t (id int PRIMARY KEY)")
    insert = await client.prepare("INSERT INTO t VALUES ($1), (2)")
    held: list[CommitProcess] = []
    monkeypatch.setattr(CommitProcess, "begin", lambda process: held.append(process))
    told = asyncio.create_task(insert.fetch(1))
    await until(lambda: held)
    monkeypatch.undo()
    other = await connect(node)
    assert await other.fetchval("SELECT count(*) FROM t") == 0
    assert not told.done()
    for process in held:
        process.begin()
    await told
    assert await other.fetchval("SELECT count(*) FROM t") == 2
    await other.close()
    await client.close()


async def test_no_commit_is_told_wrongly(node: Node) -> None:
    sessions, instance = node.sessions, node.instance
    assert instance is not None
    first = await connect(node)
    await first.execute("CREATE TABLE t (id serial PRIMARY KEY, n int)")
    await first.close()
    committed = 0
    for moment in range(60):
        clients = [await connect(node) for _ in range(3)]
        sql = "INSERT INTO t (n) VALUES (0)"
        tasks = [asyncio.create_task(client.execute(sql)) for client in clients]
        for _ in range(moment % 20):
            await asyncio.sleep(0)
        await sessions.end_incarnation(TransactionError("another node leads", "57P01"))
        told = await asyncio.gather(*tasks, return_exceptions=True)
        sessions.serve(instance)
        for client in clients:
            client.terminate()
        unknown = [o for o in told if getattr(o, "sqlstate", "") == "40003"]
        done = committed + sum(not isinstance(one, BaseException) for one in told)
        session = session_of(node)
        ((committed,),) = await run_sql(session, "SELECT count(*) FROM t")
        await session.close()
        assert done <= committed <= done + len(unknown)


async def test_a_connection_that_waits_for_a_lock_ends_too(node: Node, session: Session) -> None:
    await run_sql(session, "CREATE TABLE t (id int PRIMARY KEY)")
    await run_sql(session, "INSERT INTO t VALUES (1)")
    session.begin_block()
    await run_sql(session, "DELETE FROM t")
    client = await connect(node)
    waiting = asyncio.create_task(client.execute("DELETE FROM t"))
    connections = node.server.connections
    await until(lambda: any(c.conversation and c.conversation.running for c in connections))
    await node.sessions.end_incarnation(TransactionError("another node leads", "57P01"))
    (error,) = await asyncio.gather(waiting, return_exceptions=True)
    assert "another node leads" in str(error)
    await session.close()
