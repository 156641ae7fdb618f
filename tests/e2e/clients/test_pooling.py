"""The tenant pools on real nodes, as a role that has only a password and the rights on its table."""

from __future__ import annotations

import asyncio
import logging
import os
import random
import signal
import socket
import struct
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from threading import Thread
from typing import Any

import psycopg
import pytest
import sqlalchemy
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

from shardforge.ids import node_of_session
from shardforge.pool import checkout, queries, use_tenant
from shardforge.pool.psycopg import AsyncTenantPool, TenantPool
from shardforge.pool.routing import QUIET_SECONDS, Answer
from shardforge.pool.sqlalchemy import AsyncTenantQueuePool, TenantQueuePool
from shardforge.testing import cluster as cluster_in_process
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.commands import command
from tests.e2e.machines import give, processes
from tests.e2e.pages import blocks
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import SECONDS_MAX, until

pytestmark = pytest.mark.e2e

PASSWORD = "not-for-the-logs"
TENANTS = range(60)
SCHEMA = f"""
CREATE TABLE task (tenant_id bigint PRIMARY KEY, done bool) WITH (shard_key = 'tenant_id');
INSERT INTO task SELECT generate_series(0, {TENANTS[-1]}), false;
CREATE ROLE app LOGIN PASSWORD '{PASSWORD}';
GRANT SELECT, UPDATE ON task TO app
"""
READ = "SELECT pg_backend_pid() FROM task WHERE tenant_id = {}"
SETTLED = {"SHARDFORGE_SHARDING_REBALANCE_THRESHOLD": "1", "SHARDFORGE_SHARDING_REST_SEC": "3600"}
"""Shards stay where the test has put them."""
KINDS = ["psycopg", "async psycopg", "sqlalchemy", "async sqlalchemy"]


class Client:
    """One of the four pools, behind one synchronous interface."""

    def __init__(self, kind: str, dsn: str, size: int = 20, **options: Any) -> None:
        self._kind, self._loop = kind, asyncio.new_event_loop()
        self._thread = Thread(target=self._loop.run_forever)  # the pool also connects between the calls
        self._thread.start()
        options = {"table": "task", **options}
        if "psycopg" in kind:
            create: Any = AsyncTenantPool if "async" in kind else TenantPool
            self.pool: Any = create(dsn, max_size=size, open=False, **options)
            if opening := self.pool.open():
                self._run(opening)
        else:
            create = create_async_engine if "async" in kind else sqlalchemy.create_engine
            options["poolclass"] = AsyncTenantQueuePool if "async" in kind else TenantQueuePool
            self.pool = create("postgresql+psycopg://", connect_args=conninfo_to_dict(dsn), pool_size=size, **options)

    def pids(self, tenants: list[Any], text: str = READ, *, at_once: int = 1) -> list[int]:
        """Run a block for each tenant, and return the ids of their sessions."""
        if "async" in self._kind:
            return self._run(self._pids(tenants, text, asyncio.Semaphore(at_once)))
        with ThreadPoolExecutor(at_once) as threads:
            return list(threads.map(lambda tenant: self.pid(tenant, text), tenants))

    def nodes(self, tenants: list[Any], text: str = READ) -> list[int]:
        return list(map(node_of_session, self.pids(tenants, text)))

    def pid(self, tenant: Any, text: str = READ) -> int:
        if self._kind == "psycopg":
            with self.pool.connection(tenant) as connection:
                return connection.execute(text.format(tenant)).fetchone()[0]
        with use_tenant(tenant), Session(self.pool) as session:
            return session.scalar(sqlalchemy.text(text.format(tenant)))

    async def _pids(self, tenants: list[Any], text: str, turns: asyncio.Semaphore) -> list[int]:
        async def one(tenant: Any) -> int:
            async with turns:
                if "psycopg" in self._kind:
                    async with self.pool.connection(tenant) as connection:
                        return (await (await connection.execute(text.format(tenant))).fetchone())[0]
                with use_tenant(tenant):
                    async with self.pool.begin() as connection:
                        return await connection.scalar(sqlalchemy.text(text.format(tenant)))

        return await asyncio.gather(*map(one, tenants))

    def close(self) -> None:
        ending = self.pool.close() if "psycopg" in self._kind else self.pool.dispose()
        if ending is not None:
            self._run(ending)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _run(self, work: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(SECONDS_MAX)


def create_tenants(node: ServerProcess, admin: psycopg.Connection[Any]) -> list[int]:
    """Create the table and the role, isolate two tenants, and return the shards that have tenants."""
    admin.execute(SCHEMA.encode())
    for tenant in (7, 42):
        node.ask("tenant.isolate", ("shardforge", "public", "task", [str(tenant)]), SECONDS_MAX)
    shards = "SELECT DISTINCT (shardforge_leader('task', tenant_id::text)).shard FROM task ORDER BY 1"
    return [shard for (shard,) in admin.execute(shards) if shard]


def leaders(admin: psycopg.Connection[Any]) -> dict[int, int]:
    """The node that leads each tenant, as the leaders themselves report it."""
    of_shard = {row[0]: row[4] for row in admin.execute("SHOW SHARDS")}
    shards = admin.execute("SELECT tenant_id, (shardforge_leader('task', tenant_id::text)).shard FROM task")
    return {tenant: of_shard.get(shard) for tenant, shard in shards}


def tenant_at(admin: psycopg.Connection[Any], node: int) -> int:
    return until(lambda: [tenant for tenant, leader in leaders(admin).items() if leader == node])[0]


def sessions(admin: psycopg.Connection[Any]) -> int:
    return admin.execute("SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'").fetchall()[0][0]


def counted(monkeypatch: pytest.MonkeyPatch, owner: Any, name: str) -> list[Any]:
    """The calls of a function from now on."""
    calls, original = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *given, **named: calls.append(given) or original(*given, **named))
    return calls


