"""Who may call over gRPC, by what way; what a node tells of itself; clients that are hostile, or break off."""

from __future__ import annotations

import asyncio
import os
import socket
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

from bench.servers import free_port
from shardforge import __version__
from shardforge.client import AsyncClient, connect_async
from shardforge.errors import TransactionError
from shardforge.node import Node
from shardforge.scheduler.waiting import cancel_all
from shardforge.v1 import database_pb2 as pb
from shardforge.v1 import database_pb2_grpc as pb_grpc
from tests.asynchronous import given_by
from tests.grpc_node import blocked, check, failure, gateway_of, row_locked, served, waiting
from tests.grpc_sql import Rpc
from tests.inprocess import MEMORY, running_node, session_of
from tests.inprocess import run as run_sql
from tests.peers import Authority, until

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"


# ---- who may -----------------------------------------------------------------------------------------


async def test_users_prove_themselves_as_over_postgresql() -> None:
    strict = replace(MEMORY, security=replace(MEMORY.security, authentication="scram-sha-256"))

    async with running_node(strict) as node:
        session = session_of(node)
        await run_sql(session, "ALTER ROLE shardforge PASSWORD 'geheim\u00e4'")
        await run_sql(session, "CREATE ROLE ann LOGIN PASSWORD 'a:b'")
        await run_sql(session, "CREATE ROLE nologin PASSWORD 'x'")
        await run_sql(session, "CREATE ROLE late LOGIN PASSWORD 'x' VALID UNTIL '2001-01-01'")
        await run_sql(session, "CREATE ROLE few LOGIN PASSWORD 'x' CONNECTION LIMIT 0")
        await session.close()
        address = f"127.0.0.1:{node.address[1]}"

        async def who(user: str, password: str | None) -> Any:
            async with Rpc(address, user=user, password=password, database="shardforge") as client:
                return (await client.execute("SELECT current_user")).rows[0][0]

        for _ in range(2):
            assert await who("shardforge", "geheim\u00e4") == "shardforge"
            assert await who("ann", "a:b") == "ann"
            for user, password in (
                ("shardforge", "no"),
                ("shardforge", None),
                ("nosuch", "x"),
                ("ann", ""),
                ("late", "x"),
            ):
                error = await failure(who(user, password))
                assert error.message == f'password authentication failed for user "{user}"'
                assert error.sqlstate == "28P01"
        assert (await failure(who("nologin", "x"))).sqlstate == "28000"
        assert (await failure(who("few", "x"))).message == 'too many connections for role "few"'
        async with connect_async(address, user="ann", password="a:b", database="shardforge") as client:
            assert (await failure(client.leave(1))).sqlstate == "42501"
            assert (await client.status())["serving_node"] == 1, "open to every role"
            await client.metrics()


@given_by(check)
async def test_a_request_that_is_none_is_refused(node: Node, _: Rpc) -> None:
    async with grpc.aio.insecure_channel(f"127.0.0.1:{node.address[1]}") as channel:
        for method in ("ExecuteQuery", "ExecuteTransaction", "JoinCluster", "LeaveCluster"):
            with pytest.raises(grpc.aio.AioRpcError) as raw:
                await channel.unary_unary(f"/shardforge.v1.DatabaseService/{method}")(b"\xff" * 9)
            assert raw.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        with pytest.raises(grpc.aio.AioRpcError) as raw:
            await channel.unary_unary("/shardforge.v1.DatabaseService/Nosuch")(b"")
        assert raw.value.code() is grpc.StatusCode.UNIMPLEMENTED


