"""A statement that waits behind ALTER TABLE gives the columns that the table has afterwards, as PostgreSQL's does."""

from __future__ import annotations

import asyncio

import psycopg
import pytest

from tests.peers import until


async def simple(client):
    return await (await client.execute("SELECT * FROM t")).fetchall()


async def extended(client):
    return await (await client.execute("UPDATE t SET id = id WHERE id = %s RETURNING *", [1])).fetchall()


async def binary(client):
    return await (await client.execute("SELECT * FROM t WHERE id = %s FOR SHARE", [1], binary=True)).fetchall()


async def in_a_function(client):
    return [tuple(row) for (row,) in await (await client.execute("SELECT first_row()")).fetchall()]


async def by_a_cursor(client):
    async with client.transaction():
        await client.execute("DECLARE c CURSOR FOR SELECT * FROM t")
        return await (await client.execute("FETCH ALL FROM c")).fetchall()


async def copied(client):
    async with client.cursor().copy("COPY (SELECT * FROM t) TO STDOUT") as copy:
        return [tuple(map(int, row)) async for row in copy.rows()]


@pytest.mark.parametrize("at_leader", [True, False])
@pytest.mark.parametrize("read", [simple, extended, binary, in_a_function, by_a_cursor, copied])
async def test_it_has_the_new_column(both, read, at_leader):
    altering = await both.connect_to_leader()
    await altering.execute("""
        CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1);
        CREATE FUNCTION first_row() RETURNS int[] LANGUAGE plpgsql AS
            'DECLARE r record; BEGIN SELECT * INTO r FROM t; RETURN ARRAY[r.id, r.n]; END'""")
    port = both.node.address[1] if at_leader else both.port
    address = f"host=127.0.0.1 port={port} user=shardforge dbname=shardforge"
    async with await psycopg.AsyncConnection.connect(address, autocommit=True) as client:
        await client.execute("SELECT FROM t")
        await altering.execute("BEGIN; ALTER TABLE t ADD n int DEFAULT 7")
        reading = asyncio.create_task(read(client))
        await until(lambda: both.somebody_waits() or reading.done())
        await altering.execute("COMMIT")
        assert await reading == [(1, 7)]
        assert await simple(client) == [(1, 7)]