# ---- one machine with two processes ----------------------------------------------------------------


@pytest.fixture(scope="module")
def machine(module_path: Path) -> Iterator[ServerProcess]:
    certs = module_path / "certs"
    for words in (["ca"], ["node", "127.0.0.1"]):
        command("cert", *words, "--dir", certs).check_returncode()
    tls = {
        "SHARDFORGE_SECURITY_TLS_CERTIFICATE": str(certs / "127.0.0.1" / "node.crt"),
        "SHARDFORGE_SECURITY_TLS_KEY": str(certs / "127.0.0.1" / "node.key"),
    }
    made = ServerProcess(module_path / "machine", settings=SETTLED | tls, arguments=("--processes", "2"))
    made.start()
    try:
        with made.connect() as admin:
            for number, shard in enumerate(create_tenants(made, admin)):
                give(made, shard, number % 2 + 1)
        yield made
    finally:
        made.kill()


@pytest.fixture
def dsn(machine: ServerProcess) -> str:
    tls = f"sslmode=verify-full sslrootcert={machine.folder.parent / 'certs' / 'ca.crt'}"
    return f"{machine.dsn} hostaddr=127.0.0.1 user=app password={PASSWORD} {tls}"


@pytest.fixture
def admin(machine: ServerProcess) -> Iterator[psycopg.Connection[Any]]:
    with machine.connect() as connection:
        until(lambda: sessions(connection) == 0)
        yield connection


@pytest.mark.parametrize("kind", KINDS)
def test_blocks_reach_their_leaders_without_a_round_trip(kind, dsn, admin, monkeypatch, caplog) -> None:
    caplog.set_level(logging.DEBUG)
    expected, tenants = leaders(admin), random.Random(1).choices(TENANTS, k=300)
    lookups = counted(monkeypatch, queries, "look_up")
    with closing(Client(kind, dsn, refresh_seconds=1000)) as client:
        reached = client.nodes(tenants)
        assert set(reached) == {1, 2}
        assert sum(node == expected[tenant] for node, tenant in zip(reached, tenants, strict=True)) >= 0.95 * 300
        assert len(lookups) == len(set(tenants))
        encrypted = "SELECT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE usename = 'app'"
        assert set(admin.execute(encrypted)) == {(True,)}
        assert PASSWORD not in caplog.text + repr(client.pool)


@pytest.mark.parametrize("kind", KINDS)
def test_the_bound_holds_and_an_idle_connection_makes_room(kind, dsn, admin) -> None:
    first, second = tenant_at(admin, 1), tenant_at(admin, 2)
    counting = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'"
    with closing(Client(kind, dsn, size=3)) as client:
        assert max(client.pids([first, second] * 40, counting, at_once=8)) == 3
    until(lambda: sessions(admin) == 0)
    with closing(Client(kind, dsn, size=1)) as client:
        for tenant, node in ((first, 1), (second, 2)):
            until(lambda: client.nodes([tenant]) == [node])  # noqa: B023
            until(lambda: sessions(admin) == 1)


