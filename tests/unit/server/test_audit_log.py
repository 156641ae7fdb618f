"""The audit log by each protocol: statements, logins, operators' commands, and the file."""

from __future__ import annotations

import asyncio
import io
import json
import random

import asyncpg
import psycopg
import psycopg2
import pytest

from shardforge.client import Client
from shardforge.client.calls import Target
from shardforge.embedded import EmbeddedClient
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.node.standby import PROMOTE
from shardforge.rpc.calls import pack
from shardforge.server.grpc.operations import described
from shardforge.server.peer.network import PeerNetwork
from shardforge.v1 import database_pb2 as pb
from tests.grpc_sql import Rpc
from tests.inprocess import run_each
from tests.unit.server.test_web import console

TABLE = "CREATE TABLE t (a int PRIMARY KEY, b int)"


def client_of(node, user="shardforge", password=None, database="shardforge"):
    return Client(Target(f"127.0.0.1:{node.address[1]}", user, password, database, tls=False))


@pytest.mark.parametrize("at_leader", [True, False])
async def test_each_execution_gets_one_line_whichever_way_it_takes(both, trail, at_leader):
    client = await (both.connect_to_leader() if at_leader else both.connect())
    admin = await both.connect_to_leader()
    await admin.execute(f"{TABLE}; INSERT INTO t SELECT generate_series(1, 1100)")
    await admin.execute("ALTER SYSTEM SET pgaudit.log = read, write")
    for begin, end in [(";", ";"), ("BEGIN", "ROLLBACK")]:
        await client.execute(f"SHOW port; {begin}")
        for sql in [
            "SELECT b FROM t WHERE a = $1",
            "SELECT b FROM t WHERE a > $1 ORDER BY a LIMIT 2",
            "SELECT b FROM t WHERE a > $1 AND b < 0 ORDER BY a LIMIT 2",  # its fast path gives up
            "UPDATE t SET b = 1 WHERE a = $1",
            "DELETE FROM t WHERE a = $1",
            "INSERT INTO t VALUES ($1) ON CONFLICT DO NOTHING",
        ]:
            for key in (1, 2):
                await client.execute(sql.replace("$1", str(key)))
                await client.fetch(sql, key)
                await client.fetchrow(sql, key)
            await client.executemany(sql, [(3,), (4,), (5,)])
            lines = trail.take("command", "statement_id")
            assert lines == [(sql.split()[0], lines[0][1] + n) for n in range(9)], sql
        await client.execute(f"SHOW port; {end}")
    ways = (both.node if at_leader else both.other).telemetry.ways
    assert ways["read_by_key" if at_leader else "parked_read"].taken >= 9
    await client.execute("SET pgaudit.log_relation = on")
    await client.copy_to_table("t", source=io.BytesIO(b"0\t0\n"))
    assert trail.take("command", "object_name") == [("INSERT", "public.t"), ("COPY", "")]


async def test_function_calls_feeds_and_replication_commands_are_logged(node, session, trail):
    await run_each(
        session, TABLE, "ALTER SYSTEM SET pgaudit.log = read, ddl", "ALTER SYSTEM SET pgaudit.log_relation = on"
    )
    dsn = f"host=127.0.0.1 port={node.address[1]} user=shardforge dbname=shardforge"
    now = await session.coordinator.oracle.next()

    def work():
        connection = psycopg2.connect(dsn)
        connection.lobject().write("a")
        assert ("SELECT pg_catalog.lowrite($1, $2)",) in trail.take("statement")
        connection.cursor().copy_expert(f"COPY t TO STDOUT (changefeed, cursor {now}, until {now})", io.StringIO())
        assert trail.take("command", "object_name") == [("SELECT", "public.t"), ("COPY", "")]
        connection.close()
        with psycopg.connect(dsn, replication="database", autocommit=True) as replica:
            for command in (b"DROP_REPLICATION_SLOT s", b"START_REPLICATION SLOT s LOGICAL 0/0"):
                replica.pgconn.exec_(command)
        assert trail.take("class", "protocol") == [("LOGIN", "replication"), ("DDL", None), ("READ", None)]

    await asyncio.to_thread(work)


