"""How a connection begins: versions, what is no PostgreSQL client, and roles that may not connect (any more)."""

from __future__ import annotations

import asyncio
import struct
from dataclasses import replace
from pathlib import Path

import psycopg
import pytest

from shardforge.node import Node
from tests.asynchronous import given_by
from tests.inprocess import MEMORY, running_node, session_of
from tests.inprocess import run as run_sql
from tests.peers import Authority
from tests.wire import SYNC, TERMINATE, TRUSTING, Wire, bind, describe, execute, parse, query, shown, with_node


@given_by(with_node)
async def test_versions_are_negotiated_as_libpq_expects(node: Node) -> None:
    """A server that answers 3.0 with the number 0, or not at all, loses the clients that ask for more."""

    for minor, options, negotiated, secret_bytes in (
        (0, {}, None, 4),
        (2, {}, None, 32),
        (9999, {}, (3 << 16) + 2, 32),
        (0, {"_pq_.new": "1"}, 3 << 16, 4),
    ):
        async with await Wire.connect(node, version=(3 << 16) + minor, **options) as client:
            told = dict(client.greeting)
            assert (struct.unpack_from("!I", told[b"v"])[0] if b"v" in told else None) == negotiated
            assert len(told[b"K"]) == 4 + secret_bytes


@pytest.mark.parametrize("minor", [0, 2])
@given_by(with_node)
async def test_a_statement_is_cancelled_by_a_key_of_either_length(node: Node, *, minor: int) -> None:
    async with await Wire.connect(node, version=(3 << 16) + minor) as client:
        key = dict(client.greeting)[b"K"]
        client.send(query("SELECT pg_sleep(60)"))
        for wrong in (key[:4], key[:-1] + bytes([key[-1] ^ 1]), key):
            _, writer = await asyncio.open_connection(*node.address)
            writer.write(struct.pack("!II", len(wrong) + 8, 80877102) + wrong)
            await writer.drain()
            writer.close()
        assert await client.until(b"Z") == ["T", "ERROR 57014 canceling statement due to user request", "Z I"]


@pytest.mark.parametrize("first", [TERMINATE, b"GET / HTTP/1.1\r\n\r\n", b"\0\0\0\1"])
@given_by(with_node)
async def test_what_is_no_client_is_told_nothing(node: Node, *, first: bytes) -> None:
    reader, writer = await asyncio.open_connection(*node.address)
    writer.write(first)
    assert await reader.read() == b""
    writer.close()


@given_by(with_node)
async def test_a_role_has_no_more_connections_than_its_limit(node: Node) -> None:
    session = session_of(node)
    await run_sql(session, "CREATE ROLE few LOGIN CONNECTION LIMIT 1")
    async with await Wire.connect(node, user="few"):
        async with await Wire.connect(node, user="few") as refused:
            assert shown(*refused.greeting[-1]) == 'FATAL 53300 too many connections for role "few"'
        await run_sql(session, "ALTER ROLE few SUPERUSER")
        async with await Wire.connect(node, user="few") as third:
            assert third.greeting[-1][0] == b"Z"
    await session.close()


async def test_a_password_proves_the_server_too(tmp_path: Path) -> None:
    """libpq binds the proof to the certificate, where it is asked to, or can."""

    certificate, key = Authority(tmp_path).certificate("server")
    security = replace(
        MEMORY.security, authentication="scram-sha-256", tls_certificate=str(certificate), tls_key=str(key)
    )
    async with running_node(replace(MEMORY, security=security)) as node:
        session = session_of(node)
        await run_sql(session, "ALTER ROLE shardforge PASSWORD 'x'")
        await run_sql(session, "CREATE ROLE late LOGIN PASSWORD 'x' VALID UNTIL '2001-01-01'")
        await session.close()

        async def connect(user: str = "shardforge", **options: str) -> None:
            host, port = node.address
            made = psycopg.AsyncConnection.connect(
                host=host, port=port, user=user, dbname="shardforge", password="x", **options
            )
            async with await made as client:
                await client.execute("SELECT 1")

        for binding in ("require", "prefer", "disable"):
            await connect(sslmode="require", channel_binding=binding)
        await connect(sslmode="disable")
        with pytest.raises(psycopg.OperationalError, match='password authentication failed for user "late"'):
            await connect("late")


async def test_a_statement_has_65535_parameters() -> None:
    async with running_node(TRUSTING) as node, await Wire.connect(node) as client:
        marks = ",".join(f"${number}" for number in range(1, 65536))
        sql = f"SELECT count(*) FROM unnest(ARRAY[{marks}]) AS x"
        types = [23] * 65535
        answers = await client.ask(
            parse(sql, "s", types), describe("S", "s"), bind("", "s", [b"1"] * 65535), execute(), SYNC
        )
        assert answers == ["1", "t", "T", "2", "D 65535", "C SELECT 1", "Z I"]