@pytest.mark.parametrize("kind", KINDS)
def test_a_full_server_or_a_bad_tenant_fails_no_checkout(kind, dsn, admin, caplog) -> None:
    tenants = [tenant_at(admin, 1), tenant_at(admin, 2)]
    admin.execute("ALTER ROLE app CONNECTION LIMIT 1")
    try:
        with closing(Client(kind, dsn)) as client:
            assert len(set(client.pids([*tenants, "a secret", (1, 2), "\0", None] * 5, "SELECT pg_backend_pid()"))) == 1
    finally:
        admin.execute("ALTER ROLE app CONNECTION LIMIT -1")
    assert caplog.text.count("22P02") == 1
    assert "a secret" not in caplog.text


def test_a_moved_leader_and_a_restarted_first_process_are_followed(machine, dsn, admin) -> None:
    tenant = tenant_at(admin, 2)
    [(shard,)] = admin.execute("SELECT shard FROM shardforge_leader('task', %s)", [str(tenant)])
    with ExitStack() as stack:
        clients = [stack.enter_context(closing(Client(kind, dsn, refresh_seconds=0.2))) for kind in KINDS]

        def all_reach(node: int) -> None:
            until(lambda: [client.nodes([tenant], "SELECT pg_backend_pid()") for client in clients] == [[node]] * 4)

        all_reach(2)
        give(machine, shard, 1)
        all_reach(1)
        kill(processes(machine)[1])
        all_reach(1)
        give(machine, shard, 2)
        all_reach(2)


def kill(process: int) -> None:
    """Kill a process, and wait until its sockets are closed."""
    os.kill(process, signal.SIGKILL)
    until(lambda: not Path(f"/proc/{process}").exists())


@pytest.mark.parametrize("kind", KINDS)
def test_an_address_that_leads_to_another_cluster_is_not_used(kind, dsn, admin, monkeypatch, caplog) -> None:
    async def through_a_tunnel(*given: Any) -> Answer:
        return (await look_up(*given))._replace(address=other.node_address(1))

    look_up = queries.look_up
    monkeypatch.setattr(queries, "look_up", through_a_tunnel)
    with cluster_in_process(nodes=1) as other:
        with psycopg.connect(other.dsn, autocommit=True) as connection:
            connection.execute(f"CREATE ROLE app LOGIN PASSWORD '{PASSWORD}'".encode())
        with closing(Client(kind, f"{dsn} sslmode=prefer")) as client:
            until(lambda: client.pids([1, 2, 3]) and "belongs to another cluster" in caplog.text)


def test_a_node_without_a_majority_is_not_used(monkeypatch, caplog) -> None:
    async def outdated(*given: Any) -> Answer:
        return (await look_up(*given))._replace(address=nodes.node_address(cut_off))

    def offers_stale_reads(options: str = "") -> bool:
        with suppress(psycopg.OperationalError), psycopg.connect(nodes.node_dsn(cut_off), options=options) as stale:
            assert stale.execute("SELECT shardforge_cluster_id()").fetchall() == cluster_id
            return stale.info.parameter_status("in_hot_standby") == "on"
        return False

    look_up = queries.look_up
    monkeypatch.setattr(queries, "look_up", outdated)
    with cluster_in_process(nodes=3) as nodes:
        with psycopg.connect(nodes.dsn, autocommit=True) as connection:
            connection.execute(SCHEMA.encode())
            cluster_id = connection.execute("SELECT shardforge_cluster_id()").fetchall()
        cut_off = nodes.serving % 3 + 1
        until(lambda: offers_stale_reads("-c shardforge.consistency_level=eventual"))  # it has a copy of every shard
        nodes.partition({cut_off})
        until(offers_stale_reads)
        with closing(Client("psycopg", nodes.node_dsn(nodes.serving))) as client:
            until(lambda: client.nodes([1]) != [cut_off] and "serves only stale reads" in caplog.text)
        nodes.heal()


async def test_a_cancelled_checkout_loses_no_connection(dsn, admin, monkeypatch) -> None:
    async def endless(connection: Any, *_: Any) -> None:
        connection.pgconn.send_query(b"SELECT 1")
        looking_up.set()
        await asyncio.Event().wait()

    async def block() -> None:
        async with pool.connection(1) as connection:
            await connection.execute("SELECT 1")

    looking_up = asyncio.Event()
    async with AsyncTenantPool(dsn, table="task", max_size=1, open=False) as pool:
        monkeypatch.setattr(queries, "look_up", endless)
        task = asyncio.create_task(block())
        await looking_up.wait()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        monkeypatch.undo()
        await block()


