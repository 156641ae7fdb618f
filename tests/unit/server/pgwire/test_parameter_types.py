"""A parameter whose type is inferred from a column, beside DDL that changes the column's type."""

from __future__ import annotations

import asyncio

import asyncpg
import pytest

from tests.grpc_node import served
from tests.peers import until
from tests.wire import Wire, bind, connect, execute, message, parse, query

INSERT = "INSERT INTO t VALUES (1, $1)"
VALUE = "2020-01-02 03:04:05"
SYNC = message(b"S")


async def by_parse(node, _client):
    async with await Wire.connect(node) as wire:
        await wire.ask(parse(INSERT), bind(values=[VALUE.encode()]), execute(), SYNC)


async def by_prepare(node, _client):
    async with await Wire.connect(node) as wire:
        await wire.ask(query(f"PREPARE p AS {INSERT}; EXECUTE p('{VALUE}')"))


async def by_grpc(_node, client):
    await client.execute(INSERT, [VALUE])


async def until_waiting(node):
    await until(lambda: len(node.instance.catalog.locks.waits))


@pytest.mark.parametrize("insert", [by_parse, by_prepare, by_grpc])
async def test_a_new_statement_waits_for_the_ddl_before_it_infers_the_type(insert):
    async with served() as (node, client):
        holder = await connect(node)
        await holder.execute("CREATE TABLE t (id int PRIMARY KEY, v date)")
        await holder.execute("BEGIN; ALTER TABLE t ALTER v TYPE timestamp")
        inserting = asyncio.create_task(insert(node, client))
        await until_waiting(node)
        await holder.execute("COMMIT")
        await inserting
        assert await holder.fetchval("SELECT v::text FROM t") == VALUE
        await holder.close()


@pytest.mark.parametrize("waits", [False, True])
async def test_a_prepared_statement_keeps_the_types_that_its_client_knows(waits):
    """asyncpg sends the bytes of an integer, which would also pass for those of a float."""
    async with served() as (node, _):
        holder, user = await connect(node), await connect(node)
        await holder.execute("CREATE TABLE t (id int PRIMARY KEY, v int)")
        statement = await user.prepare(INSERT)
        await holder.execute("BEGIN; " * waits + "ALTER TABLE t ALTER v TYPE float4")
        inserting = asyncio.create_task(statement.fetch(7))
        if waits:
            await until_waiting(node)
            await holder.execute("COMMIT")
        await inserting
        assert await holder.fetchval("SELECT v FROM t") == 7.0
        await asyncio.gather(holder.close(), user.close())


@pytest.mark.parametrize(("setting", "sqlstate"), [("lock_timeout", "55P03"), ("statement_timeout", "57014")])
async def test_a_timeout_ends_the_wait_of_a_parse(setting, sqlstate):
    async with served() as (node, _):
        holder, user = await connect(node), await connect(node)
        await holder.execute("CREATE TABLE t (id int PRIMARY KEY, v int); COMMIT; BEGIN; LOCK t")
        await user.execute(f"SET {setting} = 20")
        with pytest.raises(asyncpg.PostgresError) as raised:
            await asyncio.wait_for(user.execute(INSERT, 7), 20)
        assert raised.value.sqlstate == sqlstate
        await holder.execute("COMMIT")
        assert await holder.fetchval("SELECT count(*) FROM pg_locks WHERE relation = 't'::regclass") == 0
        await asyncio.gather(holder.close(), user.close())
