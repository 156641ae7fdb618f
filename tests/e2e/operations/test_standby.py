"""The commands of docs/guides/standby.md, typed as printed under writers. Only addresses and the place are replaced."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import threading
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from datetime import datetime
from itertools import count
from pathlib import Path
from typing import Any

import psycopg
import pytest

import shardforge
from shardforge import testing
from shardforge.cli.standby import format_time_us
from shardforge.errors import DatabaseError
from tests.e2e.commands import END_SECONDS_MAX, command, command_at
from tests.e2e.forks import Fork
from tests.e2e.pages import blocks
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

PAGE = "guides/standby.md"
SALES_MAX = 20_000


class Regions:
    """Two clusters of one node, a folder as their place, and writers that look for the cluster that takes writes."""

    def __init__(self, folder: Path) -> None:
        self.first, self.second = ServerProcess(folder / "first"), ServerProcess(folder / "second")
        self.place = folder / "place"
        self.moment = ""
        """The last one that a command has printed."""
        self.acknowledged: list[tuple[int, str]] = []
        self.over = threading.Event()

    def real(self, text: str) -> str:
        text = text.replace("10.0.0.1:5432", self.first.advertised).replace("10.0.1.1:5432", self.second.advertised)
        return text.replace("s3://bucket/shop", str(self.place)).replace("MOMENT", self.moment).replace("'10s'", "'1s'")

    def type(self, section: str, block: int = 0) -> str:
        """Run a block of commands, each of which must succeed, and return what they print."""
        return "".join(self.run(line) for line in blocks(PAGE, "sh", section)[block].splitlines())

    def run(self, line: str) -> str:
        done = command(*shlex.split(self.real(line))[1:])
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        self.moment = next(iter(re.findall(r"up to (\d\S+)", done.stdout)), self.moment)
        return done.stdout

    def write(self, name: str) -> None:
        url = self.real(blocks(PAGE, "text", "Set it up")[0]).strip().replace("app@", "shardforge@")
        notes = (f"{name} {number}" for number in count())
        while not self.over.wait(0.05) and len(self.acknowledged) < SALES_MAX:
            with suppress(psycopg.Error), psycopg.connect(url, autocommit=name == "alone") as connection:
                while not self.over.wait(0.01) and len(self.acknowledged) < SALES_MAX:
                    [sale] = connection.execute("INSERT INTO sale (note) VALUES (%s) RETURNING *", [next(notes)])
                    connection.commit()
                    self.acknowledged.append(sale)

    def await_sales(self) -> None:
        before = len(self.acknowledged)
        until(lambda: len(self.acknowledged) > before + 10)


def rows(node: ServerProcess, sql: str) -> list[Any]:
    with psycopg.connect(node.dsn, dbname="shop", autocommit=True) as connection:
        cursor = connection.execute(sql.encode())
        return cursor.fetchall() if cursor.description else []


def status(node: ServerProcess) -> Any:
    return json.loads(command_at(node, "cluster", "status", "--json").stdout)


def await_moment(node: ServerProcess) -> None:
    with node.connect() as connection:
        until(lambda: connection.execute("SELECT pg_last_xact_replay_timestamp()").fetchall() != [(None,)])


def start_empty(node: ServerProcess) -> None:
    node.kill()
    shutil.rmtree(node.data)
    node.start()


@pytest.fixture
def regions(tmp_path: Path) -> Iterator[Regions]:
    """The clusters after the page's first section, with the writers at work."""
    made = Regions(tmp_path)
    with ExitStack() as undo:
        for node in (made.first, made.second):
            undo.callback(node.kill)
            node.start()
        with made.first.connect() as connection:
            connection.execute("CREATE DATABASE shop")
            rows(made.first, "CREATE TABLE sale (id serial PRIMARY KEY, note text)")
            for line in made.real(blocks(PAGE, "sql", "Set it up")[0]).splitlines():
                connection.execute(line.encode())
        for name in ("alone", "in a block"):
            writer = threading.Thread(target=made.write, args=[name])
            writer.start()
            undo.callback(writer.join)
        undo.callback(made.over.set)
        until(lambda: any(made.place.glob("*/manifest")))
        assert "is a standby, and follows" in made.type("Set it up")
        # The status names the destination only once the controller has started to apply its backups.
        until(lambda: "standby of" in command_at(made.second, "cluster", "status").stdout)
        await_moment(made.second)
        yield made