@pytest.mark.parametrize("kind", ["psycopg", "sqlalchemy"])
def test_a_stranger_at_an_address_does_not_get_the_password(kind, dsn, admin, monkeypatch) -> None:
    async def through_a_tunnel(*given: Any) -> Answer:
        return (await look_up(*given))._replace(address=f"127.0.0.1:{stranger.getsockname()[1]}")

    look_up = queries.look_up
    monkeypatch.setattr(queries, "look_up", through_a_tunnel)
    plain = f"{dsn} sslmode=disable gssencmode=disable"
    with (
        socket.create_server(("127.0.0.1", 0)) as stranger,
        closing(Client(kind, plain)) as client,
        ThreadPoolExecutor(1) as thread,
    ):
        served = thread.submit(client.pids, [1] * 20)
        stranger.settimeout(SECONDS_MAX)
        with stranger.accept()[0] as caller:
            assert b"app" in caller.recv(1000)
            caller.sendall(struct.pack("!cii", b"R", 8, 3))  # AuthenticationCleartextPassword
            assert PASSWORD.encode() not in caller.recv(1000)
        assert served.result()


async def test_a_lookup_does_not_cost_a_request_its_turn(dsn, admin) -> None:
    async def block(tenant: int | None) -> None:
        async with pool.connection(tenant):
            served.append(tenant)

    served: list[int | None] = []
    pool = AsyncTenantPool(dsn, table="task", max_size=1, open=False)
    async with pool, asyncio.TaskGroup() as tasks, pool.connection():
        for tenant in (1, None):
            tasks.create_task(block(tenant))
            await asyncio.sleep(0)
    assert served == [1, None]


@pytest.mark.parametrize("event", ["checkout", "connect"])
def test_a_listener_of_sqlalchemy_may_begin_a_transaction(event, dsn, admin) -> None:
    def set_user(connection: Any, *_: Any) -> None:
        connection.execute("SET app.user_id = 7")
        fresh.append(connection.info.backend_pid)

    fresh: list[int] = []
    expected, tenants = leaders(admin), [*TENANTS[:10]] * 2
    with closing(Client("sqlalchemy", dsn)) as client:
        sqlalchemy.event.listen(client.pool, event, set_user)
        assert client.pids([1], "SELECT current_setting('app.user_id')") == ["7"]
        assert client.nodes(tenants)[10:] == [expected[tenant] for tenant in tenants[10:]]
        assert len(set(fresh)) <= 3


@pytest.mark.parametrize("kind", ["psycopg", "sqlalchemy"])
def test_the_pool_follows_its_connection_string_to_another_cluster(kind, dsn, admin, monkeypatch) -> None:
    """As after a change of DNS, while the former cluster keeps running."""

    def resolve(*given: Any) -> None:
        if given[-1]["hostaddr"]:  # the pool clears it when it connects to a leader
            given[-1].update(conninfo_to_dict(current[0]))

    def clusters() -> set[Any]:
        return set(client.pids([1, 7, 42] * 3, "SELECT shardforge_cluster_id()"))

    current, skipped = [dsn], [0.0]
    monkeypatch.setattr(checkout, "perf_counter", lambda: queries.perf_counter() + skipped[0])
    options = {"pool_recycle": 0} if kind == "sqlalchemy" else {}
    with cluster_in_process(nodes=1) as other, closing(Client(kind, dsn, **options)) as client:
        with psycopg.connect(other.dsn, autocommit=True) as connection:
            connection.execute(SCHEMA.encode())
            [(moved_to,)] = connection.execute("SELECT shardforge_cluster_id()")
        if kind == "sqlalchemy":
            sqlalchemy.event.listen(client.pool, "do_connect", resolve)
        assert clusters() == set(admin.execute("SELECT shardforge_cluster_id()").fetchall()[0])
        current[0] = f"{dsn} sslmode=prefer port={conninfo_to_dict(other.dsn)['port']}"
        if kind == "psycopg":
            client.pool.conninfo = current[0]
            client.pool.drain()
        else:
            skipped[0] = 3600.0
        assert clusters() == {moved_to}


def test_the_examples_of_the_guide_run(dsn, admin) -> None:
    plain, alchemy, *_ = blocks("guides/pooling.md", "python")
    names = {"DSN": dsn, "URL": sqlalchemy.URL.create("postgresql+psycopg", query=conninfo_to_dict(dsn))}
    for example in (plain, alchemy):
        admin.execute("UPDATE task SET done = false")
        exec(example, names)
        assert admin.execute("SELECT tenant_id FROM task WHERE done").fetchall() == [(42,)]
    names["engine"].dispose()
    with psycopg.connect(dsn) as connection:
        [(address, _, _)] = connection.execute(blocks("guides/pooling.md", "sql")[0].encode())
    with psycopg.connect(dsn, port=address.rpartition(":")[2]) as connection:
        assert node_of_session(connection.info.backend_pid) == leaders(admin)[42]


