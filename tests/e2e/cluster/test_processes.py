"""One machine with several processes, from its first start to one process again: its clients, and what is killed."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from threading import Thread

import psycopg
import pytest

import shardforge
from shardforge.cli.cluster import fetch_status
from shardforge.errors import DatabaseError
from tests.e2e.machines import Client, copies, give, home, one_on_each, processes, runs
from tests.e2e.servers import ServerProcess, free_port
from tests.e2e.waiting import until
from tests.peers import Authority

pytestmark = pytest.mark.e2e

SECONDS_MAX = 60
CONNECTIONS_MAX = 9
METRICS_PORT = "SHARDFORGE_MONITORING_METRICS_PORT"


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[ServerProcess]:
    """Two processes in a fresh directory, each with a shard of rows; clients use TLS."""
    certificate, key = Authority(tmp_path).certificate("server")
    tls = {"SHARDFORGE_SECURITY_TLS_CERTIFICATE": str(certificate), "SHARDFORGE_SECURITY_TLS_KEY": str(key)}
    settings = {
        "SHARDFORGE_SHARDING_STRATEGY": "hash",
        "SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": "2",
        "SHARDFORGE_SQL_MAX_CONNECTIONS": str(CONNECTIONS_MAX),
        METRICS_PORT: str(free_port()),
    }
    made = ServerProcess(tmp_path, settings=tls | settings, arguments=("--processes", "2"))
    made.start()
    try:
        until(lambda: len(alive(made)) == 2)
        give(made, 2, 2)
        give(made, 1, 1)
        with made.connect() as client:
            client.execute("CREATE TABLE t (id int PRIMARY KEY, v int)")
            client.execute("INSERT INTO t SELECT g, g FROM generate_series(0, 99) g")
        yield made
    finally:
        children = processes(made) if made.process is not None else {}
        made.kill()
        until(lambda: not any(map(runs, children.values())))


def alive(machine: ServerProcess) -> list[int]:
    """The nodes that the cluster knows to run."""
    try:
        status = fetch_status(f"127.0.0.1:{machine.port}")
    except DatabaseError:
        return []
    assert all(node["machine"] == 1 for node in status["nodes"])
    return [node["id"] for node in status["nodes"] if node["alive"]]


@pytest.mark.slow
def test_the_controller_of_six_processes_takes_no_clients_while_another_process_does(tmp_path: Path) -> None:
    machine = ServerProcess(tmp_path, arguments=("--processes", "6"))
    machine.start()
    with contextlib.ExitStack() as undo:
        undo.callback(machine.kill)

        def new_home() -> int:
            return home(machine, undo.enter_context(machine.connect()))

        until(lambda: len(alive(machine)) == 6 and new_home() != 1)
        assert 1 not in [new_home() for _ in range(20)]
        client = undo.enter_context(machine.connect())
        client.execute("CREATE TABLE t AS SELECT g % 7 AS kind FROM generate_series(1, 500) g")
        until(lambda: client.execute("SELECT n_distinct FROM pg_stats WHERE tablename = 't'").fetchall() == [(7,)])


def test_clients_of_two_processes_share_one_database(machine: ServerProcess) -> None:
    one, two = one_on_each(machine)
    with one, two:
        one.execute("TRUNCATE t; CREATE SEQUENCE numbers")
        with two.cursor() as cursor, cursor.copy("COPY t FROM STDIN") as copy:
            for n in range(100):
                copy.write_row((n, n))
        assert one.execute("SELECT sum(v) FROM t").fetchone() == (4950,)
        with one.cursor() as cursor, cursor.copy("COPY t TO STDOUT") as copy:
            assert len(list(copy.rows())) == 100
        drawn = [client.execute("SELECT nextval('numbers')").fetchone() for client in (one, two, one, two)]
        assert drawn == [(1,), (2,), (3,), (4,)]

        for here, there in ((one, two), (two, one)):
            here.execute("LISTEN news")
            there.execute("NOTIFY news, 'hello'")
            assert [notice.payload for notice in here.notifies(timeout=SECONDS_MAX, stop_after=1)] == ["hello"]
            here.execute("UNLISTEN news")
            here.execute("SELECT pg_advisory_lock(1)")
            assert there.execute("SELECT pg_try_advisory_lock(1)").fetchone() == (False,)
            here.execute("SELECT pg_advisory_unlock(1)")
            here.execute("CREATE TEMP TABLE own AS SELECT 1 AS a")
            with pytest.raises(psycopg.errors.UndefinedTable):
                there.execute("TABLE own")
            here.execute("DROP TABLE own")
            seen = there.execute("SELECT pid FROM pg_stat_activity WHERE state IS NOT NULL").fetchall()
            assert (here.info.backend_pid,) in seen
            cancelled(here, there)


def cancelled(waiting: Client, holding: Client) -> None:
    """A client's statement that waits for a row ends by a cancel request, which comes over a connection of its own."""
    with holding.transaction():
        holding.execute("UPDATE t SET v = 0 WHERE id = 1")
        pid = waiting.info.backend_pid

        def cancel() -> None:
            blocked = "SELECT cardinality(pg_blocking_pids(%s))"
            until(lambda: holding.execute(blocked, (pid,)).fetchone() == (1,))
            waiting.cancel_safe()

        cancelling = Thread(target=cancel)
        cancelling.start()
        with pytest.raises(psycopg.errors.QueryCanceled):
            waiting.execute("UPDATE t SET v = 1 WHERE id = 1")
        cancelling.join()


