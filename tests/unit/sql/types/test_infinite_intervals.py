"""Infinite intervals in all protocols and statements. Their arithmetic is in golden/routines/postgresql_18."""

from __future__ import annotations

from io import BytesIO

import asyncpg
import pytest

from tests.grpc_sql import Rpc
from tests.inprocess import run


async def test_they_pass_through_every_format_of_copy_and_through_grpc(node) -> None:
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
    async with Rpc(f"{host}:{port}") as client:
        result = await client.execute("SELECT i FROM t ORDER BY i")
    assert [row[0] for row in result.rows] == ["-infinity", "1 day", "infinity"]


@pytest.mark.parametrize(
    ("statement", "table", "column"),
    [
        ("CREATE VIEW v AS SELECT interval 'infinity'", "v", "v.interval"),
        ("INSERT INTO t (i) VALUES ('-infinity')", "t", "i"),
        ("UPDATE t SET i = until - now() WHERE id = 1", "t", "i"),
        ("UPDATE t SET many = ARRAY[age(until)]", "t", "many[1]"),
        ("CREATE TABLE u AS SELECT age(until) FROM t", "u", "age"),
        ("ALTER TABLE t ALTER until TYPE interval USING age(until)", "t", "until"),
        ("ALTER TABLE t ADD d interval DEFAULT age(timestamp 'infinity')", "t", "d"),
    ],
)
async def test_a_statement_stores_one(session, statement: str, table: str, column: str) -> None:
    await run(session, "CREATE TABLE t (id serial PRIMARY KEY, until timestamptz, i interval, many interval[])")
    await run(session, "INSERT INTO t (until, i) VALUES ('infinity', '1 day')")
    await run(session, statement)
    assert await run(session, f"SELECT bool_or(NOT isfinite({column})) FROM {table}") == [(True,)]
