"""A client that goes without a word is noticed, as soon as its session or its role asks for it."""

import socket

import pytest

psycopg = pytest.importorskip("psycopg")


async def test_a_clients_connection_is_probed_as_its_session_asks(node):
    dsn = f"host=127.0.0.1 port={node.address[1]} user=shardforge dbname=shardforge"
    options = "-c tcp_keepalives_idle=30"
    async with await psycopg.AsyncConnection.connect(dsn, options=options, autocommit=True) as client:
        await client.execute("SET tcp_keepalives_count = 4")
        (connection,) = node.server.connections
        sock = connection.transport.get_extra_info("socket")
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 30
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT) == 4
