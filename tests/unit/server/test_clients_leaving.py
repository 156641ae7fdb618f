"""Clients that leave, in whatever state and at whatever moment: nothing of theirs stays, nor a complaint."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

import pytest

from shardforge.errors import ConsensusError, serialization_failure
from shardforge.node import Node
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.resources import temporary
from shardforge.txn.commit import CommitProcess
from shardforge.txn.transaction import Transaction
from tests.grpc_node import check
from tests.grpc_sql import Rpc
from tests.inprocess import open_feeds, running_node, session_of
from tests.inprocess import run as run_sql
from tests.peers import run, until
from tests.wire import FLUSH, TERMINATE, TRUSTING, Wire, bind, execute, message, parse, query

ROWS = message(b"d", b"1\n2\n")
STATES: dict[str, tuple[list[str], bytes]] = {
    "with temporary objects": (
        ["CREATE TEMP TABLE x (a int)", "CREATE TEMP VIEW v AS SELECT 1 a", "CREATE TEMP SEQUENCE s"],
        b"",
    ),
    "with temporary tables and settings that forbid to drop them": (
        [
            "CREATE TEMP TABLE x AS SELECT 1 a",
            "SET default_transaction_isolation = 'serializable'",
            "SET default_transaction_read_only = on",
        ],
        b"",
    ),
    "amid an insert": ([], query("INSERT INTO t SELECT g FROM generate_series(1, 300) g")),
    "amid a commit": (["BEGIN", "INSERT INTO t VALUES (1)"], query("COMMIT")),
    "amid DDL": ([], query("CREATE TABLE IF NOT EXISTS n (a int PRIMARY KEY, b text)")),
    "amid DDL of a temporary table": ([], query("CREATE TEMP TABLE n AS SELECT 1 a")),
    "amid an index": ([], query("CREATE INDEX ON t (a)")),
    "amid COPY FROM": ([], query("COPY t FROM STDIN") + ROWS),
    "at the end of COPY FROM": ([], query("COPY t FROM STDIN") + ROWS + message(b"c")),
    "amid COPY TO": ([], query("COPY (SELECT g FROM generate_series(1, 20000) g) TO STDOUT")),
    "amid a change feed": ([], query("COPY t TO STDOUT (CHANGEFEED, INITIAL_SCAN)")),
    "with a channel": (["LISTEN c"], query("NOTIFY c")),
    "with advisory locks": (["SELECT pg_advisory_lock(1)", "BEGIN", "SELECT pg_advisory_xact_lock(2)"], b""),
    "with a cursor": (["BEGIN", "DECLARE c CURSOR FOR SELECT * FROM t", "FETCH 1 FROM c"], query("FETCH ALL FROM c")),
    "with a portal": (
        ["BEGIN"],
        parse("SELECT generate_series(1, 9)") + bind() + execute(rows=2) + FLUSH,
    ),
}


def left_behind(instance: Instance) -> list[str]:
    """What there is that belongs to no session of ours."""
    coordinator, catalog = instance.store.coordinator, instance.catalog
    current = catalog.current("shardforge")
    objects = [one for one in [*current.relations(), *current.schemas()] if getattr(one, "temporary_session", 0)]
    found = {
        "sessions": instance.sessions,
        "temporary objects": objects,
        "table locks": list(catalog.locks.held()),
        "row locks": [shard for shard in coordinator.router.shards if len(shard.leader.locks)],
        "transactions": coordinator.active,
        "snapshots": len(coordinator.snapshots),
        "followers of commits": open_feeds(coordinator),
        "advisory locks": len(instance.advisory),
        "channels": instance.channels._listeners,
    }
    return [what for what, there in found.items() if there]


def terminate(client: Wire) -> None:
    client.writer.write(TERMINATE)
    client.writer.close()


@pytest.mark.parametrize("leave", [terminate, lambda client: client.writer.transport.abort()], ids=["goodbye", "gone"])
def test_nothing_is_left_of_a_client(leave: Callable[[Wire], None], caplog: pytest.LogCaptureFixture) -> None:
    async def whole() -> None:
        async with running_node(TRUSTING) as node:
            assert node.instance is not None
            session = session_of(node)
            await run_sql(session, "CREATE TABLE t (a int)")
            await session.close()
            for state, (before, last) in STATES.items():
                for turns in range(0, 36, 4):
                    client = await Wire.connect(node)
                    for sql in before:
                        client.writer.write(query(sql))
                        await client.until(b"Z")
                    client.writer.write(last)
                    for _ in range(turns):
                        await asyncio.sleep(0)
                    leave(client)
                try:
                    async with asyncio.timeout(5):
                        await until(lambda: not left_behind(node.instance))
                except TimeoutError:
                    pytest.fail(f"{left_behind(node.instance)} left of a client that went {state}")

    with caplog.at_level(logging.WARNING):
        run("uvloop", whole)
    complaints = [record.getMessage() for record in caplog.records]
    assert [text for text in complaints if "COPY" not in text and "synchronization" not in text] == []


def test_nothing_is_left_of_a_call(caplog: pytest.LogCaptureFixture) -> None:
    async def body(node: Node, client: Rpc) -> None:
        assert node.instance is not None
        await client.execute("CREATE TABLE t (a int)")
        for sql in ("INSERT INTO t VALUES (1)", "CREATE TEMP TABLE x AS SELECT 1 a", "CREATE INDEX ON t (a)"):
            for turns in range(0, 60, 4):
                call = asyncio.create_task(client.execute(sql))
                for _ in range(turns):
                    await asyncio.sleep(0)
                call.cancel()
                await asyncio.gather(call, return_exceptions=True)
            await until(lambda: not left_behind(node.instance))

    with caplog.at_level(logging.WARNING):
        check(body)
    # grpcio may hand over a cancelled call only while the node stops.
    assert [record for record in caplog.records if "due to server stop" not in record.getMessage()] == []


@pytest.mark.interpreted
async def test_a_commit_that_is_cancelled_is_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    """As PostgreSQL does: what cancels a COMMIT comes too late for it, and hits the statement after it."""

    async with running_node(TRUSTING) as node:
        instance = node.instance
        assert instance is not None
        client = await Wire.connect(node)
        (served,) = instance.sessions.values()
        session = session_of(node)
        await run_sql(session, "CREATE TABLE t (a int PRIMARY KEY)")
        begin = CommitProcess.begin

        def cancelled(process: CommitProcess) -> None:
            asyncio.get_running_loop().call_soon(instance.interrupt_session, served, False)
            begin(process)

        monkeypatch.setattr(CommitProcess, "begin", cancelled)
        client.writer.write(query("BEGIN; INSERT INTO t VALUES (1); COMMIT; SELECT pg_sleep(60)"))
        tags = [await client.read() for _ in range(4)]
        monkeypatch.undo()
        assert [body.split(b"\0")[0] for _, body in tags[:3]] == [b"BEGIN", b"INSERT 0 1", b"COMMIT"]
        assert b"C57014" in tags[3][1]
        assert await run_sql(session, "SELECT count(*) FROM t") == [(1,)]
        client.writer.write(TERMINATE)
        await client.rest()
        await session.close()


@pytest.mark.interpreted
async def test_temporary_tables_that_cannot_be_dropped_now_are_dropped_later(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(temporary, "PAUSE_SECONDS", 0)
    failures = [serialization_failure(), ConsensusError("no leader")]
    commit = Transaction.commit

    async def failing(transaction: Transaction) -> None:
        if failures:
            raise failures.pop()
        await commit(transaction)

    async with running_node() as node:
        assert node.instance is not None
        session = session_of(node)
        await run_sql(session, "CREATE TEMP TABLE x (a int)")
        monkeypatch.setattr(Transaction, "commit", failing)
        await session.close()
        await until(lambda: not left_behind(node.instance))
        assert not failures