async def test_tls_by_alpn(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    certificate, key = authority.certificate("server")
    security = replace(MEMORY.security, tls_certificate=str(certificate), tls_key=str(key), tls_required=True)

    async with running_node(replace(MEMORY, security=security)) as node:
        address = f"127.0.0.1:{node.address[1]}"
        async with Rpc(address, tls=authority.path) as client:
            assert (await client.execute("SELECT 1")).rows == [(1,)]
        down = f"127.0.0.1:{free_port()}"
        for several in (f"{down},{address}", f"{address}, {down}"):
            async with connect_async(several, tls=authority.path) as client:
                assert (await client.status())["nodes"]
        async with Rpc(address) as client:
            error = await failure(client.execute("SELECT 1"))
            assert (error.sqlstate, error.message) == ("28000", "connection requires TLS")


# ---- the cluster, health, reflection -----------------------------------------------------------------


async def test_the_cluster_is_told_and_changed(caplog: pytest.LogCaptureFixture) -> None:
    async def body(node: Node, client: AsyncClient) -> None:
        assert (await client.status())["cluster_id"] == (await node.operations.status())["cluster_id"]
        assert "shardforge_build_info{" in await client.metrics()
        assert (await failure(client.leave(9))).message == "there is no node 9 in the cluster"
        async with grpc.aio.insecure_channel(f"127.0.0.1:{node.address[1]}") as channel:
            stub = pb_grpc.DatabaseServiceStub(channel)
            for nobody in (f"127.0.0.1:{free_port()}", node.advertised):
                with pytest.raises(grpc.aio.AioRpcError, match="no node waits to be joined"):
                    await stub.JoinCluster(pb.JoinClusterRequest(address=nobody))
            assert len((await client.status())["nodes"]) == 1
            address = f"127.0.0.1:{free_port()}"
            new = Node(
                replace(MEMORY, cluster=replace(MEMORY.cluster, bind_address=address, node_id="b", await_join=True))
            )
            starting = asyncio.create_task(new.start())
            try:
                await until(lambda: "waits to be joined" in caplog.text)
                request = pb.JoinClusterRequest(token="t", address=address, version=__version__)
                joined = await stub.JoinCluster(request)
                assert (joined.node_id, joined.cluster_name) == (2, "shardforge")
                assert (await stub.JoinCluster(request)).node_id == 2, "asked again"
                assert [(n.node_id, n.name) for n in joined.nodes] == [(1, ""), (2, "b")]
                await until(lambda: new.sessions.serves)
                assert (await failure(client.leave("c"))).sqlstate == "42704"
                with pytest.raises(grpc.aio.AioRpcError, match="is node 2, not node 1"):
                    await stub.LeaveCluster(pb.LeaveClusterRequest(node_id=1, node_name="b"))
                await client.leave("b")
                await new.dismissed()
            finally:
                await cancel_all([starting])
                await new.stop()
            with pytest.raises(grpc.aio.AioRpcError) as raw:
                await stub.JoinCluster(pb.JoinClusterRequest())
            assert raw.value.code() is grpc.StatusCode.INVALID_ARGUMENT

    async with served() as (node, _), connect_async(node.advertised) as client:
        until_governed = asyncio.create_task(_governed(node))
        await until_governed
        await body(node, client)


async def _governed(node: Node) -> None:
    await until(lambda: node.controller is not None)


@given_by(check)
async def test_health_and_reflection(node: Node, client: Rpc) -> None:
    async with grpc.aio.insecure_channel(f"127.0.0.1:{node.address[1]}") as channel:
        health = health_pb2_grpc.HealthStub(channel)
        serving = health_pb2.HealthCheckResponse.SERVING
        for name in ("", "shardforge.v1.DatabaseService"):
            assert (await health.Check(health_pb2.HealthCheckRequest(service=name))).status == serving
        with pytest.raises(grpc.aio.AioRpcError) as raw:
            await health.Check(health_pb2.HealthCheckRequest(service="other"))
        assert raw.value.code() is grpc.StatusCode.NOT_FOUND
        watch = health.Watch(health_pb2.HealthCheckRequest())
        assert (await watch.read()).status == serving
        instance, node.sessions.instance = node.sessions.instance, None
        assert (await watch.read()).status == health_pb2.HealthCheckResponse.NOT_SERVING
        node.sessions.instance = instance
        assert (await watch.read()).status == serving
        watch.cancel()
        asked = reflection_pb2.ServerReflectionRequest(list_services="")
        stub = reflection_pb2_grpc.ServerReflectionStub(channel)
        answers = [answer async for answer in stub.ServerReflectionInfo(iter([asked]))]
        names = {service.name for service in answers[0].list_services_response.service}
        assert names == {
            "shardforge.v1.DatabaseService",
            "grpc.health.v1.Health",
            "grpc.reflection.v1alpha.ServerReflection",
        }


@given_by(check)
async def test_a_node_that_serves_no_more_says_so(node: Node, client: Rpc) -> None:
    await client.execute("SELECT 1")
    node.sessions.serving_seconds = 0.1
    async with row_locked(node, client):
        task = await blocked(client)
        await until(lambda: waiting(node))
        instance = node.sessions.instance
        await node.sessions.end_incarnation(TransactionError("another node leads", "57P01"))
        assert (await failure(task)).sqlstate == "57P01"
        assert (await failure(client.execute("SELECT 1"))).sqlstate == "57P03"
        assert '"nodes"' in (await client.call("GetClusterStatus", pb.GetClusterStatusRequest())).json
        node.sessions.instance = instance


def descriptors() -> int:
    """How many files and sockets are open."""
    return sum(1 for _ in Path("/proc/self/fd").iterdir())


# ---- hostile and broken clients ----------------------------------------------------------------------


@pytest.mark.parametrize(
    "sent",
    [
        b"P",
        b"PRI",
        b"POST / HTTP/1.1\r\n\r\n",
        PREFACE + b"\xff" * 1000,
        PREFACE + os.urandom(100_000),
        PREFACE + b"\xff\xff\xff\x00\x00\x00\x00\x00\x01" + bytes(20_000_000),
        PREFACE + b"\0\0\0\x04\0\0\0\0\0" + b"\0\0\x08\x06\0\0\0\0\0" + bytes(7),
    ],
    ids=["one byte", "part", "http/1", "ones", "random", "huge", "cut"],
)
@given_by(check)
async def test_garbage_leaks_nothing(node: Node, client: Rpc, *, sent: bytes) -> None:
    await client.execute("SELECT 1")
    gateway, before = gateway_of(node), descriptors()
    for abrupt in (False, True):
        reader, writer = await asyncio.open_connection(*node.address)
        if abrupt:
            linger = b"\1\0\0\0\0\0\0\0"
            writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        writer.write(sent)
        try:
            await writer.drain()
            if not abrupt and sent[:3] != b"PRI"[: len(sent)]:
                await reader.read()
        except ConnectionError:
            assert len(sent) > 1000, "only what is too much is refused"
        writer.close()
        await asyncio.gather(writer.wait_closed(), return_exceptions=True)
    await until(lambda: len(gateway._pipes) == 1)
    await until(lambda: descriptors() <= before)
    assert (await client.execute("SELECT 1")).rows == [(1,)]


async def test_a_client_that_leaves_at_once_starts_nothing_twice() -> None:
    async with running_node() as node:
        for _ in range(20):
            _, writer = await asyncio.open_connection(*node.address)
            writer.write(PREFACE)
            writer.close()
        async with Rpc(f"127.0.0.1:{node.address[1]}") as client:
            assert (await client.execute("SELECT 1")).rows == [(1,)]
        gateway = gateway_of(node)
        await until(lambda: not gateway._pipes)
    assert not gateway._servers