def test_a_planned_switch_and_the_way_back_lose_no_acknowledged_commit(regions: Regions) -> None:
    first, second = regions.first, regions.second
    regions.run(blocks(PAGE, "sh", "A planned switch")[0].splitlines()[0])
    regions.type("A planned switch", 1)  # it is called off
    regions.await_sales()

    regions.type("A planned switch")
    regions.await_sales()
    first.kill()
    first.start()
    assert (status(first)["role"], status(second)["role"]) == ("demoted", "primary")
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction, match="cannot execute DELETE in a read-only"):
        rows(first, "DELETE FROM sale")

    start_empty(first)
    regions.type("The way back")
    await_moment(first)
    regions.type("The way back", 1)
    regions.await_sales()
    acknowledged = set(regions.acknowledged)
    assert acknowledged <= set(rows(first, "SELECT * FROM sale"))


def test_a_standby_takes_the_place_of_a_lost_cluster(regions: Regions) -> None:
    first, second = regions.first, regions.second
    assert "is not empty" in command_at(first, "standby", "follow", regions.place).stderr
    assert "neither a standby nor demoted" in command_at(first, "standby", "promote").stderr
    assert "cannot be demoted" in command_at(second, "standby", "demote").stderr
    assert "read-only" in command_at(second, "restore", regions.place, "--database", "shop", "--as", "copy").stderr
    assert "have no recovery point" in command_at(second, "standby", "promote", "--to", "2999-01-01").stderr
    regions.await_sales()
    acknowledged, [(then,)] = set(regions.acknowledged), rows(first, "SELECT clock_timestamp()")
    until(lambda: rows(second, "SELECT pg_last_xact_replay_timestamp()")[0][0] > then)
    assert status(second)["standby"]["behind_seconds"] is not None

    first.kill()
    regions.type("The day that a region is lost")
    moment = regions.moment
    assert datetime.fromisoformat(moment) > then
    regions.await_sales()
    assert acknowledged <= set(rows(second, "SELECT * FROM sale"))
    assert moment in regions.type("The day that a region is lost")  # as after a lost answer

    regions.over.set()
    first.start()
    assert status(second)["backups"]["last_error"] is None
    assert "the writes are stopped" in command_at(first, "standby", "demote").stderr
    assert "has taken over this cluster" in command_at(first, "standby", "promote").stderr
    assert rows(first, "SELECT pg_is_in_recovery()") == [(True,)]
    assert command_at(first, "standby", "promote", "--force").stdout == "the cluster accepts writes\n"


def test_a_delayed_standby_says_what_its_promotion_waits_for_and_is_promoted_now(regions: Regions) -> None:
    first, second = regions.first, regions.second
    regions.over.set()
    said = command_at(second, "standby", "follow", regions.place, "--delay", "1h")
    assert "replaces this cluster's roles, passwords" in said.stderr
    rows(first, "DROP TABLE sale")
    regions.run(blocks(PAGE, "sh", "A planned switch")[0].splitlines()[0])
    until(lambda: format_time_us(status(second)["standby"]["newest_backup_us"]) == regions.moment)
    assert status(second)["standby"]["delay_seconds"] == 3600
    assert "either --to or --now" in command_at(second, "standby", "promote", "--now", "--to", regions.moment).stderr

    with psycopg.connect(second.dsn, dbname="shop") as reader:
        reader.execute("TABLE sale")  # the step that drops the table waits for this transaction
        errors = second.folder / "promote"
        waiting = Fork(["standby", "promote", "--host", second.advertised], {}, errors)
        try:
            until(lambda: errors.exists() and "promote --now" in errors.read_text())
            done = command_at(second, "standby", "promote", "--now")
            assert waiting.wait(END_SECONDS_MAX) == 2, "it has not accepted the loss of the later commits"
            assert "was promoted anyway" in errors.read_text()
        finally:
            waiting.kill()
            waiting.stdout.close()
    assert "the cluster accepts writes" in done.stdout
    assert "may have later commits" in done.stderr
    rows(second, "DELETE FROM sale")  # the table is still there


