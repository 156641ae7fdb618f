"""What a session keeps when the controller is lost: advisory locks, temporary tables and the statements of PREPARE."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import psycopg
import pytest

from shardforge.testing import Cluster, cluster
from tests.e2e.waiting import until

TEMPORARY = "SELECT count(*) FROM pg_namespace WHERE nspname LIKE 'pg\\_temp\\_%'"


class Three:
    """A cluster, and clients of its nodes."""

    def __init__(self, nodes: Cluster, ending: ExitStack) -> None:
        self.nodes = nodes
        self._ending = ending

    def connect(self, node: int) -> psycopg.Connection:
        return self._ending.enter_context(closing(psycopg.connect(self.nodes.node_dsn(node), autocommit=True)))

    def others(self) -> list[psycopg.Connection]:
        """A client of each node that does not lead."""
        leader = self.nodes.serving
        return [self.connect(node) for node in self.nodes.nodes if node != leader]

    def lose_leader(self, how: str = "kill") -> None:
        getattr(self.nodes, how)(self.nodes.serving)


@pytest.fixture
def three() -> Iterator[Three]:
    with cluster(3) as nodes, ExitStack() as ending:
        yield Three(nodes, ending)


def one(client: psycopg.Connection, sql: str) -> object:
    return client.execute(sql).fetchone()[0]


@pytest.mark.parametrize("how", ["kill", "stop"])
def test_an_idle_session_keeps_its_locks_its_tables_and_its_statements(three: Three, how: str) -> None:
    clients = three.others()
    clients[0].execute("CREATE TABLE own (id int PRIMARY KEY, v int)")
    for number, client in enumerate(clients):
        client.execute(f"SELECT pg_advisory_lock({number}), pg_advisory_lock({number}), pg_advisory_lock_shared(7)")
        client.execute(f"CREATE TEMP TABLE own AS SELECT 1 AS id, {number} AS v")
        client.execute("PREPARE plus (int) AS SELECT v + $1 FROM own")
    three.lose_leader(how)
    newcomer = three.connect(three.nodes.serving)
    assert [one(newcomer, f"SELECT pg_try_advisory_lock({key})") for key in (0, 1, 7, 8)] == [False] * 3 + [True]
    for number, client in enumerate(clients):
        assert one(client, "SELECT v FROM own WHERE id = 1") == number
        assert one(client, "EXECUTE plus (10)") == number + 10
        assert one(client, "SELECT from_sql FROM pg_prepared_statements WHERE name = 'plus'")
        assert [one(client, f"SELECT pg_advisory_unlock({number})") for _ in range(3)] == [True, True, False]
        assert one(newcomer, f"SELECT pg_try_advisory_lock({number})")
        client.close()
    until(lambda: one(newcomer, "SELECT pg_try_advisory_lock(7)") and one(newcomer, TEMPORARY) == 0)


def test_a_transaction_goes_on_with_what_the_session_had_before_it(three: Three) -> None:
    client, other = three.others()
    client.execute("SELECT pg_advisory_lock(1); CREATE TEMP TABLE before AS SELECT 1 AS a")
    with client.transaction():
        client.execute("UPDATE before SET a = a + 1; CREATE TEMP TABLE amid AS SELECT 10 AS b")
        client.execute("PREPARE both_ AS SELECT a + b FROM before, amid")
        three.lose_leader()
        assert one(client, "EXECUTE both_") == 12
    assert one(client, "EXECUTE both_") == 12
    assert not one(other, "SELECT pg_try_advisory_lock(1)")


def test_who_waits_for_a_lock_does_not_get_it_because_the_leader_gives_way(three: Three) -> None:
    holder, waiter = three.others()
    holder.execute("SELECT pg_advisory_lock(1)")
    waiting = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
    with ThreadPoolExecutor(1) as pool, closing(holder):
        granted = pool.submit(one, waiter, "SELECT pg_advisory_lock(1)")
        until(lambda: one(holder, waiting) == 1)
        three.lose_leader("stop")
        until(lambda: granted.done() or one(holder, waiting) == 1)
        assert not granted.done()
        assert one(holder, "SELECT pg_advisory_unlock(1)")
        assert granted.result() == ""


def test_what_the_clients_of_the_lost_node_had_is_freed(three: Three) -> None:
    client, _ = three.others()
    three.connect(three.nodes.serving).execute("SELECT pg_advisory_lock(1); CREATE TEMP TABLE mine (a int)")
    three.lose_leader()
    until(lambda: one(client, "SELECT pg_try_advisory_lock(1)"))
    until(lambda: one(client, TEMPORARY) == 0)


def test_a_temporary_table_that_is_made_at_the_next_leader_hides_another(three: Three) -> None:
    client, _ = three.others()
    client.execute("CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'lasting')")
    three.lose_leader()
    client.execute("CREATE TEMP TABLE t AS SELECT 1 AS id, 'temporary' AS v")
    assert [one(client, "SELECT v FROM t WHERE id = 1") for _ in range(3)] == ["temporary"] * 3


def test_only_a_listener_ends_with_a_node_that_may_have_notified(three: Three) -> None:
    client, listener = three.others()
    listener.execute("LISTEN news")
    three.connect(three.nodes.serving).execute("NOTIFY news")
    client.execute("DECLARE held CURSOR WITH HOLD FOR SELECT 7")
    client.execute("BEGIN; SELECT pg_advisory_lock(n) FROM generate_series(1, 300) n")
    three.lose_leader()
    with pytest.raises(psycopg.errors.AdminShutdown):
        listener.execute("SELECT pg_sleep(30)")
    assert one(client, "FETCH held") == 7
    assert one(client, "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'") == 300
