"""Connections without a login share one budget, and a full budget shuts nobody out."""

from __future__ import annotations

import asyncio
import resource
import ssl
import struct
from contextlib import asynccontextmanager
from dataclasses import replace
from unittest.mock import Mock

import aiohttp
import asyncpg
import pytest

from shardforge.config.sections import AUTO_PORT
from shardforge.ids import NodeId
from shardforge.server import lobby as lobbies
from shardforge.server.grpc.unhandled import Unhandled
from shardforge.server.lobby import ALLOWANCE_BYTES, PLAIN_BYTES, Kind, Lobby
from shardforge.server.peer import frames
from shardforge.server.peer.codec import Hello
from shardforge.server.peer.opening import dial
from tests import http2
from tests.grpc_sql import Rpc
from tests.inprocess import MEMORY, run, running_node, session_of
from tests.peers import Authority, until
from tests.wire import FLUSH

MB = 1 << 20
SSL_REQUEST = struct.pack("!II", 8, 80877103)
STARTUP = struct.pack("!II", 25, 3 << 16) + b"user\0shardforge\0\0"


class Scene:
    """A lobby that admits ten connections, with a clock and ticks that the test moves."""

    def __init__(self, monkeypatch):
        self.now, self.started, self.closed, self.tickets = 0.0, [], [], {}
        monkeypatch.setattr(lobbies, "_now", lambda: self.now)
        self.lobby = Lobby(160 * MB)

    def come(self, name, kind=Kind.POSTGRES, host="a"):
        ticket = self.tickets[name] = self.lobby.enter(lambda: self.closed.append(name))
        self.lobby.request(ticket, kind, host, MB, lambda: self.started.append(name))
        return ticket

    def fill(self, count=10):
        return [self.come(number) for number in range(count)]

    def tick(self, seconds=lobbies.TICK_SECONDS):
        self.now += seconds
        self.lobby._make_room()
        self.lobby._admit()

    def pass_time(self, seconds):
        for _ in range(round(seconds / lobbies.TICK_SECONDS)):
            self.tick()


@pytest.fixture
def scene(monkeypatch):
    return Scene(monkeypatch)


async def test_nobody_is_evicted_while_nobody_waits(scene):
    scene.fill()
    scene.pass_time(30)
    assert (len(scene.started), scene.closed, scene.lobby.used) == (10, [], 10 * MB)


async def test_a_newcomer_replaces_the_connection_that_has_stalled_longest(scene):
    tickets = scene.fill()
    scene.come("new")
    scene.pass_time(1)
    tickets[0].advance()
    assert "new" not in scene.started
    scene.pass_time(1)
    assert (scene.closed, scene.started[-1], scene.lobby.used) == ([1], "new", 10 * MB)


async def test_a_login_makes_room_at_once(scene):
    tickets = scene.fill()
    scene.come("new")
    tickets[3].release()
    await asyncio.sleep(0)
    assert (scene.closed, scene.started[-1]) == ([], "new")


@pytest.mark.parametrize("behaviour", ["silent", "busy", "delayed"])
async def test_a_flood_that_comes_again_delays_a_client_of_its_address_for_a_bounded_time(scene, behaviour):
    scene.fill(200)
    scene.come("right")
    while "right" not in scene.started:
        assert scene.now < lobbies.QUEUE_SECONDS + 20 * (1 + lobbies.STEPS_MAX) * 0.45
        scene.tick()
        for name in scene.started[-10:]:
            scene.tickets[name].delays = behaviour == "delayed"
            if behaviour == "busy" and scene.now - scene.tickets[name].since > 0.3:
                scene.tickets[name].advance()
        while scene.closed:
            scene.come(scene.closed.pop())
        assert scene.lobby.used <= 10 * MB


async def test_other_addresses_and_protocols_do_not_wait_behind_a_flood(scene):
    scene.fill(200)
    scene.come("probe", Kind.HTTP)
    assert scene.started[-1] == "probe", "by its reserve"
    scene.come("elsewhere", host="b")
    scene.come("given up", Kind.PEER)
    for name in ("older", "newest"):
        scene.come(name, Kind.PEER)
    scene.tickets["given up"].release()
    scene.pass_time(1.6)
    assert {"elsewhere", "newest"} <= set(scene.started[:16])
    assert scene.started.index("newest") < [*scene.started, "older"].index("older")
    assert "probe" not in scene.closed


async def test_the_connections_of_an_address_keep_their_order_across_protocols(scene):
    scene.fill(30)
    scene.tick()
    for name in ("by the reserve", "behind all"):
        scene.come(name, Kind.GRPC)
    scene.tickets["by the reserve"].is_spared = True
    scene.pass_time(6)
    assert scene.started[-2:] == [29, "behind all"]


