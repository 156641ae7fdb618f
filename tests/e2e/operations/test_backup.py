"""Backups as people make them: commands beside a loaded server, any second of its past, an object store, a key."""

from __future__ import annotations

import json
import re
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path

import grpc
import psycopg
import pytest

from shardforge.backup.omissions import Omitted
from shardforge.client import connect
from shardforge.errors import DatabaseError
from shardforge.losses import LossError
from shardforge.v1 import database_pb2 as pb
from shardforge.v1.database_pb2_grpc import DatabaseServiceStub
from tests.e2e.commands import command
from tests.e2e.servers import ServerProcess, free_port
from tests.e2e.waiting import until
from tests.property.table_kinds import SHAPES, features_of, script_of

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.needs("pgbench"),
]

SECONDS_MAX = 120.0
OBJECTS = """
CREATE ROLE boss;
CREATE ROLE clerk IN ROLE boss;
CREATE SCHEMA app AUTHORIZATION boss;
CREATE EXTENSION citext;
CREATE TYPE mood AS ENUM ('sad', 'ok');
CREATE DOMAIN positive AS int CHECK (VALUE > 0) DEFAULT 5;
CREATE FUNCTION app.twice(x int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT x * 2';
CREATE TABLE app.item (
    id serial PRIMARY KEY, name citext UNIQUE, m mood DEFAULT 'ok', n positive, words tsvector,
    d int DEFAULT app.twice(4), CHECK (app.twice(d) > 0));
CREATE INDEX ON app.item (app.twice(d));
CREATE INDEX ON app.item USING gin (words);
CREATE TABLE bought (o int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, item int REFERENCES app.item ON DELETE CASCADE);
CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE TRIGGER noting BEFORE INSERT ON bought FOR EACH ROW EXECUTE FUNCTION noted();
CREATE VIEW app.seen AS SELECT name, app.twice(o) FROM app.item JOIN bought ON item = id;
CREATE MATERIALIZED VIEW moods AS SELECT m, count(*) FROM app.item GROUP BY m;
GRANT SELECT ON bought TO clerk;
INSERT INTO app.item (name, words) VALUES ('a', to_tsvector('some words'));
INSERT INTO bought (item) VALUES (1);
"""
"""At least one object of each kind."""
SUMS = """
SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
       (SELECT sum(bbalance) FROM pgbench_branches), (SELECT sum(delta) FROM pgbench_history),
       (SELECT count(*) FROM pgbench_history)
"""


def shardforge(*arguments: object, code: int = 0, settings: dict[str, str] | None = None) -> str:
    """What a command prints."""
    done = command(*arguments, settings=settings)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def host(server: ServerProcess) -> tuple[str, str]:
    return "--host", f"127.0.0.1:{server.port}"


def pgbench(server: ServerProcess, *arguments: str) -> subprocess.Popen[bytes]:
    where = ["-h", "127.0.0.1", "-p", str(server.port), "-U", "shardforge"]
    command = ["pgbench", *where, *arguments, "shardforge"]
    return subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


@pytest.fixture
def other(tmp_path: Path) -> Iterator[ServerProcess]:
    """A second server, running and empty."""
    made = ServerProcess(tmp_path / "other")
    made.start()
    yield made
    made.kill()


def test_a_second_before_a_table_was_dropped(fresh: ServerProcess, other: ServerProcess, tmp_path: Path) -> None:
    fresh.start()
    assert pgbench(fresh, "-i", "-q").wait(SECONDS_MAX) == 0
    load = pgbench(fresh, "-n", "-c", "4", "-T", "600")
    place = tmp_path / "backups"
    line = [sys.executable, "-m", "shardforge", "backup", "run", place, "--every", "2s", *host(fresh)]
    running = subprocess.Popen(line, stdout=subprocess.PIPE, text=True)
    try:
        until(lambda: len(list(place.glob("*/manifest"))) >= 2)
        with fresh.connect() as connection:
            [(before,)] = connection.execute("SELECT now()").fetchall()
            assert isinstance(before, datetime)
            until(lambda: datetime.now(before.tzinfo) > before + timedelta(seconds=2))
            assert load.poll() is None, "pgbench writes all the time"
            load.terminate()
            load.wait()
            connection.execute("DROP TABLE pgbench_history, pgbench_accounts")
            dropped = time.time_ns() // 1000
        until(lambda: dropped < max(_until(file) for file in place.glob("*/manifest")))
    finally:
        load.kill()
        running.send_signal(signal.SIGINT)
        told, _ = running.communicate(timeout=SECONDS_MAX)
    assert running.returncode == 0
    assert "everything, as of" in told
    second = (before + timedelta(seconds=1)).replace(microsecond=0)
    assert "restored as of" in shardforge("restore", place, "--to", second.isoformat(" "), *host(other))
    with other.connect() as connection:
        [(accounts, tellers, branches, history, count)] = connection.execute(SUMS).fetchall()
        assert accounts == tellers == branches == history
        assert isinstance(count, int)
        assert count > 0
        [(newest,)] = connection.execute("SELECT max(mtime) FROM pgbench_history").fetchall()
        assert isinstance(newest, datetime)
        assert newest.replace(tzinfo=second.tzinfo) <= second
    asked = ("--database", "shardforge", "--table", "pgbench_accounts", "--to", second.isoformat(" "))
    assert "restored as of" in shardforge("restore", place, *asked, *host(fresh))
    late = shardforge("restore", place, "--to", "2001-01-01 12:00:00", *host(other), code=2)
    assert "The first after it is" in late


