"""The in-process cluster and its pytest plugin, as a user's tests would use them."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest

from shardforge.node import Node
from shardforge.testing import Cluster, cluster
from tests.e2e.pages import blocks

pytestmark = pytest.mark.e2e

REMEMBER_SECONDS_MAX = 20.0
STANDBY_SECONDS_MAX = 30.0


@pytest.fixture(scope="module")
def made() -> Iterator[Cluster]:
    with cluster(nodes=3) as running:
        with psycopg.connect(running.dsn, autocommit=True) as connection:
            connection.execute("CREATE TABLE t (a int PRIMARY KEY)")
        yield running


def insert(dsn: str, value: int) -> None:
    """Insert, connecting again until it is taken."""
    for _ in range(50):
        try:
            with psycopg.connect(dsn, autocommit=True) as connection:
                connection.execute("INSERT INTO t VALUES (%s) ON CONFLICT DO NOTHING", (value,))
            return
        except psycopg.OperationalError as error:
            last = error
    raise last


def values(dsn: str) -> list[int]:
    """What is there, by a node that may still be finding out who leads."""
    for _ in range(50):
        try:
            with psycopg.connect(dsn) as connection:
                return [a for (a,) in connection.execute("SELECT a FROM t ORDER BY a")]
        except psycopg.OperationalError as error:
            last = error
    raise last


def remember(made: Cluster, node: int) -> None:
    """Return when what is committed now is in the past that the node could read alone."""
    made._do(remembered(made._running[node]))


async def remembered(node: Node) -> None:
    """The same, on the nodes' loop: what is closed belongs to it, and changes several times a second."""
    since_us = node.clock.monotonic_ns() // 1000
    async with asyncio.timeout(REMEMBER_SECONDS_MAX):
        while node.lifecycle.stale_reads.closed.asked_us <= since_us:
            await node.lifecycle.stale_reads.ready("eventual")
            await asyncio.sleep(0.01)


def test_a_killed_node_comes_back(made: Cluster) -> None:
    insert(made.dsn, 1)
    lost = made.serving
    made.kill(lost)
    assert lost not in made.nodes
    insert(made.dsn, 2)
    made.restart(lost)
    assert all(values(made.node_dsn(node))[:2] == [1, 2] for node in made.nodes)


@pytest.mark.slow
def test_nodes_that_were_all_stopped_or_killed_come_back_with_everything() -> None:
    with cluster(nodes=3) as running:
        with psycopg.connect(running.dsn, autocommit=True) as connection:
            connection.execute("CREATE TABLE t (a int PRIMARY KEY)")
        for number, end in enumerate((running.stop, running.kill)):
            insert(running.dsn, number)
            nodes = running.nodes
            for node in nodes:
                end(node)
            for node in nodes:
                running.restart(node)
            assert running.serving
            insert(running.dsn, 10 + number)
            with psycopg.connect(running.dsn) as connection:
                found = connection.execute("SELECT a FROM t ORDER BY a").fetchall()
            assert [row[0] for row in found] == sorted([*range(number + 1), *range(10, 11 + number)])


