"""Every node shows the sessions and table counters of the whole cluster, and heeds its locks."""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg
import pytest

from shardforge.testing import Cluster
from tests.three_nodes import settled_cluster


@pytest.fixture(scope="module")
def three() -> Iterator[Cluster]:
    with settled_cluster() as made:
        with psycopg.connect(made.dsn, autocommit=True) as connection:
            connection.execute("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)")
        yield made


@pytest.fixture
def clients(three: Cluster) -> Iterator[list[psycopg.Connection]]:
    """One at each node."""
    with ExitStack() as stack:
        yield [stack.enter_context(psycopg.connect(three.node_dsn(node), autocommit=True)) for node in (1, 2, 3)]


def shown(watcher: psycopg.Connection, pid: int, columns: str) -> tuple:
    return watcher.execute(f"SELECT {columns} FROM pg_stat_activity WHERE pid = {pid}").fetchone()


def test_the_last_statement_of_a_session_is_shown_wherever_it_has_run(clients: list[psycopg.Connection]) -> None:
    for client, watcher in zip(clients, [*clients[1:], clients[0]], strict=True):
        client.execute("BEGIN")
        for query in ("SELECT n FROM t WHERE id = 1", "SELECT count(*) FROM pg_class", "SELECT 7"):
            client.execute(query)
            found = shown(watcher, client.info.backend_pid, "state, query, wait_event, xact_start <= query_start")
            assert found == ("idle in transaction", query, "ClientRead", True)
        client.execute("COMMIT")
        assert shown(watcher, client.info.backend_pid, "state, query, xact_start") == ("idle", "COMMIT", None)


@pytest.mark.parametrize(
    ("statement", "event"),
    [
        ("UPDATE t SET n = 1 WHERE id = 1", "transactionid"),
        ("LOCK TABLE t", "relation"),
        ("SELECT pg_advisory_xact_lock(1)", "advisory"),
    ],
)
def test_a_waiter_is_shown_with_its_kind_of_lock(clients: list[psycopg.Connection], statement: str, event: str) -> None:
    holder, waiter, watcher = clients
    pid = waiter.info.backend_pid
    holder.execute(f"BEGIN; {statement}")
    waiter.execute("BEGIN")
    with ThreadPoolExecutor(1) as pool:
        waiting, deadline = pool.submit(waiter.execute, statement), time.monotonic() + 30
        # One query reads all columns: if the row's leader moves, the waiter is in no queue until it has asked again.
        columns = "wait_event_type, state, query, wait_event"
        while (found := shown(watcher, pid, columns))[0] != "Lock" and time.monotonic() < deadline:
            assert not waiting.done()
        holder.execute("COMMIT")
    waiter.execute("COMMIT")
    assert found == ("Lock", "active", statement, event)


def test_counters_of_tables_add_up_over_all_nodes(clients: list[psycopg.Connection]) -> None:
    clients[0].execute("CREATE TABLE counted (id int PRIMARY KEY, n int)")
    for number, client in enumerate(clients):
        client.execute("INSERT INTO counted VALUES (%s, 0)", [number])
        for _ in range(3):
            client.execute("UPDATE counted SET n = n + 1 WHERE id = %s", [number])
    for client in clients:
        counts = client.execute("SELECT n_tup_ins, n_tup_upd FROM pg_stat_user_tables WHERE relname = 'counted'")
        assert counts.fetchone() == (3, 9)


def test_a_read_by_key_waits_for_a_locked_table_at_every_node(clients: list[psycopg.Connection]) -> None:
    for holder, reader in zip(clients, [*clients[1:], clients[0]], strict=True):
        reader.execute("SELECT n FROM t WHERE id = 1")
        holder.execute("BEGIN; LOCK TABLE t")
        reader.execute("SET lock_timeout = 50")
        with pytest.raises(psycopg.errors.LockNotAvailable):
            reader.execute("SELECT n FROM t WHERE id = 1")
        reader.execute("RESET lock_timeout")  # even a free lock takes a round of messages
        holder.execute("COMMIT")
