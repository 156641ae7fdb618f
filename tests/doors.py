"""Tries each way into a node from loopback, and tells which ones let a caller in."""

from __future__ import annotations

import random
from collections.abc import Awaitable

import aiohttp
import asyncpg

from shardforge.client import AsyncClient
from shardforge.client.calls import Target
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.node import Node
from shardforge.node.admin import LOCKS
from shardforge.server.peer.network import PeerNetwork
from tests.grpc_sql import Rpc

LOGINS = {"sql", "grpc", "console"}
ALL_DOORS = LOGINS | {"command"}
"""A command of an operator comes by the nodes' protocol, and names no role."""


async def is_admitted(attempt: Awaitable[object]) -> bool:
    """Whether an attempt succeeds. Any failure but a refusal is raised."""
    try:
        await attempt
    except (DatabaseError, asyncpg.PostgresError) as error:
        if error.sqlstate not in ("28P01", "28000", "42501"):
            raise
        return False
    return True


async def ask_as_stranger(node: Node, method: str, body: bytes = b"") -> bytes:
    """A call by the nodes' protocol, without the cluster key."""
    network = PeerNetwork(NodeId(0), "", random.Random(1))
    try:
        return await network.ask(node.advertised, method, body, 10)
    finally:
        await network.close()


def client_of(node: Node, user: str = "shardforge", password: str | None = None) -> AsyncClient:
    """A client of gRPC that knows no more than it is given, as one in another process."""
    return AsyncClient(Target(node.advertised, user, password, "shardforge", tls=False))


async def open_doors(node: Node, user: str = "shardforge", password: str | None = None) -> set[str]:
    """The ways that admit a caller. The console is tried if the node has one."""
    host, port = node.address

    async def by_sql() -> None:
        given = {"user": user, "password": password or "none", "database": "shardforge"}
        await (await asyncpg.connect(host=host, port=port, **given)).close()

    async with Rpc(node.advertised, user=user, password=password, database="shardforge") as client:
        doors = {"sql": await is_admitted(by_sql()), "grpc": await is_admitted(client.execute("SELECT 1"))}
    doors["command"] = await is_admitted(ask_as_stranger(node, LOCKS.name))
    if node.http_port:
        form = {"user": user, "password": password or ""}
        async with aiohttp.request("POST", f"http://{host}:{node.http_port}/api/login", json=form) as response:
            assert response.status in (200, 401)
            doors["console"] = response.status == 200
    return {door for door, is_open in doors.items() if is_open}
