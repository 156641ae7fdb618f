"""While audit.log cannot be written, audited work fails, the cluster says so, and all recovers by itself."""

from __future__ import annotations

import asyncio
import io
import json
import os
import random
import threading
from contextlib import asynccontextmanager, closing, contextmanager
from pathlib import Path

import asyncpg
import psycopg2
import pytest

from shardforge.adapters import audit_file, log_writer
from shardforge.client import connect_async
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.node import logs
from shardforge.server.peer.network import PeerNetwork
from shardforge.sql.session.process import Origin
from tests.asynchronous import async_fixture
from tests.grpc_sql import Rpc
from tests.inprocess import on_disk, running_node
from tests.pairs import pair
from tests.peers import until

REFUSED = asyncpg.InsufficientResourcesError


@pytest.fixture(autouse=True)
def quick_retries(monkeypatch):
    monkeypatch.setattr(log_writer, "RETRY_SECONDS", 0.01)
    monkeypatch.setattr(logs, "POLL_SECONDS", 0.01)


class Audited:
    """A node on a disk, and a superuser's connection to it."""

    def __init__(self, node, client):
        self.node, self.client = node, client
        self.file = Path(node.config.cluster.data_directory) / "logs/audit.log"

    def lines(self, *fields):
        return [tuple(map(json.loads(line).get, fields)) for line in self.file.read_text().splitlines()]

    def metric(self, name):
        return self.node.metrics()[name].samples[("audit.log",)]

    @asynccontextmanager
    async def broken(self, how="directory"):
        await self.node.sessions.audit.log.confirm()
        self.file.unlink()
        with BREAKAGES[how](self.file):
            yield
        await until(lambda: not self.metric("log_file_failing"))


@contextmanager
def _directory(file):
    file.mkdir()
    yield
    file.rmdir()


@contextmanager
def _replaced(make, file):
    make(file)
    yield
    file.unlink()


def _oversized(file):
    file.touch()
    os.truncate(file, 4 << 30)


@contextmanager
def _hanging(_file):
    released, write = threading.Event(), audit_file._AuditSink.write
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(audit_file._AuditSink, "write", lambda *given: released.wait(60) and write(*given))
        patch.setattr(audit_file, "HANG_SECONDS", 0.1)
        patch.setattr(log_writer, "HANG_SECONDS", 0.05)
        try:
            yield
        finally:
            released.set()


BREAKAGES = {
    "directory": _directory,
    "full disk": lambda file: _replaced(lambda at: at.symlink_to("/dev/full"), file),
    "pipe": lambda file: _replaced(os.mkfifo, file),
    "maximum size": lambda file: _replaced(_oversized, file),
    "hang": _hanging,
}
if not Path("/dev/full").exists():
    del BREAKAGES["full disk"]


@async_fixture
async def audited(tmp_path):
    async with running_node(on_disk(tmp_path)) as node:
        client = await asyncpg.connect(host="127.0.0.1", port=node.address[1], user="shardforge")
        await client.execute(
            "CREATE TABLE t (a int PRIMARY KEY, b int); INSERT INTO t VALUES (1, 1); CREATE SEQUENCE s;"
            "CREATE FUNCTION peek(k int) RETURNS int STABLE LANGUAGE plpgsql"
            " AS 'BEGIN RETURN (SELECT b FROM t WHERE a = k); END'"
        )
        await client.execute("ALTER SYSTEM SET pgaudit.log = 'all'")
        yield Audited(node, client)
        await client.close()


