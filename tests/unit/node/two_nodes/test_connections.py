"""Connections of clients to a node that leads no shard."""

from __future__ import annotations

import asyncio
import ssl
import struct
from dataclasses import replace
from pathlib import Path

import asyncpg
import psycopg
import pytest

from tests.inprocess import MEMORY
from tests.pairs import Pair, pair
from tests.peers import LOOPS, Authority, until

pytestmark = pytest.mark.parametrize("loop", LOOPS)


async def test_a_session_is_served_on_another_node(both: Pair, loop: str) -> None:
    client = await both.connect()
    await client.execute("CREATE TABLE t (a int PRIMARY KEY, b text)")
    rows = [(n, "x" * 200) for n in range(5000)]
    await client.copy_records_to_table("t", records=rows)
    assert [tuple(r) for r in await client.fetch("TABLE t ORDER BY a")] == rows
    with pytest.raises(asyncpg.DivisionByZeroError):
        await client.fetch("SELECT 1 / 0")
    [session] = both.other.server.sessions.instance.sessions.values()  # type: ignore[union-attr]
    assert session.origin.host == "127.0.0.1"
    await client.close()
    await until(lambda: not both.other.server.connections)


async def test_a_cancel_request_follows(both: Pair, loop: str) -> None:
    dsn = f"host=127.0.0.1 port={both.port} user=shardforge dbname=shardforge"
    async with await psycopg.AsyncConnection.connect(dsn, autocommit=True) as client:
        blocker = await both.connect()
        await blocker.execute("CREATE TABLE t (a int)")
        await blocker.execute("BEGIN; LOCK TABLE t")
        running = asyncio.ensure_future(client.execute("SELECT a FROM t"))
        sessions = both.other.server.sessions.instance.sessions  # type: ignore[union-attr]
        await until(lambda: any(session.lock_owner.waiting_for for session in sessions.values()))
        await client.cancel_safe()
        with pytest.raises(psycopg.errors.QueryCanceled):
            await running
        await blocker.close()


async def test_tls_ends_where_the_client_connected(loop: str, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    certificate, key = authority.certificate("server")
    security = replace(MEMORY.security, tls_certificate=str(certificate), tls_key=str(key))
    async with pair(replace(MEMORY, security=security)) as both:
        trusting = ssl.create_default_context(cafile=str(authority.path))
        client = await both.connect(ssl=trusting)
        assert await client.fetchval("SELECT length(repeat('x', 3000000))") == 3_000_000
        assert len(await client.fetchval("SELECT repeat('x', 3000000)")) == 3_000_000
        [connection] = both.other.server.connections
        assert connection.tls
        plain = await both.connect(ssl=False)
        assert sorted(c.tls for c in both.other.server.connections) == [False, True]
        listed = await plain.fetch("SELECT ssl, version, cipher LIKE 'TLS%', bits >= 128 FROM pg_stat_ssl ORDER BY 1")
        assert {tuple(row) for row in listed} == {(False, None, None, None), (True, "TLSv1.3", True, True)}
        await plain.close()
        await client.close()
        if psycopg.pq.version() >= 170000:
            dsn = f"host=127.0.0.1 port={both.port} user=shardforge dbname=shardforge sslmode=verify-full"
            dsn += f" sslnegotiation=direct sslrootcert={authority.path}"
            async with await psycopg.AsyncConnection.connect(dsn) as direct:
                assert direct.pgconn.ssl_in_use


def startup(user: str = "shardforge") -> bytes:
    """A start-up packet."""
    parameters = b"".join(text.encode() + b"\0" for text in ("user", user, "database", "shardforge", ""))
    return struct.pack("!II", 8 + len(parameters), 196608) + parameters


@pytest.mark.parametrize("cut", [0, 3, 14])
async def test_what_a_client_sends_ahead_is_answered(both: Pair, loop: str, cut: int) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", both.port)
    query = b"Q" + struct.pack("!I", 14) + b"SELECT 42\0"
    terminate = b"X\0\0\0\4"
    writer.write(startup() + query + query[:cut])
    await reader.readuntil(b"SELECT 1\0")
    writer.write(query[cut:] + terminate)
    assert (await reader.read()).count(b"SELECT 1\0") == 1
    writer.close()


async def test_a_stop_lets_statements_end_and_tells_who_is_idle(both: Pair, loop: str) -> None:
    idle, busy = await both.connect(), await both.connect()
    blocker = await both.connect()
    await busy.execute("CREATE TABLE t (a int)")
    await blocker.execute("BEGIN; LOCK TABLE t")
    waiting = asyncio.ensure_future(busy.fetch("SELECT 1 FROM t"))
    sessions = both.other.server.sessions.instance.sessions  # type: ignore[union-attr]
    await until(lambda: any(session.lock_owner.waiting_for for session in sessions.values()))
    draining = asyncio.ensure_future(both.other.server.drain(10))
    await until(idle.is_closed)
    assert not waiting.done()
    await blocker.execute("COMMIT")
    assert await waiting == []
    await draining
    assert busy.is_closed()


async def test_a_listener_is_told_through_another_node_and_stays_idle(both: Pair, loop: str) -> None:
    listener, sender = await both.connect(), await both.connect_to_leader()
    told: asyncio.Queue[str] = asyncio.Queue()
    await listener.add_listener("news", lambda *of: told.put_nowait(of[3]))
    for payload in ("first", "x" * 7999):
        await sender.execute(f"NOTIFY news, '{payload}'")
        assert await told.get() == payload
    draining = asyncio.ensure_future(both.other.server.drain(10))
    await until(listener.is_closed)
    await draining


async def test_a_client_waits_for_its_node_to_serve_and_then_is_told_to_try_again(both: Pair, loop: str) -> None:
    sessions = both.other.sessions
    instance, sessions.instance = sessions.instance, None
    connecting = asyncio.ensure_future(both.connect())
    await until(lambda: sessions._served is not None)
    sessions.serve(instance)
    assert await (await connecting).fetchval("SELECT 1") == 1
    sessions.instance, sessions.serving_seconds = None, 0.01
    with pytest.raises(asyncpg.CannotConnectNowError):
        await both.connect()
    sessions.serve(instance)
