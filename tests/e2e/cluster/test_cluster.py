"""A cluster of real processes: it grows, serves on every node, survives its controller, and shrinks."""

from __future__ import annotations

import signal
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

from tests.e2e.client import RETRIABLE
from tests.e2e.clusters import STEADY, ClusterProcesses
from tests.e2e.commands import command
from tests.e2e.servers import ServerProcess, free_port
from tests.e2e.soaks.rows import soaks_of
from tests.e2e.soaks.runner import play, running
from tests.e2e.soaks.writers import FAILOVER

pytestmark = pytest.mark.e2e

ATTEMPTS = 3
SPIN_SECONDS = 0.5
STARVED_SHARE = 0.8


@pytest.fixture(scope="module")
def cluster(module_path: Path) -> Iterator[ClusterProcesses]:
    """Three nodes. Each test leaves all of them running."""
    with ClusterProcesses(module_path) as made:
        made.grow(3)
        yield made


@pytest.fixture
def own(tmp_path: Path) -> Iterator[ClusterProcesses]:
    """A cluster without nodes yet, for a test that changes its members."""
    with ClusterProcesses(tmp_path) as made:
        yield made


def run(*arguments: str) -> str:
    """What a command prints."""
    done = command(*arguments)
    done.check_returncode()
    return done.stdout


def test_any_node_takes_any_statement(cluster: ClusterProcesses) -> None:
    for number, node in cluster.nodes.items():
        with node.connect() as connection:
            connection.execute(f"CREATE TABLE t{number} (a int PRIMARY KEY)")
            connection.execute(f"INSERT INTO t{number} VALUES ({number})")
    for node in cluster.nodes.values():
        with node.connect() as connection:
            rows = connection.execute("SELECT a FROM t1 UNION SELECT a FROM t2 UNION SELECT a FROM t3")
            assert sorted(rows) == [(1,), (2,), (3,)]
    status = cluster.until(lambda found: [node["alive"] for node in found["nodes"]] == [True, True, True])
    assert all(shard["voters"] == [1, 2, 3] for shard in status["shards"])
    port = cluster.nodes[3].port
    assert f"node {status['serving_node']} serves" in run("cluster", "events", "--host", f"127.0.0.1:{port}")


def test_what_one_node_has_acknowledged_is_read_at_the_others(cluster: ClusterProcesses) -> None:
    """By its key, by an index, and in a sum, while others write."""
    writers, rounds = 4, 60
    with cluster.connect() as connection:
        connection.execute("CREATE TABLE pairs (id int PRIMARY KEY, writer int, v int)")
        connection.execute("CREATE INDEX ON pairs (writer)")
        connection.execute(f"INSERT INTO pairs SELECT g, g % {writers}, 0 FROM generate_series(0, {writers * 2 - 1}) g")

    def work(writer: int) -> None:
        nodes = [node.connect() for node in cluster.nodes.values()]
        for v in range(1, rounds + 1):
            one, other = nodes[v % 3], nodes[(v + 1 + writer % 2) % 3]
            with one.transaction():
                one.execute("UPDATE pairs SET v = %s WHERE id = %s", [v, writer])
                one.execute("UPDATE pairs SET v = %s WHERE id = %s", [-v, writer + writers])
            assert other.execute("SELECT v FROM pairs WHERE id = %s", [writer]).fetchall() == [(v,)]
            mine = other.execute("SELECT v FROM pairs WHERE writer = %s ORDER BY id", [writer]).fetchall()
            assert mine == [(v,), (-v,)]
            assert other.execute("SELECT sum(v) FROM pairs").fetchone() == (0,)
        for node in nodes:
            node.close()

    with ThreadPoolExecutor(writers) as pool:
        list(pool.map(work, range(writers)))


@pytest.mark.slow
def test_a_large_statement_costs_no_election(cluster: ClusterProcesses) -> None:
    """A machine that has no time for its nodes may cost one by itself, though not each time."""
    for attempt in range(ATTEMPTS):
        before = terms(cluster)
        try:
            change_many_rows(cluster, f"large{attempt}")
            if terms(cluster) == before:
                return
        except psycopg.OperationalError as error:
            if error.sqlstate is not None and error.sqlstate not in RETRIABLE:
                raise
        if starved():
            pytest.skip("others use this machine: its nodes get no time when they need it")
    pytest.fail(f"an election in each of {ATTEMPTS} attempts")


def starved() -> bool:
    """Whether a process that only computes gets much less than a core, while the cluster is at rest."""
    wall, used = time.perf_counter(), time.process_time()
    while time.perf_counter() - wall < SPIN_SECONDS:
        pass
    return time.process_time() - used < STARVED_SHARE * SPIN_SECONDS


def terms(cluster: ClusterProcesses) -> dict[int, int]:
    return {shard["id"]: shard["term"] for shard in cluster.settle()["shards"]}


def change_many_rows(cluster: ClusterProcesses, table: str) -> None:
    with cluster.connect() as connection:
        connection.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, v int)".encode())
        for statement in (
            f"INSERT INTO {table} SELECT i, i FROM generate_series(1, 60000) i",
            f"UPDATE {table} SET v = v + 1",
            f"DELETE FROM {table}",
            f"INSERT INTO {table} SELECT i, i FROM generate_series(1, 60000) i",
        ):
            connection.execute(statement.encode())
        found = connection.execute(f"SELECT count(*), sum(v) FROM {table}".encode()).fetchone()
        assert found == (60000, 1800030000)


