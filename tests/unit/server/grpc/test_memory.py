"""A request is read only for a caller who may send it, and only within the budget."""

from __future__ import annotations

import asyncio
import struct
from contextlib import suppress
from dataclasses import replace

import grpc
import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardforge.server import reservation
from shardforge.server.grpc.connection import STREAMS_MAX
from shardforge.server.grpc.frames import TAG, Announcement, Frames, Messages
from shardforge.server.grpc.reading import Reader
from shardforge.v1 import database_pb2 as pb
from tests import http2
from tests.asynchronous import given_by
from tests.grpc_node import check, failure, gateway_of
from tests.grpc_sql import Rpc
from tests.inprocess import MEMORY, run, running_node, session_of
from tests.peers import until
from tests.unit.server.pgwire.test_long_messages import MB, leave

COMPRESSIONS = [grpc.Compression.NoCompression, grpc.Compression.Gzip, grpc.Compression.Deflate]


def padded(size: int) -> bytes:
    return pb.ExecuteQueryRequest(sql="SELECT 1" + " " * size).SerializeToString()


async def outcome(node, method: str, request: bytes, compression=None) -> str:
    async with grpc.aio.insecure_channel(f"127.0.0.1:{node.address[1]}", compression=compression) as channel:
        try:
            await channel.unary_unary(method)(request)
        except grpc.aio.AioRpcError as error:
            return error.trailing_metadata()["sqlstate"]
    return "answered"


@pytest.mark.parametrize(
    "rules", ["", "host other all all trust\nhost all all all scram-sha-256"], ids=["no rules", "rules"]
)
async def test_a_long_request_is_not_read_before_its_login(monkeypatch, rules) -> None:
    received, receive = [], Reader.__init__

    def watched(self, stream, budget, read):
        receive(self, stream, budget, lambda: received.append(stream) or read())

    monkeypatch.setattr(Reader, "__init__", watched)
    monkeypatch.setattr("shardforge.server.authentication.WAIT_SECONDS_MAX", 0)
    security = replace(MEMORY.security, authentication="scram-sha-256", rules=rules)
    async with running_node(replace(MEMORY, security=security)) as node:
        session = session_of(node)
        await run(session, "ALTER ROLE shardforge PASSWORD 'right'")
        assert await outcome(node, http2.QUERY, padded(MB)) == "28P01"
        for method in (http2.CHECK, http2.WATCH, http2.METRICS, http2.REFLECT):
            assert await outcome(node, method, padded(MB)) == "54000"
        assert received == []
        assert await outcome(node, http2.CHECK, padded(4 * MB), grpc.Compression.Gzip) == "54000"
        sql, address = "SELECT 1" + " " * 100_000, f"127.0.0.1:{node.address[1]}"
        async with Rpc(address, password="right") as client:
            assert (await client.execute(sql)).rows == [(1,)]
            await until(lambda: not len(node.sessions.lobby))
        if rules:
            await run(session, "CREATE DATABASE other")
            async with Rpc(address, database="other") as client:
                assert (await client.execute(sql)).rows == [(1,)]
            assert await outcome(node, http2.QUERY, padded(100_000)) == "28P01", "for its own database"
        await session.close()


