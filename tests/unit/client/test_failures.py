"""What a call says, and leaves behind, when its connection or its time ends."""

import asyncio
import os
import socket
from contextlib import asynccontextmanager, closing
from dataclasses import replace

import pytest

from shardforge.client import connect_async, pool
from shardforge.client.calls import Target
from tests.grpc_node import failure, row_locked, waiting
from tests.inprocess import MEMORY, running_node
from tests.peers import Authority, until


@asynccontextmanager
async def listening(serve):
    tasks = []

    def accept(reader, writer):
        tasks.append(asyncio.create_task(serve(reader, writer)))
        tasks[-1].add_done_callback(lambda _: writer.close())

    async with await asyncio.start_server(accept, "127.0.0.1", 0) as server:
        try:
            yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


class Relay:
    """Passes bytes on. While `losses` are left, a client's message is answered by the end of its connection."""

    def __init__(self, node):
        self.node, self.losses = node, 0

    async def serve(self, reader, writer):
        answers, requests = await asyncio.open_connection(*self.node.address)

        async def answer():
            while data := await answers.read(1 << 16):
                writer.write(data)

        answering = asyncio.create_task(answer())
        try:
            while (data := await reader.read(1 << 16)) and not self.losses:
                requests.write(data)
            self.losses -= bool(data)
        finally:
            answering.cancel()
            requests.close()


@pytest.mark.parametrize("end", ["cancel", "timeout", "close", "pg_terminate_backend", "pg_cancel_backend"])
@pytest.mark.parametrize("method", ["execute", "transaction"])
async def test_a_call_that_is_ended_is_rolled_back(node, method, end):
    async with connect_async(node.advertised) as client, connect_async(node.advertised) as other:
        async with row_locked(node, client):
            await other.execute("SELECT 1")
            work = "UPDATE t SET n = 5" if method == "execute" else ["UPDATE t SET n = 5"]
            task = asyncio.create_task(getattr(other, method)(work, timeout=0.2 if end == "timeout" else None))
            await until(lambda: waiting(node) or task.done())
            if end == "cancel":
                task.cancel()
            elif end == "close":
                await other.close()
            elif end != "timeout":
                await client.execute(f"SELECT {end}(pid) FROM pg_stat_activity WHERE query = 'UPDATE t SET n = 5'")
            (error,) = await asyncio.gather(task, return_exceptions=True)
            expected = {"cancel": None, "pg_terminate_backend": "57P01", "pg_cancel_backend": "57014"}.get(end, "08007")
            assert getattr(error, "sqlstate", None) == expected
            await until(lambda: not waiting(node))
        assert (await client.execute("SELECT n FROM t FOR UPDATE")).rows == [(0,)]


async def test_a_timeout_rolls_back_although_a_forked_process_holds_the_socket(node):
    async with connect_async(node.advertised) as client, connect_async(node.advertised) as other:
        async with row_locked(node, client):
            await other.execute("SELECT 1")
            inherited = os.dup(other._pool._idle[0].connection.socket)
            with socket.socket(fileno=inherited):
                assert (await failure(other.execute("UPDATE t SET n = 5", timeout=0.2))).sqlstate == "08007"
                await until(lambda: not waiting(node))
        assert (await client.execute("SELECT n FROM t FOR UPDATE")).rows == [(0,)]


@pytest.mark.parametrize("is_noticed", [True, False])
async def test_a_session_that_the_node_has_ended_is_replaced(node, monkeypatch, is_noticed):
    async with connect_async(node.advertised) as client:
        await client.execute("CREATE TABLE t (n int)")
        ((session, connection),) = node.sessions.clients.items()
        node.sessions.interrupt_session(session, terminate=True)
        await connection.closed
        if not is_noticed:  # the end crosses the call
            monkeypatch.setattr(pool, "is_ready", lambda *_: False)
        await client.execute("INSERT INTO t VALUES (1)")
        assert (await client.execute("TABLE t")).rows == [(1,)]


async def test_a_connection_that_was_lost_while_idle_is_no_unknown_outcome(node, monkeypatch):
    relay = Relay(node)
    async with listening(relay.serve) as address, connect_async(address) as client:
        await client.execute("SELECT 1")
        relay.losses = 1
        monkeypatch.setattr(pool, "IDLE_SECONDS", 0)
        assert (await client.execute("SELECT 2")).rows == [(2,)]
        relay.losses = 1
        monkeypatch.setattr(pool, "IDLE_SECONDS", 1000)
        assert (await failure(client.execute("SELECT 3"))).sqlstate == "08007"


async def test_the_first_address_that_answers_is_used():
    unknown = "x" * 70 + ".invalid:1"  # too long a label for DNS to be asked
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        dead = f"{unknown},127.0.0.1:{closed.getsockname()[1]}"
        async with running_node() as spare:
            async with running_node() as first:
                client = connect_async(f"{dead},{first.advertised},{spare.advertised}")
                assert (await client.execute("SELECT inet_server_port()")).rows == [(first.address[1],)]
            async with client:
                assert (await client.execute("SELECT inet_server_port()")).rows == [(spare.address[1],)]
        for address in (unknown, dead):
            async with connect_async(address) as client:
                assert (await failure(client.execute("SELECT 1"))).sqlstate == "08001"


