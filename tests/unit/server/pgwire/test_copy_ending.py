"""How a session ends in the midst of a COPY FROM STDIN: with the messages that PostgreSQL 15 sends, and no others."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from shardforge.node import Node
from tests.asynchronous import async_fixture
from tests.inprocess import run as run_sql
from tests.inprocess import running_node, session_of
from tests.wire import FLUSH, SYNC, TERMINATE, TRUSTING, Wire, bind, execute, message, parse, query

SYNC_LOST = "FATAL 08P01 terminating connection because protocol synchronization was lost"
SHUT_DOWN = "FATAL 57P01 terminating connection due to administrator command"


COPY = {
    "simple": query("COPY t FROM STDIN"),
    "extended": parse("COPY t FROM STDIN") + bind() + execute() + FLUSH,
}
ROW = message(b"d", b"1\n")


async def begin(client: Wire, way: str, *, block: bool) -> None:
    """Begin a COPY, in a transaction block or by itself, and send a row."""
    if block:
        await client.ask(query("BEGIN"))
    client.send(COPY[way])
    await client.until(b"G")
    client.send(ROW)


@async_fixture
async def node() -> AsyncIterator[Node]:
    async with running_node(TRUSTING) as node:
        session = session_of(node)
        await run_sql(session, "CREATE TABLE t (a int)")
        await session.close()
        yield node


async def rows(node: Node) -> int:
    session = session_of(node)
    ((count,),) = await run_sql(session, "SELECT count(*) FROM t")
    await session.close()
    return int(count)


@pytest.mark.parametrize("block", [False, True])
@pytest.mark.parametrize("way", ["simple", "extended"])
@pytest.mark.parametrize("sent", [TERMINATE, TERMINATE + SYNC, query("SELECT 1")])
async def test_what_does_not_belong_to_a_copy_ends_the_connection(
    node: Node, sent: bytes, way: str, block: bool
) -> None:
    client = await Wire.connect(node)
    await begin(client, way, block=block)
    client.send(sent)
    assert await client.rest() == [
        f"ERROR 08P01 unexpected message type 0x{sent[0]:02X} during COPY from stdin",
        SYNC_LOST,
    ]
    assert await rows(node) == 0


@pytest.mark.parametrize("block", [False, True])
@pytest.mark.parametrize("way", ["simple", "extended"])
async def test_a_shutdown_is_told_once(node: Node, way: str, block: bool) -> None:
    client = await Wire.connect(node)
    await begin(client, way, block=block)
    draining = asyncio.create_task(node.server.drain(0.2))
    assert await client.rest() == [SHUT_DOWN]
    await draining


@pytest.mark.parametrize("way", ["simple", "extended"])
async def test_a_copy_that_waits_for_rows_is_not_idle(node: Node, way: str) -> None:
    client = await Wire.connect(node)
    for setting in ("idle_session_timeout", "idle_in_transaction_session_timeout"):
        await client.ask(query(f"SET {setting} = 60000"))
    (connection,) = node.server.connections
    conversation = connection.conversation
    assert conversation is not None
    assert conversation._timeout is not None
    await begin(client, way, block=True)
    assert conversation._timeout is None
    client.send(message(b"c") + (SYNC if way == "extended" else b""))
    await client.until(b"Z")
    assert conversation._timeout is not None
    client.send(query("COMMIT") + TERMINATE)
    assert await client.rest() == ["C COMMIT", "Z I"]
    assert await rows(node) == 1
