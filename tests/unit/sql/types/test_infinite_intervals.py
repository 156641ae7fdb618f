"""Infinite intervals in all protocols, and during an upgrade. Their arithmetic is in golden/routines/postgresql_18."""

from __future__ import annotations

from io import BytesIO

import asyncpg
import pytest

from shardforge.client import connect_async
from shardforge.versions import VersionGate
from tests.inprocess import failure, run, running_node, session_of


async def test_they_pass_through_every_format_of_copy_and_through_grpc() -> None:
    async with running_node() as node:
        host, port = node.address
        connection = await asyncpg.connect(host=host, port=port, user="shardforge")
        await connection.execute("CREATE TABLE t (i interval PRIMARY KEY)")
        await connection.execute("INSERT INTO t VALUES ('infinity'), ('1 day'), ('-infinity')")
        for form in ("csv", "binary", "arrow", "parquet"):
            data = BytesIO()
            await connection.copy_from_table("t", output=data, format=form)
            await connection.execute("DELETE FROM t")
            await connection.copy_to_table("t", source=BytesIO(data.getvalue()), format=form)
        await connection.close()
        async with connect_async(f"{host}:{port}") as client:
            result = await client.execute("SELECT i FROM t ORDER BY i")
        assert [row[0] for row in result.rows] == ["-infinity", "1 day", "infinity"]


@pytest.mark.parametrize(
    "statement",
    [
        "CREATE VIEW v AS SELECT interval 'infinity'",
        "INSERT INTO t (i) VALUES ('-infinity')",
        "UPDATE t SET i = until - now() WHERE id = 1",
        "UPDATE t SET many = ARRAY[age(until)]",
        "CREATE TABLE u AS SELECT age(until) FROM t",
        "ALTER TABLE t ALTER until TYPE interval USING age(until)",
        "ALTER TABLE t ADD d interval DEFAULT age(timestamp 'infinity')",
    ],
)
async def test_none_is_stored_while_a_node_of_0_3_may_read_it(statement: str) -> None:
    async with running_node() as node:
        early, late = session_of(node), session_of(node)
        assert early.settings.gate is node.peering.gate
        early.settings.gate = VersionGate()
        await run(early, "CREATE TABLE t (id serial PRIMARY KEY, until timestamptz, i interval, many interval[])")
        await run(early, "INSERT INTO t (until, i) VALUES ('infinity', '1 day')")
        assert (await failure(early, statement)).sqlstate == "55000"
        await run(late, statement)
