"""statement_timeout for the messages of one statement, and for the statements of one message."""

from __future__ import annotations

import asyncio

import asyncpg
import pytest

from shardforge.server.pgwire.extended import Extended
from tests.inprocess import running_node


async def test_bind_and_execute_share_one_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    bind_now = Extended.bind_now

    async def slowly(self: Extended, body: bytes) -> None:
        await asyncio.sleep(0.3)
        bind_now(self, body)

    async with running_node() as node:
        client = await asyncpg.connect(host="127.0.0.1", port=node.address[1], user="shardforge")
        statement = await client.prepare("SELECT pg_sleep(0.3)")
        await client.execute("SET statement_timeout = 500")
        monkeypatch.setattr(Extended, "bind_now", lambda *_: False)
        monkeypatch.setattr(Extended, "bind", slowly)
        with pytest.raises(asyncpg.QueryCanceledError):
            await statement.fetch()
        await client.close()


async def test_each_statement_of_a_simple_query_has_its_own_timeout() -> None:
    async with running_node() as node:
        client = await asyncpg.connect(host="127.0.0.1", port=node.address[1], user="shardforge")
        await client.execute("SET statement_timeout = 1000")
        await client.execute("SELECT pg_sleep(0.05); " * 22)
        await client.execute("SET statement_timeout = 0; SELECT pg_sleep(1.05)")
        with pytest.raises(asyncpg.QueryCanceledError):
            await client.execute("SET statement_timeout = 50; SELECT pg_sleep(60)")
        await client.close()