async def test_a_frozen_node_is_passed_over(node, monkeypatch):
    """Its kernel still accepts connections."""
    monkeypatch.setattr(pool, "SILENCE_SECONDS", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        async with connect_async(f"127.0.0.1:{frozen.getsockname()[1]},{node.advertised}") as client:
            assert (await client.execute("SELECT 1", timeout=10)).rows == [(1,)]


async def test_a_slow_node_gets_more_time_if_no_other_serves(node, monkeypatch):
    monkeypatch.setattr(pool, "SILENCE_SECONDS", 0)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        async with connect_async(f"{node.advertised},127.0.0.1:{closed.getsockname()[1]}") as client:
            assert (await client.execute("SELECT 1")).rows == [(1,)]


async def test_a_server_that_ignores_the_options_of_the_login_gets_no_statement():
    """A pooler may drop them, and with them the call's settings."""
    heard = asyncio.Future()

    async def serve(reader, writer):
        await reader.readexactly(int.from_bytes(await reader.readexactly(4)) - 4)
        writer.write(b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I")
        heard.set_result(await reader.read(1 << 16))

    async with listening(serve) as address, connect_async(address) as client:
        error = await failure(client.execute("DELETE FROM t", settings={"search_path": "tenant"}))
        assert (error.sqlstate, b"DELETE" in await heard) == ("08004", False)


async def test_calls_beyond_max_connections_wait_for_the_connections_of_their_client():
    config = replace(MEMORY, sql=replace(MEMORY.sql, max_connections=8))
    async with running_node(config) as node, connect_async(node.advertised) as client:
        await client.execute("CREATE TABLE t (id int PRIMARY KEY)")
        calls = [client.execute("INSERT INTO t VALUES ($1)", [key]) for key in range(50)]
        calls += [client.transaction([("INSERT INTO t VALUES ($1)", [key])]) for key in range(50, 100)]
        done = await asyncio.gather(*calls, return_exceptions=True)
        assert [error for error in done if isinstance(error, Exception)] == []
        assert (await client.execute("SELECT count(*) FROM t")).rows == [(100,)]


async def test_a_closed_client_opens_no_connection(node):
    async with connect_async(node.advertised) as client:
        pass
    for call in (client.execute("SELECT 1"), client.status()):
        assert (await failure(call)).sqlstate == "08003"
    assert node.telemetry.connections_total == 0


async def test_an_operation_at_a_name_that_does_not_resolve_was_not_sent():
    class Resolver(asyncio.DatagramProtocol):
        def datagram_received(self, query, asker):
            question = query[12 : query.index(0, 12) + 5]
            dns.sendto(query[:2] + b"\x81\x83\0\1" + bytes(6) + question, asker)  # NXDOMAIN

    dns, _ = await asyncio.get_running_loop().create_datagram_endpoint(Resolver, ("127.0.0.1", 0))
    with closing(dns):
        async with connect_async(f"dns://127.0.0.1:{dns.get_extra_info('sockname')[1]}/gone.invalid:1") as client:
            assert (await failure(client.status())).sqlstate == "08001"


@pytest.mark.parametrize(("request_code", "is_loopback"), [(3, True), (5, True), (0, False)])
async def test_a_false_server_gets_neither_the_password_nor_the_statement(monkeypatch, request_code, is_loopback):
    """It asks for the password in clear, or for MD5, or lets the client in without a proof."""
    monkeypatch.setattr(Target, "is_loopback", is_loopback)
    monkeypatch.setenv("PGREQUIREAUTH", "password,md5")  # meant for another server
    heard = asyncio.Future()

    async def serve(reader, writer):
        await reader.readexactly(int.from_bytes(await reader.readexactly(4)) - 4)
        body = request_code.to_bytes(4) + b"salt" * (request_code == 5)
        writer.write(b"R" + (len(body) + 4).to_bytes(4) + body + b"Z\0\0\0\x05I")
        heard.set_result(await reader.read(1 << 16))

    async with listening(serve) as address, connect_async(address, password="secret") as client:
        assert (await failure(client.execute("SELECT 1"))).sqlstate == "28000"
        assert await heard == b""


async def test_beyond_loopback_a_trusting_node_proves_that_it_knows_the_password(node, monkeypatch):
    async with connect_async(node.advertised) as client:
        await client.execute("CREATE USER ann PASSWORD 'right'")
    monkeypatch.setattr(Target, "is_loopback", False)
    async with connect_async(node.advertised, user="ann", password="right", database="shardforge") as client:
        assert (await client.execute("SELECT current_user")).rows == [("ann",)]
    async with connect_async(node.advertised, user="ann", password="wrong", database="shardforge") as client:
        assert (await failure(client.execute("SELECT 1"))).sqlstate == "28P01"


async def test_tls_verifies_the_node_and_shows_the_clients_certificate(tmp_path, monkeypatch):
    authority, stranger = Authority(tmp_path), Authority(tmp_path, "stranger")
    certificate, key = map(str, authority.certificate("server"))
    own, own_key = authority.certificate("shardforge")
    own_key.chmod(0o600)
    rules = "hostssl all all all cert"
    security = replace(
        MEMORY.security, tls_certificate=certificate, tls_key=key, tls_client_ca=str(authority.path), rules=rules
    )
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.path))
    async with running_node(replace(MEMORY, security=security)) as node:
        url = f"postgresql://{node.advertised}?sslcert={own}&sslkey={own_key}"
        for tls in (authority.path, True):
            async with connect_async(url, tls=tls) as client:
                assert (await client.execute("SELECT current_user")).rows == [("shardforge",)]
        for address, tls, sqlstate in ((url, stranger.path, "08001"), (node.advertised, True, "28000")):
            async with connect_async(address, tls=tls) as client:
                assert (await failure(client.execute("SELECT 1"))).sqlstate == sqlstate
