"""When answers are sent, in which order, and what becomes of others while many are made."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from shardforge.node import Node
from shardforge.server.formats import LARGE_BYTES
from shardforge.server.pgwire import conversation
from shardforge.server.pgwire.delivery import Delivery
from shardforge.sql.session.session import Session
from tests.asynchronous import async_fixture
from tests.inprocess import running_node
from tests.peers import until
from tests.wire import FLUSH, SYNC, TRUSTING, Wire, bind, describe, execute, parse, query

node = async_fixture(lambda: running_node(TRUSTING))


def whole(sql: str) -> bytes:
    return parse(sql) + bind() + describe("P") + execute()


SLOW = whole("SELECT pg_sleep(60)") + SYNC


async def test_an_answer_does_not_wait_for_the_next_statement(node: Node) -> None:
    async with asyncio.timeout(20), await Wire.connect(node) as client:
        client.send(whole("SELECT 1"), SYNC, SLOW)
        assert await client.until(b"Z") == ["1", "2", "T", "D 1", "C SELECT 1", "Z I"]
        client.send(query("SELECT 2"))


async def test_nothing_is_sent_before_it_is_asked_for(node: Node) -> None:
    async with await Wire.connect(node) as client, await Wire.connect(node) as other:
        assert node.instance is not None
        sessions = node.instance.sessions.values()
        for number, wanted in enumerate((FLUSH, SYNC)):
            sql = f"SELECT {number}"
            client.send(whole(sql))
            await until(lambda sql=sql: any(session.query == sql for session in sessions))
            await other.ask(query("SELECT 2"))
            assert client.silent
            client.send(wanted)
            assert await client.take(5) == ["1", "2", "T", f"D {number}", "C SELECT 1"]
        assert await client.take(1) == ["Z I"]


async def test_nothing_comes_after_the_last_word(node: Node) -> None:
    async with await Wire.connect(node) as client:
        client.send(SLOW)
        (connection,) = node.server.connections
        talk = connection.conversation
        assert talk is not None
        await until(lambda: talk.running)
        node.sessions.interrupt_session(talk.session, terminate=True)
        last = "FATAL 57P01 terminating connection due to administrator command"
        assert await client.rest() == ["1", "2", "T", last]


@pytest.mark.parametrize("sql", ["COMMIT", "DROP TABLE IF EXISTS nosuch"])
async def test_notices_come_before_their_statement_is_complete(node: Node, sql: str) -> None:
    async with await Wire.connect(node) as client:
        simple = await client.ask(query(f"{sql}; SELECT 1"))
        assert [answer[:1] for answer in simple] == ["N" if sql[0] == "D" else "W", "C", "T", "D", "C", "Z"]
        extended = await client.ask(parse(sql) + bind() + execute() + SYNC)
        assert extended == ["1", "2", *simple[:2], "Z I"]
        await client.ask(query("SET client_min_messages = error"))
        assert await client.ask(query(sql)) == [simple[1], "Z I"]


@pytest.mark.interpreted
@pytest.mark.parametrize("sent", [query("SELECT 2"), whole("SELECT 2") + SYNC])
async def test_a_mistake_of_ours_is_an_error_of_one_statement(
    node: Node, monkeypatch: pytest.MonkeyPatch, sent: bytes
) -> None:
    async with await Wire.connect(node) as client:

        async def broken(*_: Any, **__: Any) -> None:
            raise TypeError("no such thing")

        with monkeypatch.context() as patched:
            patched.setattr(Session, "try_run", lambda *_, **__: None)
            patched.setattr(Session, "run", broken)
            answers = await client.ask(sent)
        assert answers[-2:] == ["ERROR XX000 internal error: TypeError: no such thing", "Z I"]
        assert (await client.ask(sent))[-3:] == ["D 2", "C SELECT 1", "Z I"]


@pytest.mark.interpreted
@pytest.mark.parametrize("synced", [True, False])
async def test_a_long_pipeline_gives_others_their_turns(
    node: Node, monkeypatch: pytest.MonkeyPatch, synced: bool
) -> None:
    """By a clock on which each look at it takes a millisecond."""

    now = 0.0

    def passing() -> float:
        nonlocal now
        now += 0.001
        return now

    async with await Wire.connect(node) as client, await Wire.connect(node) as other:
        await client.ask(parse("SELECT 1", "one") + SYNC)
        monkeypatch.setattr(conversation, "perf_counter", passing)
        for connection in node.server.connections:
            monkeypatch.setattr(connection.conversation, "_now_ns", lambda: round(passing() * 1e9))
        one = bind("", "one") + execute() + SYNC * synced
        client.send(one * 500, SYNC)
        await other.ask(query("SELECT 2"))
        assert 0 < now < 0.25, "500 statements take a second"
        for _ in range(500 * synced + 1):
            await client.until(b"Z")
        assert now > 0.5
        monkeypatch.undo()


@pytest.mark.interpreted
async def test_a_cancellation_between_the_statements_of_a_pipeline_ends_it(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(conversation, "SLICE_NS", 1)
    async with await Wire.connect(node) as client:
        await client.ask(query("CREATE TABLE t (id int PRIMARY KEY)"))
        await client.ask(parse("INSERT INTO t VALUES ($1)", "add") + SYNC)
        (connection,) = node.server.connections
        client.send(*[bind("", "add", [b"%d" % number]) + execute() for number in range(1000)], SYNC)
        session = connection.conversation.session
        await until(lambda: session.open_transaction is not None and len(session.open_transaction.writes.values) > 9)
        assert not connection.conversation.running
        connection.sessions.interrupt_session(session, False)
        assert (await client.until(b"Z"))[-2:] == ["ERROR 57014 canceling statement due to user request", "Z I"]
        assert "D 0" in await client.ask(query("SELECT count(*) FROM t"))


async def test_a_large_message_keeps_its_place(node: Node) -> None:
    """A thread puts it together; what comes meanwhile waits behind it."""
    async with await Wire.connect(node) as client:
        length = parse("SELECT length($1)", "", [25]) + bind("", "", [b"x" * (LARGE_BYTES + 1)])
        client.send(length, execute(), SYNC, query("SELECT 2"))
        client.send(query("SELECT 3"))
        one = ["1", "2", f"D {LARGE_BYTES + 1}", "C SELECT 1", "Z I"]
        assert await client.take(5) == one
        assert await client.take(8) == ["T", "D 2", "C SELECT 1", "Z I", "T", "D 3", "C SELECT 1", "Z I"]


async def test_a_routine_is_heard_before_it_ends(node: Node) -> None:
    body = "BEGIN RAISE NOTICE 'begun'; PERFORM pg_advisory_lock(1); RAISE NOTICE 'done'; END"
    async with asyncio.timeout(20), await Wire.connect(node) as client, await Wire.connect(node) as other:
        await other.ask(query("SELECT pg_advisory_lock(1)"))
        client.send(query(f"DO $${body}$$"))
        assert await client.take(1) == ["NOTICE 00000 begun"]
        await other.ask(query("SELECT pg_advisory_unlock(1)"))
        assert await client.until(b"Z") == ["NOTICE 00000 done", "C DO", "Z I"]


async def test_a_notice_is_sent_before_its_statement_waits(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Delivery, "wake", lambda _: None)  # another session may ask before the loop's next pass
    body = "BEGIN RAISE NOTICE 'begun'; PERFORM pg_advisory_lock(1); END"
    async with asyncio.timeout(20), await Wire.connect(node) as client, await Wire.connect(node) as other:
        await other.ask(query("SELECT pg_advisory_lock(1)"))
        client.send(query(f"DO $${body}$$"))
        assert await client.take(1) == ["NOTICE 00000 begun"]