async def test_a_flood_of_peers_does_not_starve_older_connections_of_its_address(scene):
    """Peers are served newest first, so the oldest one never leaves the queue, and must not win every turn."""
    scene.fill()
    for number in range(20):
        scene.come(f"early peer {number}", Kind.PEER)
    scene.tick()
    scene.come("by the reserve").is_spared = True
    scene.come("client")
    for number in range(400):
        scene.come(f"late peer {number}", Kind.PEER)
        scene.tick()
    assert "client" in scene.started


async def test_a_blocked_event_loop_evicts_nobody(scene):
    scene.fill(20)
    for _ in range(lobbies.PATIENCE_TICKS - 1):
        scene.tick(10)
    assert scene.closed == []


async def test_a_connection_gets_the_result_of_its_first_hash_only(scene):
    ticket, *_ = scene.fill(400)
    async with ticket.hashing():
        scene.pass_time(8)
    assert 0 not in scene.closed
    async with ticket.hashing():
        scene.pass_time(2)
    assert 0 in scene.closed


async def test_a_first_call_is_not_evicted_while_the_calls_before_it_get_their_handlers(scene):
    flooding, right, *_ = scene.fill(400)
    calls = [Mock(tag=str(number), connection=Mock(ticket=flooding)) for number in range(40)]
    calls[20].connection.ticket = right
    unhandled = Unhandled()
    for number, call in enumerate(calls):
        unhandled.add(call, is_first=number in (0, 20))
    for call in calls[:20] + calls[21:]:
        assert 1 not in scene.closed or int(call.tag) > 20
        assert unhandled.take(call.tag) is call
        scene.pass_time(0.3)
    assert 1 in scene.closed, "later calls have passed it, so grpcio has refused it"


async def test_buffers_are_charged_beyond_the_allowance(scene):
    first, second, *_ = scene.fill()
    assert first.hold(ALLOWANCE_BYTES + 2 * MB)
    assert not second.hold(ALLOWANCE_BYTES + 1)
    assert second.hold(ALLOWANCE_BYTES)
    first.release()
    assert first.hold(1 << 40)
    assert scene.lobby.used == 9 * MB


# ---- at the ports of a node --------------------------------------------------------------------------


@asynccontextmanager
async def guarded(monkeypatch, tmp_path=None):
    """A node with a password, whose lobby has 8 MB. With a folder, it offers TLS."""
    monkeypatch.setattr(lobbies, "BYTES_MAX", 8 * MB)
    security = replace(MEMORY.security, authentication="scram-sha-256")
    if tmp_path is not None:
        certificate, key = Authority(tmp_path).certificate("node")
        security = replace(security, tls_certificate=str(certificate), tls_key=str(key))
    config = replace(MEMORY, security=security, monitoring=replace(MEMORY.monitoring, metrics_port=AUTO_PORT))
    async with running_node(config) as node:
        session = session_of(node)
        await run(session, "ALTER ROLE shardforge PASSWORD 'right'")
        await session.close()
        yield node
        await until(lambda: not len(node.sessions.lobby))
        assert node.sessions.lobby.used == 0
        await until(lambda: not node.server.connections)