def _until(manifest: Path) -> int:
    return int(json.loads(manifest.read_text(encoding="utf-8"))["until"])


@pytest.mark.slow
def test_an_object_store_holds_encrypted_backups(fresh: ServerProcess, other: ServerProcess, tmp_path: Path) -> None:
    fresh.start()
    with fresh.connect() as connection:
        connection.execute("CREATE TABLE t AS SELECT i, 'secret ' || i AS s FROM generate_series(1, 1000) i")
    port = free_port()
    address = f"http://127.0.0.1:{port}"
    settings = {
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
        "AWS_REGION": "us-east-1",
        "AWS_ENDPOINT_URL": address,
        "AWS_ALLOW_HTTP": "true",
    }
    line = [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(port)]
    store = subprocess.Popen(line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        until(lambda: _answers(f"{address}/moto-api/"))
        urllib.request.urlopen(urllib.request.Request(f"{address}/bucket", method="PUT"), timeout=10).close()
        key, place = tmp_path / "key", "s3://bucket/some/folder"
        shardforge("backup", "key", key)
        made = shardforge("backup", "create", place, "--key-file", key, *host(fresh), settings=settings)
        assert "everything" in made
        with fresh.connect() as connection:
            connection.execute("DELETE FROM t WHERE i > 900")
        made = shardforge("backup", "create", place, "--key-file", key, *host(fresh), settings=settings)
        assert "changes only" in made
        assert "encrypted" in shardforge("backup", "list", place, settings=settings, code=2)
        assert shardforge("backup", "verify", place, "--key-file", key, settings=settings).count("intact") == 2
        shardforge("restore", place, "--key-file", key, *host(other), settings=settings)
    finally:
        store.terminate()
        store.wait()
    with other.connect() as connection:
        assert connection.execute("SELECT count(*), max(s) FROM t").fetchall() == [(900, "secret 99")]


def _answers(address: str) -> bool:
    try:
        urllib.request.urlopen(address, timeout=5).close()
    except OSError:
        return False
    return True


@pytest.mark.needs("pg_dump")
def test_pg_dump_finds_the_same_in_a_restored_database(fresh: ServerProcess, tmp_path: Path) -> None:
    fresh.start()
    with fresh.connect() as connection:
        connection.execute(OBJECTS)
    with connect(f"127.0.0.1:{fresh.port}") as database:
        database.backup(tmp_path / "b")
        database.restore(tmp_path / "b", database="shardforge", name="copy")
    assert _dump(fresh, "copy") == _dump(fresh, "shardforge")


@pytest.mark.needs("pg_dump")
@pytest.mark.parametrize(
    "shape", [pytest.param(one, marks=() if one == "partitioned" else pytest.mark.slow) for one in SHAPES]
)
@pytest.mark.slow
def test_pg_dump_finds_nothing_of_a_copy_that_was_dropped(fresh: ServerProcess, tmp_path: Path, shape: str) -> None:
    fresh.start()
    with fresh.connect() as connection:
        connection.execute(script_of(shape, features_of(shape)).encode())
        connection.execute("CREATE TRIGGER unused AFTER TRUNCATE ON other.member EXECUTE FUNCTION other.noted()")
    before = _dump(fresh, "shardforge")
    with connect(f"127.0.0.1:{fresh.port}") as database:
        database.backup(tmp_path / "b")
        database.restore(tmp_path / "b", database="shardforge", table="app.t", name="back", accept=tuple(Omitted))
        assert any(line.startswith("CREATE") and "app.back" in line for line in _dump(fresh, "shardforge"))
        database.execute(f"DROP {'MATERIALIZED VIEW' if 'view' in shape else 'TABLE'} app.back CASCADE")
    assert _dump(fresh, "shardforge") == before


def test_a_restored_cluster_takes_the_place_over(fresh: ServerProcess, other: ServerProcess, tmp_path: Path) -> None:
    fresh.start()
    place = tmp_path / "backups"
    shardforge("backup", "create", place, *host(fresh))
    shardforge("restore", place, *host(other))
    assert "--take-over" in shardforge("backup", "run", place, *host(other), code=2)
    assert "everything" in shardforge("backup", "create", place, "--take-over", *host(other))
    with connect(f"127.0.0.1:{fresh.port}") as database, pytest.raises(DatabaseError, match="another cluster"):
        database.backup(place)
    assert shardforge("backup", "list", place).count("made by cluster") == 2


def _dump(server: ServerProcess, database: str) -> list[str]:
    """What pg_dump writes, but for its random words and for sequences, which may skip numbers."""
    command = ["pg_dump", "-h", "127.0.0.1", "-p", str(server.port), "-U", "shardforge", database]
    done = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS_MAX, check=True)
    lines = [
        line for line in done.stdout.splitlines() if not re.match(r"\\(un)?restrict|SELECT pg_catalog.setval", line)
    ]
    assert "CREATE TRIGGER" in done.stdout
    return lines


