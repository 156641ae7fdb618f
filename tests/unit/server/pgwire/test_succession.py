"""Clients of a node that ceases to lead go on at the next leader: here, at the same node when it leads again."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import asyncpg
import pytest

from shardforge.node import Node
from shardforge.server.sessions import TermEndedError
from shardforge.txn.lease import LeaseLostError
from tests.inprocess import running_node
from tests.peers import until
from tests.wire import FLUSH, SYNC, TERMINATE, Wire, bind, close, execute, parse, query, with_node

ENDED = TermEndedError("another node leads", "57P01")
LOST = "ERROR 40001 the node that led the cluster was lost"


async def lead_anew(node: Node, patience: float = 0.0) -> None:
    """End the leader term, and begin another one."""
    instance = node.instance
    assert instance is not None
    await node.sessions.end_term(ENDED, patience)
    assert all(session.instance is not instance for session in node.sessions.clients), "none outlives its leader term"
    node.sessions.serve(instance)


@asynccontextmanager
async def with_client() -> AsyncIterator[tuple[Node, Any]]:
    async with running_node() as node:
        host, port = node.address
        client = await asyncpg.connect(host=host, port=port, user="shardforge", database="shardforge")
        await client.execute("CREATE TABLE t (id int PRIMARY KEY, v int)")
        await client.execute("INSERT INTO t VALUES (1, 10), (2, 20)")
        yield node, client
        await client.close()


async def test_a_client_at_rest_notices_nothing() -> None:
    async with with_client() as (node, client):
        statement = await client.prepare("SELECT v FROM t WHERE id = $1")
        assert await statement.fetchval(1) == 10
        await client.execute("SET application_name = 'mine'; SET statement_timeout = '7s'")
        for _ in range(2):
            await lead_anew(node)
            assert await statement.fetchval(2) == 20
            assert await client.fetchval("SHOW application_name") == "mine"
            assert await client.fetchval("SHOW statement_timeout") == "7s"
            assert await client.execute("UPDATE t SET v = v + 1 WHERE id = 1") == "UPDATE 1"
        assert await statement.fetchval(1) == 12


async def test_a_client_waits_while_nobody_leads() -> None:
    async with with_client() as (node, client):
        instance = node.instance
        assert instance is not None
        await node.sessions.end_term(ENDED)
        waiting = asyncio.ensure_future(client.fetchval("SELECT v FROM t WHERE id = 1"))
        await until(lambda: bool(node.sessions._waiting))
        assert not waiting.done()
        node.sessions.serve(instance)
        assert await waiting == 10


async def test_no_client_goes_on_where_only_the_past_is_read() -> None:
    async with with_client() as (node, client):
        instance = node.instance
        assert instance is not None
        await node.sessions.end_term(ENDED)
        instance.standby = 1
        node.sessions.serve(instance)
        with pytest.raises(asyncpg.ConnectionDoesNotExistError):
            await client.fetchval("SELECT v FROM t WHERE id = 1")
        instance.standby = 0


async def test_transactions_have_time_to_end_and_none_begins() -> None:
    async with with_client() as (node, client):
        host, port = node.address
        other = await asyncpg.connect(host=host, port=port, user="shardforge", database="shardforge")
        async with client.transaction():
            await client.execute("UPDATE t SET v = 11 WHERE id = 1")
            ending = asyncio.ensure_future(lead_anew(node, patience=60))
            await until(lambda: not node.sessions.serves)
            waiting = asyncio.ensure_future(other.fetchval("SELECT v FROM t WHERE id = 1"))
            await client.execute("UPDATE t SET v = 21 WHERE id = 2")
            assert not waiting.done()
        await ending
        assert await waiting == 11
        assert await client.fetchval("SELECT sum(v) FROM t") == 32
        await other.close()


async def test_a_transaction_that_does_not_end_is_lost() -> None:
    async with with_client() as (node, client):
        await client.execute("BEGIN; UPDATE t SET v = 0; SET application_name = 'lost'")
        await lead_anew(node, patience=0.01)
        with pytest.raises(asyncpg.SerializationError):
            await client.execute("UPDATE t SET v = 1")
        with pytest.raises(asyncpg.InFailedSQLTransactionError):
            await client.execute("UPDATE t SET v = 1")
        await client.execute("ROLLBACK")
        assert await client.fetchval("SELECT sum(v) FROM t") == 30
        assert await client.fetchval("SHOW application_name") == ""
        await client.execute("BEGIN; UPDATE t SET v = 0")
        await lead_anew(node)
        await client.execute("ROLLBACK")  # which is all that it wants: no error
        assert await client.fetchval("SELECT sum(v) FROM t") == 30


@pytest.mark.interpreted
async def test_a_statement_that_finds_the_lease_lost_is_to_be_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    async with with_client() as (node, client):
        instance = node.instance
        assert instance is not None
        oracle = instance.store.coordinator.oracle

        async def lost() -> None:
            raise LeaseLostError("this node does not lead the cluster any more")

        with monkeypatch.context() as patches:
            patches.setattr(oracle, "try_next", lambda: None)
            patches.setattr(oracle, "next", lost)
            with pytest.raises(asyncpg.SerializationError):
                await client.fetchval("SELECT sum(v) FROM t")
        assert await client.fetchval("SELECT sum(v) FROM t") == 30


async def test_a_statement_that_waits_for_a_lock_is_to_be_retried() -> None:
    async with with_client() as (node, client):
        host, port = node.address
        blocker = await asyncpg.connect(host=host, port=port, user="shardforge", database="shardforge")
        await blocker.execute("BEGIN; DELETE FROM t")
        waiting = asyncio.ensure_future(client.execute("UPDATE t SET v = 5 WHERE id = 1"))
        connections = node.server.connections  # type: ignore[union-attr]
        await until(lambda: any(one.conversation and one.conversation.running for one in connections))
        await lead_anew(node)
        with pytest.raises(asyncpg.SerializationError):
            await waiting
        assert await client.execute("UPDATE t SET v = 5 WHERE id = 1") == "UPDATE 1"
        await blocker.close()


async def test_a_session_that_listens_ends() -> None:
    async with with_client() as (node, client):
        await client.execute("LISTEN news")
        await lead_anew(node)
        await until(client.is_closed)


async def test_a_client_keeps_what_it_has_when_its_own_node_leads_again() -> None:
    async with with_client() as (node, client):
        await client.execute("CREATE TEMP TABLE t AS SELECT 5 AS v; SELECT pg_advisory_lock(1)")
        await client.execute("PREPARE mine AS SELECT v FROM t")
        for _ in range(2):
            assert node.serving is not None
            leading, before = node.serving.leading, node.instance
            await leading.give_way(node.id, 0)
            leading.resume()
            assert await client.fetchval("EXECUTE mine") == 5
            assert await client.fetchval("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'") == 1
            assert node.instance is not before


def test_a_batch_is_answered_as_a_whole_or_fails() -> None:
    async def test(node: Node) -> None:
        async with await Wire.connect(node) as client:
            await client.ask(parse("SELECT 1", "one"), parse("", "none"), SYNC)
            client.send(parse("SELECT 2"), bind(), FLUSH)
            assert await client.take(2) == ["1", "2"]
            await lead_anew(node)
            assert await client.ask(execute(), SYNC) == [LOST, "Z I"]
            await lead_anew(node)
            assert await client.ask(parse("SELECT 3", "one"), SYNC) == [
                'ERROR 42P05 prepared statement "one" already exists',
                "Z I",
            ]
            assert await client.ask(bind(statement="none"), execute(), SYNC) == ["2", "I", "Z I"]
            assert await client.ask(bind(statement="one"), execute(), SYNC) == ["2", "D 1", "C SELECT 1", "Z I"]
            await lead_anew(node)
            assert await client.ask(close("S", "one"), parse("SELECT 3", "one"), SYNC) == ["3", "1", "Z I"]
            client.send(parse("SELECT wrong"), FLUSH)
            assert (await client.take(1))[0].startswith("ERROR 42703")
            await lead_anew(node)
            assert await client.ask(parse("SELECT 4"), SYNC, query("SELECT 5")) == ["Z I"]
            assert await client.until(b"Z") == ["T", "D 5", "C SELECT 1", "Z I"]
            await lead_anew(node)
            client.send(TERMINATE)
            assert await client.rest() == []

    with_node(test)


def test_a_client_cancels_with_the_key_that_it_was_given_first() -> None:
    async def test(node: Node) -> None:
        async with await Wire.connect(node) as client:
            number, key = next(
                (int.from_bytes(body[:4], "big"), body[4:]) for kind, body in client.greeting if kind == b"K"
            )
            await lead_anew(node)
            client.send(query("SELECT pg_sleep(60)"))
            instance = node.instance
            assert instance is not None
            await until(lambda: any("pg_sleep" in session.query for session in instance.sessions.values()))
            assert node.sessions.cancel(number, key)
            assert await client.until(b"Z") == ["T", "ERROR 57014 canceling statement due to user request", "Z I"]

    with_node(test)


async def test_a_block_that_has_only_begun_goes_on() -> None:
    async with with_client() as (node, client):
        for _ in range(2):  # as a client of the node that led, and of one that did not
            await client.execute("BEGIN")
            await lead_anew(node, patience=60)
            await client.execute("UPDATE t SET v = v + 1 WHERE id = 1")
            await client.execute("INSERT INTO t VALUES (9, 9)")
            await client.execute("ROLLBACK")
        await client.execute("BEGIN")
        await lead_anew(node)
        await client.execute("UPDATE t SET v = v + 1 WHERE id = 1")
        await client.execute("COMMIT")
        assert await client.fetchval("SELECT sum(v) FROM t") == 31


async def test_after_a_first_change_of_the_leader_transactions_are_replayed() -> None:
    async with with_client() as (node, client):
        await lead_anew(node)
        await client.execute("BEGIN")
        await client.execute("INSERT INTO t VALUES (9, 9)")
        await lead_anew(node)
        await client.execute("INSERT INTO t VALUES (10, 9)")
        await client.execute("COMMIT")
        assert await client.fetchval("SELECT sum(v) FROM t") == 48