def test_the_machine_has_one_copy_of_each_shard(machine: ServerProcess) -> None:
    until(lambda: copies(machine) == [0, 1, 2])
    status = fetch_status(machine.advertised)
    assert {shard["id"]: shard["voters"] + shard["learners"] for shard in status["shards"]} == {0: [1], 1: [1], 2: [2]}
    assert not status["under_replicated_shards"]


def metrics(port: int) -> str:
    with contextlib.closing(HTTPConnection("127.0.0.1", port, timeout=SECONDS_MAX)) as connection:
        connection.request("GET", "/metrics")
        return connection.getresponse().read().decode()


def test_the_limit_of_connections_and_the_metrics_are_the_machines(machine: ServerProcess) -> None:
    port = int(machine.settings[METRICS_PORT])
    idle = {f'shardforge_connections{{node="{node}"}} 0.0' for node in (1, 2)}
    until(lambda: idle <= set(metrics(port).splitlines()))
    assert metrics(port).count("# TYPE shardforge_statement_seconds histogram") == 1
    assert "shardforge_connections 0.0" in metrics(port + 1)
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(machine.connect()) for _ in range(CONNECTIONS_MAX)]
        assert {home(machine, client) for client in clients} == {1, 2}
        with pytest.raises(psycopg.OperationalError, match="too many clients"):
            machine.connect()
    until(lambda: idle <= set(metrics(port).splitlines()))


def test_a_process_that_is_killed_ends_its_own_sessions_and_comes_back(machine: ServerProcess) -> None:
    one, two = one_on_each(machine)
    two.execute("SELECT pg_advisory_lock(1)")
    os.kill(processes(machine)[2], signal.SIGKILL)
    with pytest.raises(psycopg.OperationalError):
        two.execute("SELECT 1")
    assert one.execute("SELECT count(*) FROM t").fetchone() == (100,)
    one.execute("SELECT pg_advisory_lock(1)")
    one.close()
    one, two = one_on_each(machine)
    two.execute("SET application_name = 'kept'")

    os.kill(processes(machine)[1], signal.SIGKILL)
    with pytest.raises(psycopg.OperationalError):
        one.execute("SELECT 1")
    with machine.connect() as another:  # it waits until the process is there again
        assert another.execute("SELECT count(*) FROM t").fetchone() == (100,)
    assert two.execute("SELECT count(*) FROM t").fetchone() == (100,)
    assert two.execute("SHOW application_name").fetchone() == ("kept",), "the session goes on"
    two.close()
    for client in one_on_each(machine):
        client.close()


def test_the_processes_end_with_their_parent_and_one_process_goes_on_with_the_data(
    machine: ServerProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    children = processes(machine)
    with machine.connect() as client:
        client.execute("INSERT INTO t VALUES (100, 100)")
        client.execute("ALTER ROLE shardforge PASSWORD 'secret'")
    monkeypatch.setenv("PGPASSWORD", "secret")
    machine.kill()
    until(lambda: not any(map(runs, children.values())))

    with pytest.raises(DatabaseError, match="there are shards in process_2"):
        shardforge.connect(machine.data)

    machine.arguments, machine.port = (), free_port()  # the processes find each other at new ports too
    del machine.settings[METRICS_PORT]
    machine.start()
    with machine.connect() as client:
        assert client.execute("SELECT count(*) FROM t").fetchone() == (101,)
    until(lambda: not any(machine.data.glob("process_*")))
    assert copies(machine) == [0, 1, 2]
    assert alive(machine) == [1]
    assert machine.stop() == 0

    machine.arguments = ("--processes", "2")
    machine.settings["SHARDFORGE_SECURITY_AUTHENTICATION"] = "scram-sha-256"
    machine.start()
    monkeypatch.setenv("PGCHANNELBINDING", "require")  # the proof of the password names the server's certificate
    one, two = one_on_each(machine)
    assert two.execute("SELECT count(*) FROM t").fetchone() == (101,)
    one.close()
    two.close()
    children = processes(machine)
    assert machine.stop() == 0
    assert not any(map(runs, children.values()))