async def test_audited_statements_have_no_effect_however_the_file_fails(audited):
    client = audited.client
    statements = [
        *("INSERT INTO t VALUES (2, 2)", "SELECT b FROM t WHERE a = 1", "SELECT nextval('s')", "TRUNCATE t"),
        *("CREATE TABLE u ()", "ALTER SYSTEM SET work_mem = '7MB'", "DO 'BEGIN DELETE FROM t; COMMIT; END'"),
    ]
    for how in BREAKAGES:
        for first in (0, 5):  # the statement that finds the failure is logged before it runs, or afterwards
            async with audited.broken(how):
                for sql in statements[first:] + statements[:first]:
                    with pytest.raises(REFUSED, match="the audit log cannot be written"):
                        await client.execute(sql)
                with pytest.raises(REFUSED):
                    await client.copy_to_table("t", source=io.BytesIO(b"3\t3\n"))
                with pytest.raises(REFUSED):
                    await client.copy_from_table("t", output=io.BytesIO())
                assert audited.metric("log_file_failing"), how
            state = "SELECT sum(a), to_regclass('u'), current_setting('work_mem') = '7MB', (SELECT is_called FROM s)"
            assert tuple(await client.fetchrow(f"{state} FROM t")) == (1, None, False, False), how
            assert audited.lines("command")[-1] == ("SELECT",)


async def test_a_command_is_rolled_back_if_only_its_own_line_fails(audited, monkeypatch):
    write = audit_file._AuditSink.write

    def passes_probes(sink, data):
        if data:
            raise OSError(0, "quota")
        write(sink, data)

    for sql in ("CREATE TABLE u ()", "COPY t FROM STDIN", "COPY t TO STDOUT"):
        await audited.node.sessions.audit.log.confirm()
        with monkeypatch.context() as patch:
            patch.setattr(audit_file._AuditSink, "write", passes_probes)
            with pytest.raises(REFUSED, match="quota"):
                await audited.client.execute(sql)
        await until(lambda: not audited.metric("log_file_failing"))
    assert await audited.client.fetchval("SELECT to_regclass('u')") is None
    await audited.client.execute("BEGIN; LOCK t NOWAIT; COMMIT")


async def test_a_routine_cannot_catch_the_refusal_and_continue_without_a_line(audited):
    await audited.client.execute(
        "CREATE FUNCTION secret() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 7; END';"
        "CREATE PROCEDURE insist() LANGUAGE plpgsql AS"
        " 'BEGIN BEGIN PERFORM peek(1); EXCEPTION WHEN OTHERS THEN END; DELETE FROM t; END';"
        "SET pgaudit.log = read, write"
    )
    async with audited.broken():
        with pytest.raises(REFUSED):
            await audited.client.execute("CALL insist()")
    assert await audited.client.fetchval("SELECT count(*) FROM t") == 1


async def test_routines_wait_for_their_lines_wherever_they_are_called_and_get_each_once(audited):
    client = audited.client
    await client.execute(
        "CREATE FUNCTION twice(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 2 * n; END';"
        "CREATE DOMAIN small AS int CHECK (twice(VALUE) < 100); SET pgaudit.log = function;"
        "CREATE TABLE u (a small PRIMARY KEY DEFAULT twice(1) CHECK (twice(a) > 0),"
        " b int GENERATED ALWAYS AS (twice(a)) STORED); INSERT INTO u DEFAULT VALUES; CREATE INDEX ON u (twice(a));"
        "ALTER TABLE u ADD c int DEFAULT twice(3); ANALYZE u"
    )
    for sql in [
        *("SELECT twice($1)", "SELECT twice(b) FROM t WHERE a = $1", "SELECT b FROM t WHERE a = twice($1) - twice(1)"),
        *(
            "UPDATE t SET b = twice(b) WHERE a = $1",
            "SELECT peek($1)",
            "SELECT a FROM t WHERE a >= $1 ORDER BY twice(a)",
        ),
    ]:
        await client.fetch(sql, 1)
        before = len(audited.lines())
        await client.fetch(sql, 1)
        assert audited.lines("command")[before:] == [("EXECUTE",)], sql
    await client.execute("INSERT INTO u (a) VALUES ($1)", 5)
    await client.copy_to_table("u", source=io.BytesIO(b"6\n"), columns=["a"])
    assert await client.fetchval("SELECT b FROM u WHERE twice(a) = twice(6)") == 12