DJANGO = """
import sys, types
import django, psycopg_pool
from django.conf import settings
from psycopg.conninfo import conninfo_to_dict

given = conninfo_to_dict(sys.argv[1])
names = {{"NAME": "dbname", "USER": "user", "PASSWORD": "password", "HOST": "host", "PORT": "port"}}
DATABASES = {{"default": {{setting: given[name] for setting, name in names.items()}}}}
{settings}
DATABASES["default"]["CONN_HEALTH_CHECKS"] = True
checks = []
psycopg_pool.ConnectionPool.check_connection = staticmethod(checks.append)
MIDDLEWARE = ["__main__.authenticate", "__main__.tenant_middleware"]
settings.configure(DATABASES=DATABASES, MIDDLEWARE=MIDDLEWARE, ROOT_URLCONF="__main__", ALLOWED_HOSTS=["*"])
django.setup()
{middleware}
from django.db import transaction
from django.http import HttpResponse
from django.test import Client
from django.urls import path

def authenticate(get_response):
    def middleware(request):
        connection.cursor().execute("SELECT 1")
        request.user = types.SimpleNamespace(tenant_id=request.GET["tenant"])
        return get_response(request)
    return middleware

def view(request):
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid() FROM task WHERE tenant_id = %s", [request.user.tenant_id])
        return HttpResponse(cursor.fetchone()[0])

urlpatterns = [path("", view)]
print(*[Client().get("/", {{"tenant": tenant}}).text for tenant in sys.argv[2:]])
assert len(checks) >= len(sys.argv[2:])
connection.close()
connection.close_pool()
"""


def test_the_recipe_for_django_reaches_the_leaders(dsn, admin) -> None:
    settings, middleware = blocks("guides/pooling.md", "python", "Django")
    line = [sys.executable, "-c", DJANGO.format(settings=settings, middleware=middleware), dsn, *map(str, TENANTS)]
    pids, expected = subprocess.check_output(line, text=True, timeout=SECONDS_MAX).split(), leaders(admin)
    hits = [node_of_session(int(pid)) == expected[tenant] for tenant, pid in zip(TENANTS, pids, strict=True)]
    assert sum(hits) >= 0.95 * len(hits)
    assert len(set(pids)) <= 3


# ---- three machines --------------------------------------------------------------------------------


def test_a_paused_or_killed_node_fails_no_checkout_and_is_waited_for_once(tmp_path, caplog) -> None:
    with ClusterProcesses(tmp_path, settings=SETTLED) as cluster, ExitStack() as stack:
        cluster.grow(3)
        with cluster.connect() as admin:
            create_tenants(cluster.nodes[1], admin)
            cluster.settle()
            cluster.nodes[1].ask("shard.scatter", ("shardforge", "public", "task"), SECONDS_MAX)
            victim = until(lambda: {*leaders(admin).values()} - {None, cluster.controller()}).pop()
            tenant = tenant_at(admin, victim)
        dsn, node = f"{cluster.dsn} user=app password={PASSWORD}", cluster.nodes[victim]
        clients = [stack.enter_context(closing(Client(kind, dsn, refresh_seconds=0.5))) for kind in KINDS]
        admin = stack.enter_context(cluster.nodes[cluster.controller()].connect())

        def follow(wanted: Callable[[int], bool]) -> None:
            def is_followed() -> bool:
                reached = {client.nodes([tenant])[0] for client in clients}
                return reached == {leaders(admin)[tenant]} and wanted(reached.pop())

            until(is_followed)

        follow(lambda leader: leader == victim)
        node.send(signal.SIGSTOP)
        paused_at = queries.perf_counter()
        until(lambda: queries.perf_counter() - paused_at > QUIET_SECONDS)
        for client in clients:
            caplog.clear()
            assert victim not in client.nodes([tenant] * 30, "SELECT pg_backend_pid()")
            assert 1 <= caplog.text.count("is avoided for now") <= 2, "its address, and the connection string"
        node.send(signal.SIGCONT)
        follow(lambda _: True)

        cluster.settle()

        victim = until(lambda: {*leaders(admin).values()} - {None, node_of_session(admin.info.backend_pid)}).pop()
        tenant = tenant_at(admin, victim)
        follow(lambda leader: leader == victim)
        cluster.nodes[victim].kill()
        follow(lambda leader: leader != victim)
