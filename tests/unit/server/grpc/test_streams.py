"""StreamQuery: rows of any number, no faster than the client takes them."""

import asyncio

import pytest
from grpc.aio import EOF

from shardforge.errors import DatabaseError
from shardforge.server.grpc.row_writer import PIECE_BYTES
from tests.asynchronous import given_by
from tests.grpc_node import check
from tests.grpc_sql import as_database_errors, result_of
from tests.peers import until

WIDE = "SELECT nextval('s'), repeat('x', 10000) FROM generate_series(1, 100000)"
"""A gigabyte. The sequence shows how far it has come."""


async def unread(call):
    while (message := await call.read()) is not EOF:
        yield message


async def messages_of(call):
    with as_database_errors():
        return [message async for message in unread(call)]


async def stalled(client):
    """The number of rows that have been made, once that has stopped growing."""
    before, now = None, 0
    while before != now or now <= 1:
        await asyncio.sleep(0.1)
        before, [(now,)] = now, (await client.execute("SELECT last_value FROM s")).rows
    return now


@given_by(check)
async def test_a_result_comes_in_parts_between_its_columns_and_its_tag(_node, client):
    sql = "SELECT i, repeat('x', 5000) FROM generate_series(1, $1) i"
    messages = await messages_of(client.stream(sql, [1000]))
    parts = [result_of(one.result) for one in messages]
    assert [row for part in parts for row in part.rows] == [(i, "x" * 5000) for i in range(1, 1001)]
    assert max(one.ByteSize() for one in messages) < PIECE_BYTES + 6000
    assert [len(part.columns) for part in parts] == [2] + [0] * (len(parts) - 1)
    assert [part.tag for part in parts] == [""] * (len(parts) - 1) + ["SELECT 1000"]
    (empty,) = await messages_of(client.stream(sql, [0]))
    assert (len(empty.result.columns), empty.result.command_tag) == (2, "SELECT 0")
    (command,) = await messages_of(client.stream("DROP TABLE IF EXISTS u"))
    assert result_of(command.result, command.notices).notices == ['NOTICE: table "u" does not exist, skipping']


@given_by(check)
async def test_a_change_counts_only_if_its_stream_ends_well(_node, client):
    await client.execute("CREATE TABLE t (id int UNIQUE DEFERRABLE INITIALLY DEFERRED)")
    sql = "INSERT INTO t SELECT i % $1 FROM generate_series(1, 100) i RETURNING repeat('x', 10000)"
    with pytest.raises(DatabaseError, match="duplicate key"):
        await messages_of(client.stream(sql, [99]))
    assert (await messages_of(client.stream(sql, [100])))[-1].result.rows_affected == 100
    assert (await client.execute("SELECT count(*) FROM t")).rows == [(100,)]


@pytest.mark.parametrize("end", ["cancel", "pg_terminate_backend"])
@given_by(check)
async def test_a_stream_waits_for_its_reader_and_can_be_ended_meanwhile(node, client, *, end):
    await client.execute("CREATE SEQUENCE s")
    call = client.stream(WIDE)
    await call.read()
    assert await stalled(client) < 5000
    (session,) = node.sessions.clients
    if end == "cancel":
        call.cancel()
    else:
        await client.execute("SELECT pg_terminate_backend($1)", [session.process_id])
    await until(lambda: not node.sessions.clients)
    if end != "cancel":
        with pytest.raises(DatabaseError, match="administrator command"):
            await messages_of(call)