async def test_a_routine_in_a_statement_without_lines_gets_its_own_once(audited):
    client = audited.client
    await client.execute(
        "CREATE ROLE auditor; GRANT SELECT ON t TO auditor; CREATE TABLE u (a int PRIMARY KEY, b int);"
        "CREATE FUNCTION look(k int) RETURNS int STABLE LANGUAGE sql AS 'SELECT b FROM t WHERE a = k';"
        "INSERT INTO u VALUES (1, 1); SET pgaudit.role = auditor; SET pgaudit.log = none"
    )
    for function in ("peek", "look"):
        for sql in ("SELECT {}($1)", "SELECT {}(b) FROM u WHERE a = $1", "UPDATE u SET b = {}(b) WHERE a = $1"):
            before = len(audited.lines())
            for _ in range(3):
                await client.fetch(sql.format(function), 1)
            assert audited.lines("object_name")[before:] == [("public.t",)] * 3, sql
    await client.execute("CREATE DOMAIN known AS int CHECK (peek(VALUE) = 1)")
    for sql in ("SELECT $1::known", "SELECT b::known FROM u WHERE a = $1"):
        await client.fetch(sql, 1)
        before = len(audited.lines())
        await client.fetch(sql, 1)
        assert audited.lines("object_name")[before:] == [("public.t",)], sql


async def test_grpc_and_operators_commands_are_refused_too_but_the_node_may_stop(audited, tmp_path):
    address = f"127.0.0.1:{audited.node.address[1]}"
    async with connect_async(address) as client, Rpc(address) as rpc, audited.broken():
        for call in (lambda: rpc.execute("DELETE FROM t"), lambda: client.backup(tmp_path / "backup")):
            with pytest.raises(DatabaseError) as refusal:
                await call()
            assert refusal.value.sqlstate == "53000"

        async def work():
            return b"done"

        origin = next(iter(audited.node.sessions.clients)).origin
        assert await audited.node.sessions.audit.operation("stop.may", origin, "", {}, work) == b"done"
    assert await audited.client.fetchval("SELECT count(*) FROM t") == 1


async def test_replication_commands_and_feeds_are_refused_too(audited):
    dsn = f"host=127.0.0.1 port={audited.node.address[1]} user=shardforge dbname=shardforge"

    def refusals():
        with closing(psycopg2.connect(dsn, replication="database")) as connection:
            connection.autocommit = True
            for sql in ("CREATE_REPLICATION_SLOT one LOGICAL pgoutput", "SELECT * FROM t"):
                with pytest.raises(psycopg2.errors.InsufficientResources):
                    connection.cursor().execute(sql)

    async with audited.broken():
        await asyncio.to_thread(refusals)
        with pytest.raises(REFUSED):
            await audited.client.execute("COPY t TO STDOUT (changefeed)")
    assert await audited.client.fetchval("SELECT count(*) FROM pg_replication_slots") == 0


async def test_a_superuser_gets_in_and_out_and_the_log_then_has_those_lines_and_its_gap(audited):
    node, count = audited.node, "SELECT count(*) FROM t"
    await audited.client.execute("BEGIN; INSERT INTO t VALUES (2, 2)")
    async with audited.broken():
        admin = await asyncpg.connect(host="127.0.0.1", port=node.address[1], user="shardforge")
        await audited.client.execute("COMMIT")
        await admin.execute("SET pgaudit.log = none")
        assert await admin.fetchval(count) == 2
        await admin.close()
        await audited.client.execute("ALTER SYSTEM SET monitoring.audit_required = false")
        assert await audited.client.fetchval(count) == 2
        node.sessions.audit.log.file.writer._queue_bytes = 1
        for _ in range(3):
            assert await audited.client.fetchval(count) == 2
        assert audited.metric("log_lines_dropped_total") == 3
    await until(lambda: ("GAP",) in audited.lines("command"))
    written = [*((command, None) for command in ("LOGIN", "COMMIT", "SET", "ALTER SYSTEM", "SELECT")), ("GAP", 3)]
    assert audited.lines("command", "lines") == written


