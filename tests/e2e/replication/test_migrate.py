"""`shardforge migrate`, typed as the manual prints it."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
import time
from contextlib import closing
from functools import partial

import psycopg
import pytest

from shardforge.migration.obstacles import check_replica_identities
from shardforge.migration.rows import differing
from shardforge.migration.servers import SOURCE, Server
from shardforge.migration.tables import tables_of
from tests.e2e.commands import command
from tests.e2e.replication.conftest import run
from tests.e2e.replication.load import history_grows, pgbench
from tests.e2e.waiting import until
from tests.paths import ROOT

pytestmark = pytest.mark.e2e

SHOP = """
CREATE ROLE clerks; CREATE ROLE ann LOGIN PASSWORD 'secret' IN ROLE clerks;
ALTER ROLE ann SET search_path = shop, public; ALTER DATABASE shop SET timezone = 'Asia/Tokyo';
CREATE SCHEMA shop; GRANT USAGE ON SCHEMA shop TO clerks;
CREATE TYPE shop.state AS ENUM ('open', 'paid');
CREATE TABLE shop.orders (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, state shop.state, scan text, at timestamptz);
ALTER TABLE shop.orders ALTER scan SET STORAGE EXTERNAL; GRANT SELECT, INSERT ON shop.orders TO clerks;
CREATE TABLE shop.lines (id serial, "order" int REFERENCES shop.orders, price numeric, PRIMARY KEY (id))
  PARTITION BY HASH (id);
CREATE TABLE shop.even PARTITION OF shop.lines FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE shop.odd PARTITION OF shop.lines FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE TABLE shop.notes (note text); CREATE UNLOGGED TABLE shop.carts (id int PRIMARY KEY);
CREATE FUNCTION shop.note() RETURNS trigger LANGUAGE plpgsql AS
  $$BEGIN INSERT INTO shop.notes VALUES (NEW.id); RETURN NULL; END$$ SECURITY DEFINER;
CREATE TRIGGER noted AFTER INSERT ON shop.orders FOR EACH ROW EXECUTE FUNCTION shop.note();
INSERT INTO shop.orders (state, scan, at) SELECT 'open', repeat('x', 9000), now() FROM generate_series(1, 20);
INSERT INTO shop.lines ("order", price) SELECT g, g / 3.0 FROM generate_series(1, 20) g;
CREATE MATERIALIZED VIEW shop.total AS SELECT count(*) FROM shop.orders;
"""
MEANWHILE = """
UPDATE shop.orders SET state = 'paid' WHERE id < 9; INSERT INTO shop.orders (state) VALUES ('open');
TRUNCATE shop.lines; INSERT INTO shop.lines ("order") VALUES (1), (2); UPDATE shop.lines SET id = id + 101;
DELETE FROM shop.notes WHERE note = '1'; INSERT INTO shop.carts VALUES (1)
"""


def manual(source: str, hosts: str) -> list[list[str]]:
    """The arguments of the manual's commands: the check, the move, the switch, and the way back."""
    lines = re.findall(r"^shardforge (migrate .*)", (ROOT / "docs/guides/moving.md").read_text(), re.MULTILINE)
    return [[{'"$SOURCE"': source, '"$CLUSTER"': hosts}.get(word, word) for word in line.split()] for line in lines]


def typed(arguments: list[str], programs, status: int = 0) -> str:
    done = command(*arguments, "--pg-dump", programs / "pg_dump")
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def equal(one: str, other: str, but: str = "") -> bool:
    """Either side may be PostgreSQL, which only a source can be."""
    with closing(Server(SOURCE, one)) as first, closing(Server(SOURCE, other)) as second:
        tables = [table for table in tables_of(first).values() if table.name != but]
        return not differing(first.connection, second.connection, tables, print)