@pytest.mark.quick
def test_kills_of_the_controller_lose_nothing_acknowledged(cluster: ClusterProcesses) -> None:
    played = play(*soaks_of("failover", "rounds=3", "limits="), cluster)
    assert len(played.times[FAILOVER]) == 3


@pytest.mark.parametrize("how", ["killed", "frozen"])
def test_clients_of_other_nodes_get_no_error_when_the_controller_is_lost(cluster: ClusterProcesses, how: str) -> None:
    with cluster.connect() as connection:
        connection.execute("DROP TABLE IF EXISTS book, author")
        connection.execute("CREATE TABLE author (id serial PRIMARY KEY, books int)")
        connection.execute("CREATE TABLE book (id serial PRIMARY KEY, author int REFERENCES author DEFERRABLE)")
    leading = cluster.nodes[cluster.controller()]
    others = [node for node in cluster.nodes.values() if node is not leading]
    with psycopg.connect(others[0].dsn) as one, psycopg.connect(others[1].dsn) as other:
        authors = [
            client.execute("INSERT INTO author (books) VALUES (1) RETURNING id").fetchone() for client in (one, other)
        ]
        book = other.execute("INSERT INTO book (author) VALUES (%s) RETURNING id, author", authors[1]).fetchone()
        leading.send(signal.SIGKILL if how == "killed" else signal.SIGSTOP)
        one.execute("UPDATE author SET books = 0 WHERE id = %s", authors[0])
        one.commit()
        other.commit()
        assert one.execute("SELECT id, books FROM author").fetchall() == [(*authors[0], 0), (*authors[1], 1)]
        assert one.execute("SELECT id, author FROM book").fetchall() == [book]
    leading.kill()
    leading.start()
    cluster.settle()
    cluster.verify()


@pytest.mark.slow
def test_a_cluster_grows_to_five_and_shrinks_to_one_under_load(own: ClusterProcesses) -> None:
    cluster = own
    cluster.settings["SHARDFORGE_REPLICATION_FACTOR"] = "5"
    cluster.grow(1)
    with running(*soaks_of("inserts", "nodes=1"), cluster) as clients:
        for count in (3, 5):
            cluster.grow(count)
            clients.go_on()
        status = cluster.status()
        assert all(shard["voters"] == [1, 2, 3, 4, 5] for shard in status["shards"])
        cluster.verify()  # under load
        for count in (4, 3, 2, 1):
            cluster.leave(cluster.controller() if count % 2 else max(cluster.nodes))
            clients.go_on()
            assert len(cluster.settle()["nodes"]) == count
            if count == 3:
                cluster.verify()
    assert [node.ended() for node in cluster.left] == [0, 0, 0, 0]


@pytest.mark.slow
def test_a_rolling_restart_costs_no_more_than_a_reconnect(cluster: ClusterProcesses) -> None:
    with running(*soaks_of("inserts"), cluster) as clients:
        for node in list(cluster.nodes.values()):
            clients.go_on()
            assert node.stop(signal.SIGTERM) == 0
            clients.go_on()
            node.start()
            cluster.settle()


@pytest.mark.slow
def test_all_nodes_killed_come_back_and_one_at_another_port(cluster: ClusterProcesses) -> None:
    before = cluster.status()
    with running(*soaks_of("inserts"), cluster) as clients:
        clients.go_on()
        cluster.kill()
        moved = cluster.nodes[2]
        moved.port = free_port()
        for node in cluster.nodes.values():
            node.start()
        clients.go_on()
        address = f"127.0.0.1:{moved.port}"
        status = cluster.until(
            lambda found: (
                any((node["id"], node["address"]) == (2, address) for node in found["nodes"])
                and all(node["alive"] for node in found["nodes"])
                and not found["under_replicated_shards"]
            )
        )
    assert status["cluster_id"] == before["cluster_id"]
    assert [node["id"] for node in status["nodes"]] == [1, 2, 3]
    cluster.verify()


@pytest.mark.slow
def test_a_node_that_was_given_up_stops_when_it_comes_back(own: ClusterProcesses) -> None:
    cluster = own
    cluster.settings |= STEADY  # a new controller would count the silence from the start
    cluster.grow(3)
    lost = cluster.controller() % 3 + 1
    cluster.nodes[lost].kill()
    other = next(node for node in cluster.nodes.values() if node.process is not None)
    cluster.until(lambda found: max(node["silent_seconds"] for node in found["nodes"]) > 2.5)
    run("cluster", "decommission", "--node", str(lost), "--host", f"127.0.0.1:{other.port}")
    back = cluster.nodes.pop(lost)
    back.start()
    assert back.ended() == 0


def test_a_stranger_is_refused(server: ServerProcess) -> None:
    with pytest.raises(subprocess.CalledProcessError) as refused:
        run("cluster", "leave", "--node", "7", "--host", f"127.0.0.1:{server.port}")
    assert "there is no node 7" in refused.value.stderr
    with pytest.raises(subprocess.CalledProcessError) as last:
        run("cluster", "leave", "--node", "1", "--host", f"127.0.0.1:{server.port}")
    assert "is the last one" in last.value.stderr