@pytest.mark.slow
def test_a_catalog_longer_than_a_request_is_restored(fresh: ServerProcess, tmp_path: Path) -> None:
    fresh.start()
    with connect(f"127.0.0.1:{fresh.port}") as database:
        database.execute("CREATE TABLE t AS SELECT 7 AS i")
        for number in range(18):
            database.execute(f"CREATE FUNCTION f{number}() RETURNS int LANGUAGE sql AS 'SELECT 1 -- {'x' * 2**20}'")
        database.backup(tmp_path / "b")
        database.restore(tmp_path / "b", database="shardforge", table="t", name="back")
        assert database.execute("SELECT i FROM back").rows == [(7,)]


def test_programs_back_up_and_restore(fresh: ServerProcess, tmp_path: Path) -> None:
    fresh.start()
    with fresh.connect() as connection:
        connection.execute("CREATE ROLE clerk LOGIN PASSWORD 'secret'")
        connection.execute("CREATE TABLE t AS SELECT i FROM generate_series(1, 100) i")
    with connect(f"127.0.0.1:{fresh.port}") as database:
        assert database.backup(tmp_path / "b").full
        database.execute("DELETE FROM t")
        assert not database.backup(str(tmp_path / "b")).full
        at = database.backup(tmp_path / "b", full=True)
        assert at.full
        assert database.backups(tmp_path / "b")[-1] == at
        restored = database.restore(tmp_path / "b", database="shardforge", table="t", name="empty")
        assert restored.rows == 0
    (tmp_path / "b" / at.id / "manifest").write_bytes(b"")
    assert f"shardforge: backup {at.id} is skipped" in shardforge("backup", "list", tmp_path / "b")
    with grpc.insecure_channel(f"127.0.0.1:{fresh.port}") as channel:
        stub, place = DatabaseServiceStub(channel), str(tmp_path / "node")
        made = stub.CreateBackup(pb.CreateBackupRequest(destination=place, key=b"k" * 32), timeout=SECONDS_MAX)
        listed = stub.ListBackups(pb.ListBackupsRequest(destination=place, key=b"k" * 32), timeout=SECONDS_MAX)
        assert list(listed.backups) == [made.backup]
        asked = pb.RestoreBackupRequest(destination=place, key=b"k" * 32, database="shardforge", new_name="copy")
        assert stub.RestoreBackup(asked, timeout=SECONDS_MAX).at == made.backup.until
        with pytest.raises(grpc.RpcError, match="encrypted"):
            stub.ListBackups(pb.ListBackupsRequest(destination=place), timeout=SECONDS_MAX)
    with psycopg.connect(fresh.dsn.replace("dbname=shardforge", "dbname=copy")) as copy:
        assert copy.execute("SELECT count(*) FROM t").fetchall() == [(0,)]
    clerk = connect(f"127.0.0.1:{fresh.port}", user="clerk", password="secret")
    with clerk, pytest.raises(DatabaseError, match="must be superuser"):
        clerk.backup(tmp_path / "b")


@pytest.mark.slow
def test_programs_accept_a_loss_as_the_command_does(fresh: ServerProcess, tmp_path: Path) -> None:
    fresh.start()
    place, address = str(tmp_path / "b"), f"127.0.0.1:{fresh.port}"
    with connect(address) as database, grpc.insecure_channel(address) as channel:
        database.execute("CREATE TABLE t (id int)")
        database.execute("CREATE RULE r AS ON DELETE TO t DO INSTEAD NOTHING")
        database.backup(place)
        with pytest.raises(LossError):
            database.restore(place, database="shardforge", table="t", name="a")
        assert database.restore(place, database="shardforge", table="t", name="a", accept=["rules"]).notices
        stub = DatabaseServiceStub(channel)
        asked = pb.RestoreBackupRequest(destination=place, database="shardforge", table="t", new_name="b")
        with pytest.raises(grpc.RpcError, match="would be lost"):
            stub.RestoreBackup(asked, timeout=SECONDS_MAX)
        asked.accept.append("rules")
        assert stub.RestoreBackup(asked, timeout=SECONDS_MAX).notices == ['rule "r" is left out']