def test_a_shop_moves_in_and_its_old_database_follows(postgres, programs, fresh):
    fresh.start()
    run("psql", postgres.dsn, "-c", "CREATE DATABASE shop")
    source, target = f"{postgres.dsn} dbname=shop", f"{fresh.dsn} dbname=shop"
    check, move, switch, back = manual(source, fresh.advertised)
    with psycopg.connect(source, autocommit=True) as old:
        old.execute(SHOP + "CREATE FOREIGN DATA WRAPPER elsewhere")
        said = typed(check, programs, 1)
        assert "Does not work: foreign data wrapper elsewhere: " in said
        assert "ALTER TABLE shop.notes REPLICA IDENTITY FULL;" in said
        assert "Nothing was changed" in typed(move, programs, 2)
        assert not old.execute("SELECT FROM pg_publication UNION SELECT FROM pg_replication_slots").fetchall()
        old.execute("DROP FOREIGN DATA WRAPPER elsewhere")
        assert "Changes are now being replicated" in typed(move, programs)
        old.execute(MEANWHILE)
        with psycopg.connect(target, autocommit=True) as new:
            new.execute("UPDATE shop.orders SET at = at + '1 s' WHERE id = 20")
            assert "shop.orders: 21 rows on the source, 21 on the cluster" in typed(switch, programs, 2)
            new.execute("UPDATE shop.orders SET at = at - interval '1 s' WHERE id = 20")
        assert "may switch" in typed([word for word in switch if word != "--reverse"], programs)
        assert not old.execute("SELECT FROM pg_publication UNION SELECT FROM pg_replication_slots").fetchall()

    with psycopg.connect(target, user="ann", password="secret", autocommit=True) as application:
        insert = "INSERT INTO orders (state) VALUES ('open') RETURNING id, current_setting('timezone')"
        assert application.execute(insert).fetchone() == (22, "Asia/Tokyo")
        assert "Copying shop.orders back" in typed(switch, programs)
        application.execute(insert)
    with psycopg.connect(target, autocommit=True) as new:
        assert new.execute("TABLE shop.total").fetchone() == (22,)
        new.execute("DELETE FROM shop.notes WHERE note = '2'; UPDATE shop.orders SET state = 'paid'")
        until(lambda: equal(source, target))
        new.execute("INSERT INTO shop.carts VALUES (2); INSERT INTO shop.orders (state) VALUES ('open')")
        assert "may switch back" in typed(back, programs)
        assert not new.execute("SELECT FROM pg_publication UNION SELECT FROM pg_replication_slots").fetchall()
    assert equal(source, target)
    with psycopg.connect(source, autocommit=True) as old:
        assert old.execute("INSERT INTO shop.orders DEFAULT VALUES RETURNING id").fetchone() == (25,)
        assert "already rolled back" in typed([*back, "--copy-again", "*"], programs)
        assert "was rolled back" in typed(switch, programs, 2)
        assert old.execute("SELECT max(id), (TABLE shop.total) FROM shop.orders").fetchone() == (25, 25)


@pytest.mark.slow
def test_pgbench_moves_into_three_nodes_while_both_sides_fail(postgres, programs, cluster):
    run("pgbench", "-iqs3", postgres.dsn)
    _, move, switch, back = manual(postgres.dsn, ",".join(node.advertised for node in cluster.nodes.values()))
    with pgbench(postgres.dsn, 300):
        program = [sys.executable, "-m", "shardforge", *move, "--pg-dump", programs / "pg_dump"]
        with subprocess.Popen(program, stdout=subprocess.PIPE, text=True) as first, cluster.connect() as client:
            until(lambda: client.execute("SELECT FROM pg_stat_progress_copy").fetchall())
            first.kill()
            (lost := cluster.nodes[cluster.controller()]).kill()
        assert "Resuming the migration" in typed(move, programs)
        lost.start()
        cluster.settle()
        history_grows(cluster.connect)
        postgres.restart(signal.SIGINT)
        history_grows(cluster.connect)
        (lost := cluster.nodes[cluster.controller()]).kill()
        lost.start()
        cluster.settle()
        history_grows(cluster.connect)
    stopped = time.monotonic()
    assert "All 4 tables have equal digests" in typed(switch, programs)
    print(f"writes stood for {time.monotonic() - stopped:.1f} s")
    with pgbench(cluster.dsn, 100):
        history_grows(partial(psycopg.connect, postgres.dsn))
    assert "All 4 tables have equal digests" in typed(back, programs)


def test_the_remedies_for_unlogged_tables_are_those_that_the_source_accepts(postgres):
    with closing(Server("the source", postgres.dsn)) as source:
        source.rows("CREATE UNLOGGED TABLE public.modes (id int PRIMARY KEY, parent int REFERENCES public.modes)")
        source.rows("CREATE UNLOGGED TABLE public.locks (id int PRIMARY KEY REFERENCES public.modes)")
        for table in ("modes", "locks"):
            [remedy] = [one.remedy for one in check_replica_identities(tables_of(source).values()) if one.remedy]
            assert remedy == f"ALTER TABLE public.{table} SET LOGGED"
            source.rows(remedy)