def test_clients_of_other_nodes_stay_connected_when_the_controller_stops(made: Cluster) -> None:
    """None gets an error, and each statement is done once."""
    over, errors, counts = threading.Event(), list[psycopg.Error](), [0, 0, 0, 0]

    def count(node: int, place: int) -> None:
        try:
            with psycopg.connect(made.node_dsn(node), autocommit=place % 2 == 0) as client:
                while not over.is_set():
                    client.execute("UPDATE counted SET n = n + 1 WHERE id = %s", (place,))
                    client.commit()
                    counts[place] += 1
        except psycopg.Error as error:
            errors.append(error)

    with psycopg.connect(made.dsn, autocommit=True) as connection:
        connection.execute("CREATE TABLE counted (id int PRIMARY KEY, n int)")
        connection.execute("INSERT INTO counted SELECT g, 0 FROM generate_series(0, 3) g")
    leader = made.serving
    others = [node for node in made.nodes if node != leader]
    threads = [threading.Thread(target=count, args=(others[place // 2], place)) for place in range(4)]
    for thread in threads:
        thread.start()
    _until(lambda: min(counts) > 5)
    made.stop(leader)
    before = list(counts)
    _until(lambda: all(now > then for now, then in zip(counts, before, strict=True)) or bool(errors))
    over.set()
    for thread in threads:
        thread.join()
    assert not errors
    made.restart(leader)
    with psycopg.connect(made.dsn, autocommit=True) as connection:
        found = connection.execute("SELECT n FROM counted ORDER BY id").fetchall()
    assert [n for (n,) in found] == counts, "each once"


def _until(holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + STANDBY_SECONDS_MAX
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def await_standby(dsn: str) -> None:
    """Return when the node says that it only reads; sessions that begin while it finds out may end."""
    deadline = time.monotonic() + STANDBY_SECONDS_MAX
    while True:
        with suppress(psycopg.OperationalError), psycopg.connect(dsn, autocommit=True) as connection:
            if connection.execute("SHOW in_hot_standby").fetchone() == ("on",):
                return
        assert time.monotonic() < deadline


def test_a_partition_is_survived_by_the_majority_and_declared_by_the_minority(
    made: Cluster,
) -> None:
    insert(made.dsn, 3)
    alone = made.serving
    others = [node for node in made.nodes if node != alone]
    remember(made, alone)
    made.partition({alone})
    insert(made.node_dsn(others[0]), 4)
    assert made.serving in others
    # A node that was cut off goes on for a moment after the others elected one of them. It answers no read then, and
    # its sessions end: the error comes when it knows.
    with (
        pytest.raises(psycopg.OperationalError),
        psycopg.connect(made.node_dsn(alone), autocommit=True) as early,
    ):
        early.execute("SELECT count(*) FROM t")
    await_standby(made.node_dsn(alone))
    with psycopg.connect(made.node_dsn(alone), autocommit=True) as connection:
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            connection.execute("INSERT INTO t VALUES (5)")
        with pytest.raises(psycopg.errors.CannotConnectNow, match="majority"):
            connection.execute("SELECT count(*) FROM t")
        connection.execute("SET shardforge.consistency_level = 'eventual'")
        assert connection.execute("SELECT max(a) FROM t").fetchone() == (3,)
    made.heal()
    insert(made.dsn, 5)
    assert values(made.node_dsn(alone))[-3:] == [3, 4, 5]


PLUGIN_TEST = """
import psycopg
import pytest
from django.conf import settings
from django.db.utils import ConnectionHandler
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy.ext.asyncio import create_async_engine

pytest_plugins = ["shardforge.testing.plugin"]
kept = []

def test_one(shardforge_db):
    assert shardforge_db.startswith("host=")
    with psycopg.connect(shardforge_db) as connection:
        connection.execute("CREATE TABLE t (a int)")

def test_another(shardforge_db, shardforge_cluster):
    assert len(shardforge_cluster.nodes) == 3
    with psycopg.connect(shardforge_db) as connection:
        assert connection.execute("SELECT to_regclass('t')").fetchone() == (None,)

def test_all_libraries_reach_one_database_and_stay_connected(shardforge_url, shardforge_db, shardforge_cluster):
    with psycopg.connect(shardforge_db) as connection:
        connection.execute("CREATE TABLE t (a int)")
    for driver in ("psycopg", "psycopg2"):
        kept.append(engine := sqlalchemy.create_engine(shardforge_url.replace(":", f"+{driver}:", 1)))
        with engine.begin() as connection:
            connection.exec_driver_sql("INSERT INTO t VALUES (1)")

    async def insert():
        kept.append(pool := await asyncpg.create_pool(shardforge_url, min_size=2))
        await pool.execute("INSERT INTO t VALUES (1)")
        kept.append(engine := create_async_engine(shardforge_url.replace(":", "+asyncpg:", 1)))
        async with engine.begin() as connection:
            await connection.exec_driver_sql("INSERT INTO t VALUES (1)")

    kept.append(loop := asyncio.new_event_loop())
    loop.run_until_complete(insert())
    settings.configure()
    url = conninfo_to_dict(shardforge_url)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": url.pop("dbname"), "OPTIONS": url}
    kept.append(cursor := ConnectionHandler({"default": database})["default"].cursor())
    cursor.execute("SELECT count(*) FROM t")
    assert cursor.fetchone() == (4,)
    for node in shardforge_cluster.nodes:
        kept.append(unfinished := psycopg.connect(shardforge_cluster.node_dsn(node), dbname=database["NAME"]))
        unfinished.execute("INSERT INTO t VALUES (2)")

def test_a_pool_connects_again_at_the_last_moment(monkeypatch, shardforge_url):
    execute = psycopg.Connection.execute

    def connect_before_the_drop(connection, statement, *others):
        if "DROP DATABASE" in str(statement):
            kept.append(psycopg.connect(shardforge_url))
        return execute(connection, statement, *others)

    monkeypatch.setattr(psycopg.Connection, "execute", connect_before_the_drop)

def test_the_url_outlives_a_node(shardforge_url, shardforge_cluster):
    shardforge_cluster.stop(1)
    test_with_sqlalchemy(shardforge_url)
    test_with_asyncpg(shardforge_url)

def test_no_database_is_left(shardforge_cluster):
    with psycopg.connect(shardforge_cluster.url()) as connection:
        assert not connection.execute("SELECT datname FROM pg_database WHERE datname LIKE 'test%'").fetchall()
"""


def run_python(folder: Path, *arguments: str) -> str:
    """What a user's program prints. It must succeed."""
    command = [sys.executable, *arguments]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_the_plugin_gives_each_library_a_fresh_database_and_drops_it_beside_open_pools(tmp_path: Path) -> None:
    [printed] = blocks("guides/python.md", "python", "With pytest")
    (tmp_path / "test_user.py").write_text(printed + PLUGIN_TEST)
    assert "8 passed" in run_python(tmp_path, "-m", "pytest", "-q", "-p", "no:django", "-p", "no:cacheprovider")


DJANGO_SETTINGS = """
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "shop", "HOST": "/nowhere"}}
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth"]
TEST_RUNNER = "runner.Runner"
"""
DJANGO_TEST = """
from django.contrib.auth.models import Group
from django.test import TestCase, TransactionTestCase

class Groups:
    def test_begins_empty(self):
        Group.objects.create(name="staff")
        self.assertEqual(Group.objects.count(), 1)

    test_begins_empty_again = test_begins_empty

class RolledBack(Groups, TestCase): ...
class Flushed(Groups, TransactionTestCase): ...
"""


def test_the_manuals_runner_gives_djangos_tests_a_database(tmp_path: Path) -> None:
    (tmp_path / "runner.py").write_text(blocks("guides/python.md", "python", "With Django")[0])
    (tmp_path / "settings.py").write_text(DJANGO_SETTINGS)
    (tmp_path / "test_groups.py").write_text(DJANGO_TEST)
    assert "Ran 4 tests" in run_python(tmp_path, "-m", "django", "test", "--settings", "settings")


PATCHING_TEST = """
import random
from datetime import UTC, date, datetime, timedelta
from unittest.mock import patch

import pytest
import time_machine
from django.contrib.auth.models import User
from django.db import connection
from freezegun import freeze_time

import shardforge

BEGAN = datetime.now(UTC)
TIMES = "SELECT now(), uuid_extract_timestamp(uuid_generate_v1()), pg_sleep(0.3), clock_timestamp()"

def assert_true_times(row):
    now, in_uuid, _, later = row
    assert BEGAN < now <= in_uuid < later - timedelta(seconds=0.25) < BEGAN + timedelta(hours=1)

@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("travel", "year"), [(freeze_time, 2020), (freeze_time, 2090), (time_machine.travel, 2020)])
def test_only_the_application_travels(travel, year):
    with travel(f"{year}-01-01"), connection.cursor() as cursor:
        User.objects.create(username="ann")
        assert User.objects.dates("date_joined", "year").get() == date(year, 1, 1)
        cursor.execute('CREATE EXTENSION IF NOT EXISTS "uuid-ossp"')
        assert_true_times(cursor.execute(TIMES).fetchone())

def test_an_embedded_node_lives_in_frozen_time(tmp_path):
    with freeze_time("2020-01-01"), shardforge.connect(tmp_path) as database:
        database.execute('CREATE EXTENSION "uuid-ossp"')
        assert_true_times(database.execute(TIMES).rows[0])

@pytest.mark.django_db(transaction=True)
def test_no_node_calls_a_mock(shardforge_cluster):
    names = ["asyncio.sleep", "uuid.uuid4", "socket.socket", "time.perf_counter"]
    mocks = {name: patch(name).start() for name in names}
    try:
        connection.close()
        shardforge_cluster.kill(lost := shardforge_cluster.serving)
        shardforge_cluster.restart(lost)
        assert shardforge_cluster.serving
        with connection.cursor() as cursor:
            cursor.execute("CREATE TEMP TABLE drawn (id uuid PRIMARY KEY, number float UNIQUE)")
            for _ in range(2):
                random.seed(1)
                cursor.execute("INSERT INTO drawn SELECT gen_random_uuid(), random() FROM generate_series(1, 2000)")
    finally:
        patch.stopall()
    assert [name for name, mock in mocks.items() if mock.called] == []
"""


def test_nodes_follow_nothing_that_a_suite_of_pytest_django_patches(tmp_path: Path) -> None:
    (tmp_path / "conftest.py").write_text(blocks("guides/python.md", "python", "With Django")[1])
    (tmp_path / "settings.py").write_text(DJANGO_SETTINGS + 'TIME_ZONE = "UTC"')
    (tmp_path / "test_patches.py").write_text(PATCHING_TEST)
    assert "5 passed" in run_python(tmp_path, "-m", "pytest", "-qx", "--ds=settings", "-p", "no:cacheprovider")