async def test_logins_of_an_audited_role_are_logged_by_each_protocol(trail):
    async def by_grpc(password, database="shardforge"):
        async with Rpc(both.other.advertised, user="ann", password=password, database=database) as rpc:
            await rpc.execute("SELECT 1")

    async with console() as (both, tab):
        admin = await both.connect()
        await admin.execute("CREATE ROLE ann LOGIN PASSWORD 'right'; ALTER ROLE ann SET pgaudit.log = role")
        await admin.execute("ALTER SYSTEM SET security.rules = 'host all ann all md5\nhost all all all trust'")
        await both.connect()
        await both.connect(user="ann", password="right")
        await by_grpc("right")
        await tab.log_in("ann", "right")
        assert trail.take("user", "protocol") == [("ann", "postgresql"), ("ann", "grpc"), ("ann", "console")]
        for given in ({"password": "wrong"}, {"password": "right", "server_settings": {"pgaudit.log": "none"}}):
            with pytest.raises(asyncpg.PostgresError):
                await both.connect(user="ann", ssl=False, **given)
        for given in (("wrong",), ("right", "nowhere")):
            with pytest.raises(DatabaseError):
                await by_grpc(*given)
        await tab.log_in("ann", "wrong")
        assert trail.take("client", "sqlstate") == [
            ("127.0.0.1", one) for one in ("28P01", "42501", "28P01", "3D000", "28P01")
        ]


async def test_backups_restores_and_promotions_are_logged(node, session, trail, tmp_path):
    await run_each(session, TABLE, "CREATE ROLE ann LOGIN", "ALTER DATABASE shardforge SET pgaudit.log = ddl")
    place, key, promotion = str(tmp_path / "place"), tmp_path / "key", pack((0, False, False))
    key.write_text("ab" * 32)

    def work():
        with client_of(node) as client, client_of(node, "ann") as ann:
            client.backup(place, key_file=key)
            client.restore(place, key_file=key, database="shardforge", name="copied")
            ended = {command for command, outcome in trail.take("command", "outcome") if outcome == "succeeded"}
            assert ended - {"ReleaseHistory"} == {"HoldHistory", "KeepHistory", "BeginRestore", "FinishRestore"}
            with pytest.raises(DatabaseError):
                ann.backup(place, key_file=key)
            with pytest.raises(DatabaseError):
                ann.operate(PROMOTE.name, promotion)
            assert {("ann", "HoldHistory", "42501"), ("ann", PROMOTE.name, "42501")} < {
                *trail.take("user", "command", "sqlstate")
            }

    await asyncio.to_thread(work)
    command = PeerNetwork(NodeId(0), "", random.Random(), None)
    try:
        with pytest.raises(DatabaseError):  # this cluster is no standby
            await command.ask(node.advertised, PROMOTE.name, promotion, 10)
    finally:
        await command.close()
    assert trail.take("command", "client", "outcome") == [
        (PROMOTE.name, "127.0.0.1", one) for one in ("started", "failed")
    ]


@pytest.mark.parametrize(
    ("destination", "shown"),
    [("s3://a/b", "s3://a/b"), ("s3://ann:hunter2@a/b", "<redacted>"), ("az://a?sig=hunter2", "<redacted>")],
)
def test_an_operation_shows_neither_keys_nor_credentials(destination, shown):
    request = pb.CreateBackupRequest(destination=destination, key=b"hunter2", full=True).SerializeToString()
    assert described("CreateBackup", request) == ("CreateBackup", {"destination": shown, "full": True})


def test_no_text_forges_a_line_of_the_file(tmp_path):
    forged, file = '\n{"class": "ROLE"}\r\x85\u2028\x1b[2K\\', tmp_path / "logs/audit.log"
    sql = 'CREATE TABLE "{}" ()'.format(forged.replace('"', '""'))
    with EmbeddedClient(tmp_path, "shardforge", "shardforge") as client:
        client.execute("ALTER SYSTEM SET pgaudit.log = ddl")
        assert not file.exists()
        client.execute(sql, settings={"application_name": forged})
        lines = file.rename(tmp_path / "rotated").read_text("ascii").splitlines()
        client.execute(TABLE)
    assert all(line.isprintable() for line in lines)
    login, made = map(json.loads, lines)
    assert (login["class"], made["statement"], made["application"]) == ("LOGIN", sql, forged)
    assert "public.t" in file.read_text()
