"""PostgreSQL's own consumers follow a cluster: a subscriber, pg_recvlogical, psycopg2 and pg_dump -j."""

from __future__ import annotations

import re
import select
from contextlib import closing
from functools import partial

import psycopg
import psycopg2.extras
import pytest

from tests.e2e.replication.conftest import run
from tests.e2e.replication.load import history_grows, pgbench
from tests.e2e.replication.test_migrate import equal
from tests.e2e.waiting import until

pytestmark = pytest.mark.e2e

TABLES = """
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE TABLE people (id int PRIMARY KEY, mail text UNIQUE, mood mood, tags text[], data jsonb, at timestamptz);
CREATE TABLE visits (person int REFERENCES people, day date); ALTER TABLE visits REPLICA IDENTITY FULL;
CREATE TABLE some_of (id int PRIMARY KEY, shown text, secret text)
"""


@pytest.fixture
def as_new(programs):
    if int(re.search(r"\d+", run(programs / "pg_dump", "--version"))[0]) < 15:
        pytest.skip("an older PostgreSQL knows neither row filters nor a server of version 15")


def subscribe(postgres, dsn: str, options: str = "") -> None:
    with psycopg.connect(postgres.dsn, autocommit=True) as client:
        client.execute(f"CREATE SUBSCRIPTION s CONNECTION '{dsn}' PUBLICATION p {options}")
        until(lambda: client.execute("SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel").fetchone()[0])


@pytest.mark.parametrize("options", ["", "WITH (binary, streaming)"])
def test_postgresql_subscribes(as_new, postgres, fresh, options):
    fresh.start()
    with fresh.connect() as here, psycopg.connect(postgres.dsn, autocommit=True) as there:
        for client in (here, there):
            client.execute(TABLES)
        here.execute(
            """INSERT INTO people SELECT g, 'm' || g, 'sad', '{é,NULL}', '{"a": 1.0}', now()
                FROM generate_series(1, 9) g;
            INSERT INTO visits SELECT 1, '2020-01-01' FROM generate_series(1, 3);
            INSERT INTO some_of VALUES (1, 'a', 's'), (2, 'b', 's');
            CREATE PUBLICATION p FOR TABLE people, visits, some_of (id, shown) WHERE (id > 1)"""
        )
        subscribe(postgres, fresh.dsn, options)
        here.execute("UPDATE people SET mail = NULL; UPDATE people SET mail = 'm' || 10 - id, mood = 'glad'")
        here.execute("UPDATE visits SET day = NULL; DELETE FROM people WHERE id = 5; UPDATE some_of SET id = id + 2")
        until(lambda: equal(postgres.dsn, fresh.dsn, but="public.some_of"))
        assert there.execute("TABLE some_of ORDER BY 1").fetchall() == [(3, "a", None), (4, "b", None)]
        here.execute("TRUNCATE people CASCADE; INSERT INTO people VALUES (1)")
        until(lambda: equal(postgres.dsn, fresh.dsn, but="public.some_of"))
        there.execute("DROP SUBSCRIPTION s")
        assert not here.execute("TABLE pg_replication_slots").fetchall()


def test_pg_recvlogical_and_psycopg2_read_a_slot_each_from_where_the_other_has_stopped(programs, fresh):
    fresh.start()
    receive = [programs / "pg_recvlogical", "-d", fresh.dsn, "--slot", "s"]
    with fresh.connect() as client:
        client.execute("CREATE TABLE t (word text); CREATE PUBLICATION p FOR ALL TABLES")
        run(*receive, "--create-slot", "--plugin", "pgoutput")
        client.execute("INSERT INTO t VALUES ('first')")
        [end] = client.execute("SELECT pg_current_wal_lsn()").fetchone()
        output = fresh.folder / "received"
        run(*receive, "--start", "-o", "proto_version=1", "-o", "publication_names=p", "-E", end, "-f", output)
        assert b"first" in output.read_bytes()
        client.execute("INSERT INTO t VALUES ('second')")
        with closing(
            psycopg2.connect(fresh.dsn, connection_factory=psycopg2.extras.LogicalReplicationConnection)
        ) as other:
            cursor, messages = other.cursor(), []
            cursor.start_replication("s", options={"proto_version": "1", "publication_names": "p"})
            while len(messages) < 4:
                if (message := cursor.read_message()) is not None:
                    messages.append(message)
                else:
                    assert select.select([cursor], [], [], 60)[0]
            assert [message.payload[:1] for message in messages] == [b"B", b"R", b"I", b"C"]
            assert messages[2].payload.endswith(b"second")
            cursor.send_feedback(flush_lsn=messages[3].data_start, force=True)
            confirmed = "SELECT confirmed_flush_lsn - '0/0' FROM pg_replication_slots"
            until(lambda: client.execute(confirmed).fetchone()[0] >= messages[3].data_start)
        run(*receive, "--drop-slot")


def test_pg_dump_with_several_jobs_has_one_state(as_new, programs, fresh):
    fresh.start()
    run("pgbench", "-iq", "-I", "dtp", fresh.dsn)
    with fresh.connect() as client:
        client.execute(
            "INSERT INTO pgbench_branches VALUES (1, 0);"
            "INSERT INTO pgbench_tellers SELECT generate_series(1, 10), 1, 0;"
            "CREATE PUBLICATION p FOR TABLE pgbench_tellers (tid, tbalance) WHERE (tid > 0)"
        )
        client.execute("CREATE DATABASE again")
        with pgbench(fresh.dsn, 200):
            history_grows(fresh.connect)
            run(programs / "pg_dump", "-j3", "-Fd", "-f", fresh.folder / "dump", fresh.dsn)
    run(programs / "pg_restore", "-d", f"{fresh.dsn} dbname=again", fresh.folder / "dump")
    with psycopg.connect(fresh.dsn, dbname="again") as client:
        sums = "SELECT sum(bbalance) FROM pgbench_branches UNION SELECT sum(tbalance) FROM pgbench_tellers"
        assert len(client.execute(f"{sums} UNION SELECT sum(delta) FROM pgbench_history").fetchall()) == 1
        assert client.execute("SELECT rowfilter FROM pg_publication_tables").fetchall() == [("(tid > 0)",)]


@pytest.mark.slow
def test_postgresql_follows_three_nodes_across_a_kill_of_each(postgres, cluster):
    run("pgbench", "-iq", cluster.dsn)
    run("pgbench", "-iq", "-I", "dtp", postgres.dsn)
    run("psql", cluster.dsn, "-c", "CREATE PUBLICATION p FOR ALL TABLES")
    with pgbench(cluster.dsn, 100):
        subscribe(postgres, cluster.dsn)
        for node in cluster.nodes.values():
            node.kill()
            history_grows(partial(psycopg.connect, postgres.dsn))
            node.start()
            cluster.settle()
    until(lambda: equal(postgres.dsn, cluster.dsn))