def test_only_a_superuser_changes_the_role(fresh: ServerProcess, tmp_path: Path) -> None:
    fresh.start()
    with fresh.connect() as connection:
        connection.execute("CREATE USER clerk PASSWORD 'secret'; ALTER ROLE shardforge PASSWORD 'right'")
        connection.execute("ALTER SYSTEM SET security.authentication = 'scram-sha-256'")
        host, demote = ("--host", fresh.advertised), ("demote", "--no-backup")
        assert command("standby", *demote, *host).returncode != 0
        for words in (demote, ("follow", tmp_path), ("promote", "--take-over")):
            refused = command("standby", *words, *host, "--user", "clerk", settings={"PGPASSWORD": "secret"})
            assert "must be superuser" in refused.stderr
        assert connection.execute("SELECT pg_is_in_recovery()").fetchall() == [(False,)]
        assert "is read-only" in command("standby", *demote, *host, settings={"PGPASSWORD": "right"}).stdout
        assert connection.execute("SELECT pg_is_in_recovery()").fetchall() == [(True,)]


def test_a_standby_is_not_promoted_until_the_loss_of_slots_is_accepted(regions: Regions) -> None:
    rows(regions.first, "SELECT pg_create_logical_replication_slot('feed', 'pgoutput')")
    regions.run(blocks(PAGE, "sh", "A planned switch")[0].splitlines()[0])
    until(lambda: format_time_us(status(regions.second)["standby"]["moment_us"]) == regions.moment)
    refused = command_at(regions.second, "standby", "promote")
    assert (refused.returncode, status(regions.second)["role"]) == (2, "standby")
    done = command_at(regions.second, "standby", "promote", *refused.stderr.split()[-2:])
    assert (done.returncode, 'replication slot "feed"' in done.stderr) == (0, True)


def test_a_standby_whose_place_is_lost_is_promoted_only_by_now(regions: Regions) -> None:
    regions.first.kill()
    regions.place.rename(regions.place.with_name("lost"))
    refused = command_at(regions.second, "standby", "promote")
    assert (refused.returncode, "--now" in refused.stderr, status(regions.second)["role"]) == (2, True, "standby")
    done = command_at(regions.second, "standby", "promote", "--now")
    assert "has the commits up to" in done.stdout
    assert "may have later commits" in done.stderr
    regions.await_sales()


def test_any_node_demotes_the_whole_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with testing.cluster(3) as cluster:
        monkeypatch.setenv("PGPASSWORD", cluster.password)
        asked, other = (node for node in cluster.nodes if node != cluster.serving)
        host = ("--host", cluster.node_address(asked))
        assert "no destination for its last backup" in command("standby", "demote", *host).stderr
        assert "expected absolute paths" in command("standby", "follow", "s3://name:secret@bucket/shop", *host).stderr
        with psycopg.connect(cluster.node_dsn(other), autocommit=True) as connection:
            connection.execute("CREATE TABLE sale (id int PRIMARY KEY)")
            connection.execute(f"ALTER SYSTEM SET backup.destination = '{tmp_path}'".encode())
            until(lambda: any(tmp_path.glob("*/manifest")))
            assert command("standby", "demote", *host).returncode == 0
            with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
                connection.execute("INSERT INTO sale VALUES (1)")
            assert connection.info.parameter_status("in_hot_standby") == "on"
            with pytest.raises(psycopg.OperationalError, match="read-only"):
                psycopg.connect(cluster.node_dsn(other), target_session_attrs="read-write")
            psycopg.connect(cluster.node_dsn(other), target_session_attrs="standby").close()
            with shardforge.connect(cluster.node_address(other)) as client, pytest.raises(DatabaseError) as refused:
                client.execute("INSERT INTO sale VALUES (1)")
            assert refused.value.sqlstate == "25006"
            assert "demoted" in command("cluster", "status", *host).stdout
            assert command("standby", "promote", *host).stdout == "the cluster accepts writes\n"
            connection.execute("INSERT INTO sale VALUES (1)")
            assert connection.info.parameter_status("in_hot_standby") == "off"