@pytest.mark.parametrize("compression", COMPRESSIONS)
@given_by(check)
async def test_a_request_is_checked_against_the_budget(node, client, *, compression) -> None:
    budget = leave(node, 8 * MB)
    for size, expected in ((10, "answered"), (100_000, "answered"), (3 * MB, "53200"), (17 * MB, "54000")):
        assert await outcome(node, http2.QUERY, padded(size), compression) == expected
    assert (await failure(client.execute(" " * (3 * MB)))).sqlstate == "53200"
    results = await asyncio.gather(
        *[client.execute("SELECT length($1::text)", ["x" * (5 * MB // 4)]) for _ in range(3)]
    )
    assert [result.rows for result in results] == [[(5 * MB // 4,)]] * 3
    await until(lambda: not budget.messages and not budget.arriving)


@given_by(check)
async def test_a_stalled_request_gives_its_memory_to_one_that_waits(node, client, *, monkeypatch) -> None:
    monkeypatch.setattr(reservation, "PROGRESS_SECONDS", 0.05)
    monkeypatch.setattr(reservation, "WAIT_SECONDS", 3)
    budget, size = leave(node, 8 * MB), 5 * MB // 4
    reader, writer = await asyncio.open_connection(*node.address)
    writer.write(http2.PREFACE + http2.call(1, http2.QUERY, announced=size, sent=1000))
    await until(lambda: budget.arriving)
    assert (await client.execute("SELECT length($1::text)", ["x" * size])).rows == [(size,)]
    await reader.readuntil(b"53200")
    await until(lambda: not budget.messages and not budget.arriving)
    writer.close()


@given_by(check)
async def test_a_client_of_the_private_socket_cannot_pass_for_a_call(node, client) -> None:
    await client.execute("SELECT 1")
    (folder,) = gateway_of(node)._servers
    async with grpc.aio.insecure_channel(f"unix:{folder}/s") as channel:
        with pytest.raises(grpc.aio.AioRpcError, match="is being closed"):
            await channel.unary_unary(http2.QUERY)(padded(0), metadata=[(TAG, "0" * 16)])


def reset_call(stream: int) -> bytes:
    return http2.call(stream, http2.CHECK) + http2.frame(http2.RST_STREAM, 0, stream, bytes(4))


def expired_call(stream: int) -> bytes:
    return http2.frame(
        http2.HEADERS, http2.END_HEADERS, stream, http2.fields(http2.CHECK) + b"\0\x0cgrpc-timeout\x021n"
    )


@pytest.mark.parametrize(("call", "count"), [(reset_call, STREAMS_MAX + 1), (expired_call, 4 * STREAMS_MAX)])
@given_by(check)
async def test_a_connection_whose_calls_reach_no_handler_is_closed(node, client, *, call, count) -> None:
    await client.execute("SELECT 1")
    reader, writer = await asyncio.open_connection(*node.address)
    writer.write(http2.PREFACE + b"".join(map(call, range(1, 2 * count, 2))))
    with suppress(ConnectionError):
        await asyncio.wait_for(reader.read(), 8)
    writer.close()


class Noted:
    def __init__(self):
        self.events = []
        self.messages = Messages(self.events.append)

    def begin(self, stream):
        return f"tag{stream}"

    def receive(self, stream, data, start, end):
        self.messages.scan(data, start, end)

    def end(self, stream, *, is_reset):
        self.events.append((stream, is_reset))


@given(piece=st.integers(1, 100), cut=st.integers(0, 13))
def test_frames_are_followed_however_they_are_cut(piece: int, cut: int) -> None:
    def frames(flag: int, ending: bytes) -> bytes:
        data = struct.pack("!BI", flag, 3) + b"\1\1\1" + struct.pack("!BI", flag, 0)
        return b"".join(
            [
                http2.PREFACE,
                http2.frame(http2.HEADERS, 0, 1, b"ab"),
                http2.frame(http2.CONTINUATION, 0 if ending else http2.END_HEADERS, 1, b"c") + ending,
                http2.frame(http2.DATA, http2.PADDED, 1, b"\2" + data[:cut] + b"\1\1"),
                http2.frame(http2.DATA, http2.END_STREAM, 1, data[cut:]),
                http2.frame(http2.RST_STREAM, 0, 1, bytes(4)),
            ]
        )

    sent, followed, noted = frames(1, b""), Frames(), Noted()
    passed = b"".join(followed.feed(sent[at : at + piece], noted) for at in range(0, len(sent), piece))
    assert passed == frames(0, http2.frame(http2.CONTINUATION, http2.END_HEADERS, 1, b"\0\x0fshardforge-call\4tag1"))
    assert noted.events == [Announcement(3, True), Announcement(0, True), (1, False), (1, True)]