async def closed_after(port, data):
    """Send, and return when the node has closed the connection."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(data)
    try:
        return await reader.read()
    except ConnectionError:
        return b""
    finally:
        writer.transport.abort()


async def test_right_clients_get_in_while_every_port_is_flooded(monkeypatch, tmp_path):
    monkeypatch.setattr(lobbies, "PATIENCE_SECONDS_MAX", 0.4)
    async with guarded(monkeypatch, tmp_path) as node:
        (host, port), lobby = node.address, node.sessions.lobby
        tls = ssl.create_default_context(cafile=tmp_path / "ca.pem")
        openings = [(port, SSL_REQUEST), (port, b"\x16"), (port, b"S"), (port, b"PRI"), (node.http_port, b"GET")]
        flood = [asyncio.create_task(closed_after(*opening)) for opening in openings * 6]
        await until(lambda: len(lobby) == len(flood) and lobby.queued)
        assert node.metrics()["memory_bytes"].samples[("logins",)] == lobby.used <= 8 * MB

        async def by_postgres():
            session = await asyncpg.connect(host=host, port=port, user="shardforge", password="right", ssl=tls)
            await session.close()

        async def by_grpc():
            async with Rpc(f"{host}:{port}", password="right", tls=tmp_path / "ca.pem") as client:
                await client.execute("SELECT 1")

        async def as_node():
            (await dial(f"{host}:{port}", 0, Hello("", NodeId(0)), None, "")).handshake.transport.abort()

        await asyncio.gather(by_postgres(), by_grpc(), as_node())
        assert b"200 OK" in await closed_after(node.http_port, b"GET /livez HTTP/1.0\r\n\r\n")
        assert node.metrics()["logins_evicted_total"] > 0
        for task in flood:
            task.cancel()


async def test_what_is_sent_before_a_login_is_bounded_at_every_port(monkeypatch):
    async with guarded(monkeypatch) as node:
        port, lobby = node.address[1], node.sessions.lobby
        assert (await closed_after(port, SSL_REQUEST * 1000)).startswith(b"NE"), "each request is answered once"
        calls = b"".join(http2.call(2 * number + 1, http2.CHECK, 16_000, 15_000) for number in range(150))
        await closed_after(port, http2.PREFACE + calls)
        headers = b"".join(b"x%d: %s\r\n" % (number, b"y" * 8000) for number in range(120))
        others = [lobby.enter(lambda: None) for _ in range(2)]
        for other in others:
            lobby.request(other, Kind.POSTGRES, "", PLAIN_BYTES, lambda: None)
            assert other.hold(2 * MB)
        assert await closed_after(node.http_port, b"GET / HTTP/1.1\r\n" + headers) == b""
        stranger = (await dial(f"127.0.0.1:{port}", 0, Hello("", NodeId(0)), None, "")).handshake
        stranger.transport.write(b"".join(frames.call(1, b"who", b"")) * 20_000)
        await until(stranger.transport.is_closing)
        for other in others:
            other.release()


@pytest.mark.interpreted
async def test_messages_behind_a_throttled_password_are_charged_and_not_read_on(monkeypatch):
    async with guarded(monkeypatch) as node:
        lobby, verdict = node.sessions.lobby, asyncio.Event()
        monkeypatch.setattr(node.sessions, "login_key", lambda _: verdict.wait())
        _, writer = await asyncio.open_connection(*node.address)
        writer.write(STARTUP + FLUSH * 1_000_000)
        await until(lambda: lobby.used > PLAIN_BYTES)
        (connection,) = node.server.connections
        assert not connection.transport.is_reading()
        assert len(connection.coming) < 5000
        connection.abort()
        writer.transport.abort()


async def test_a_throttled_login_is_judged_when_its_place_is_needed(monkeypatch):
    async with guarded(monkeypatch) as node:
        monkeypatch.setattr("shardforge.server.authentication.WAIT_SECONDS_MAX", 3600)
        monkeypatch.setattr(node.sessions.logins._failures, "pause", lambda *_: 3600)
        (host, port), lobby = node.address, node.sessions.lobby
        login = asyncio.create_task(asyncpg.connect(host=host, port=port, user="shardforge", password="right"))
        await until(lambda: any(ticket.delays for ticket in lobby._served))
        lobby._evict(next(iter(lobby._served)))
        await (await login).close()


async def test_a_connection_that_is_kept_alive_is_not_charged_for_answered_requests(monkeypatch):
    async with guarded(monkeypatch) as node, aiohttp.ClientSession() as http:
        for _ in range(30):
            async with http.get(f"http://127.0.0.1:{node.http_port}/livez", headers={"x": "y" * 4000}) as answer:
                assert await answer.text() == "live\n"
        assert (len(node.sessions.lobby), node.sessions.lobby.used) == (1, PLAIN_BYTES)


async def test_each_round_trip_of_a_tls_login_renews_its_place(monkeypatch, tmp_path):
    """Otherwise a distant client needs two round trips within one step, and a flood evicts it every time."""
    async with guarded(monkeypatch, tmp_path) as node:
        reader, writer = await asyncio.open_connection(*node.address)
        writer.write(SSL_REQUEST)
        assert await reader.readexactly(1) == b"S"
        [ticket] = node.sessions.lobby._served
        assert ticket.steps == 0
        await writer.start_tls(ssl.create_default_context(cafile=tmp_path / "ca.pem"), server_hostname=node.address[0])
        assert ticket.steps == 1
        writer.transport.abort()


async def test_a_client_that_never_begins_its_handshake_is_disconnected(monkeypatch, tmp_path):
    async with guarded(monkeypatch, tmp_path) as node:
        reader, writer = await asyncio.open_connection(*node.address)
        writer.write(SSL_REQUEST)
        assert await reader.readexactly(1) == b"S"
        [ticket] = node.sessions.lobby._served
        ticket.close()
        assert await reader.read() == b""
        writer.close()


async def test_the_wait_for_a_handshake_holds_no_descriptor_that_the_shards_need(monkeypatch, tmp_path):
    async with guarded(monkeypatch, tmp_path) as node:
        reader, writer = await asyncio.open_connection(*node.address)
        monkeypatch.setattr(resource, "getrlimit", lambda _: (4, 4))
        writer.write(SSL_REQUEST)
        assert await reader.readexactly(1) == b"S"
        [ticket] = node.sessions.lobby._served
        assert ticket.steps == 1, "it waits for the ClientHello with a second descriptor"
        await writer.start_tls(ssl.create_default_context(cafile=tmp_path / "ca.pem"), server_hostname=node.address[0])
        writer.transport.abort()