async def test_every_node_sees_the_cluster_degraded_and_the_system_log_says_so_once(tmp_path):
    async with pair(on_disk(tmp_path)) as both:
        await (await both.connect_to_leader()).execute("ALTER SYSTEM SET pgaudit.log = ddl")
        audited = Audited(both.other, await both.connect())

        def job():
            return next(job for job in both.other.jobs.statuses() if job.name == "audit log")

        async def verdicts():
            return [await node.operations.status() for node in (both.node, both.other)]

        async with audited.broken():
            with pytest.raises(REFUSED):
                await audited.client.execute("CREATE TABLE t ()")
            await until(lambda: job().failures > 3)
            for status in await verdicts():
                assert status["health"] == "degraded"
                assert f'"audit log" keeps failing at node {both.other.id}' in status["summary"]
        await until(lambda: not job().failing)
        assert not any("audit log" in status["summary"] for status in await verdicts())
    said = [json.loads(line)["event"] for line in (tmp_path / "logs/system.log").read_text().splitlines()]
    failure, recovery = (line for line in said if "audit log" in line)
    assert ("Is a directory" in failure, "has recovered" in recovery) == (True, True)


def refuse_logins(audited, count, host="10.0.0.1"):
    for _ in range(count):
        audited.node.sessions.audit.log_refusal(DatabaseError("no", "28P01"), Origin(host, 1), "é" * 200, "shardforge")


async def test_failed_logins_cannot_fill_the_file(audited):
    await audited.client.execute("ALTER SYSTEM SET monitoring.audit_max_size = '1MB'")
    clock, log = audited.node.sessions.clock, audited.node.sessions.audit.log
    for minute in range(1, 1000):
        log.append_anonymous(
            clock.wall_us() + minute * 60_000_000, "10.0.0.1", {"user": "x" * 2000, "outcome": "failed"}
        )
    refuse_logins(audited, 2000)
    assert await audited.client.fetchval("SELECT b FROM t") == 1
    assert audited.file.stat().st_size < (1 << 20) // 8
    before = audited.lines("outcome", "count")
    audited.file.unlink()
    await audited.client.execute("SELECT 1")
    log.record_gap(clock.wall_us() + 2000 * 60_000_000)
    await log.confirm()
    failed = [count or 1 for outcome, count in before + audited.lines("outcome", "count") if outcome == "failed"]
    assert sum(failed) == 999 + 2000, "the next file has the number of the rest"


async def test_a_flood_of_failed_logins_is_summarized_and_hides_no_other_client(audited):
    refuse_logins(audited, 500)
    refuse_logins(audited, 1, "10.0.0.2")
    log = audited.node.sessions.audit.log
    log.record_gap(audited.node.sessions.clock.wall_us() + 60_000_000)
    await log.confirm()
    failed = [line[1:] for line in audited.lines("outcome", "client", "count", "clients") if line[0] == "failed"]
    *first, other, summary = failed
    assert 5 < len(first) < 50
    assert (other, summary) == (("10.0.0.2", None, None), (None, 500 - len(first), {"10.0.0.1": 500 - len(first)}))


async def test_commands_without_credentials_have_the_quota_of_failed_logins(audited):
    await audited.client.execute("ALTER ROLE shardforge PASSWORD 'right'")
    await audited.client.execute("ALTER SYSTEM SET security.authentication = 'scram-sha-256'")
    network = PeerNetwork(NodeId(0), "", random.Random(1), None)
    for _ in range(120):
        with pytest.raises(DatabaseError, match="only for operators"):
            await network.ask(f"127.0.0.1:{audited.node.address[1]}", "stop.check", b"", 5)
    await network.close()
    await audited.node.sessions.audit.log.confirm()
    assert 10 < audited.lines("class").count(("OPERATION",)) < 100
