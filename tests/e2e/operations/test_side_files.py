"""The event loop touches no file outside the shards, so one that hangs neither stops a node nor keeps it running."""

from __future__ import annotations

import asyncio
import fcntl
import logging
import os
import signal
import socket
import subprocess
import sys
import traceback
from functools import partial
from pathlib import Path

import psycopg
import pytest

import shardforge
from shardforge.cli.signing import new_authority, signed
from shardforge.client import connect
from tests.e2e.commands import fetch
from tests.e2e.servers import ServerProcess, free_port
from tests.e2e.waiting import until
from tests.secret_volumes import swap_secret

pytestmark = pytest.mark.e2e

ROOT = Path(__file__).parents[3]
FILE_EVENTS = ("open", "os.listdir", "os.scandir", "os.rename", "os.remove", "os.mkdir", "os.truncate", "os.stat")
EXCUSED = ("importlib._bootstrap",)
"""A library that is being loaded."""


def watch_files(folder: Path) -> None:
    """In a node: report each use of a side file by a thread that runs an event loop, with its stack."""
    report, data = os.open(folder / "touched", os.O_WRONLY | os.O_CREAT | os.O_APPEND), folder / "data"
    own = (data, *sys.path, sys.prefix, Path(shardforge.__file__).parent, "/proc", "/sys", "/dev/null")
    allowed = tuple(str(path) for path in own if path)
    side = str(data / "logs") + os.sep, str(data / "tsearch_data")
    stat, write = os.stat, os.write

    def note(event: str, arguments: tuple[object, ...]) -> None:
        if event in FILE_EVENTS and isinstance(arguments[0], str | Path) and asyncio._get_running_loop() is not None:
            path = str(arguments[0])
            is_above = any(one.startswith(path) for one in allowed)
            if os.path.isabs(path) and (path.startswith(side) or not (path.startswith(allowed) or is_above)):  # noqa: PTH117
                stack = [f"{frame.f_code.co_filename}:{line}" for frame, line in traceback.walk_stack(None)]
                if not any(excuse in place for place in stack for excuse in EXCUSED):
                    write(report, f"{event} {path} {stack[:12]}\n".encode())

    def noted_stat(path, *more, **options):  # Python has no audit event for these two
        note("os.stat", (path,))
        return stat(path, *more, **options)

    def noted_write(descriptor, some):
        target = os.readlink(f"/proc/self/fd/{descriptor}")  # noqa: PTH115
        note("open", ("/standard stream" if descriptor <= 2 else target,))
        return write(descriptor, some)

    os.stat, os.write = noted_stat, noted_write
    sys.addaudithook(note)


def renew_certificates(folder: Path, authority: tuple[bytes, bytes]) -> None:
    (folder / "certs").mkdir(exist_ok=True)
    swap_secret(folder / "certs", *signed(*authority, "node", ["127.0.0.1"], 50), authority[0])


def has_logged(node: ServerProcess, text: str) -> bool:
    return text in (node.data / "logs/system.log").read_text()


@pytest.mark.skipif(sys.platform != "linux", reason="it names descriptors by /proc")
def test_the_event_loop_touches_no_side_file(fresh: ServerProcess) -> None:
    folder, authority, port = fresh.folder, new_authority("test", 100), free_port()
    renew_certificates(folder, authority)
    files = {
        "password": "secret",
        "cluster.key": "k" * 32,
        "backup.key": "b" * 32,
        "extensions/hello.control": "default_version = '1'",
        "extensions/hello--1.sql": "CREATE TABLE greeting ();",
        "shardforge.toml": f'[sql]\nextension_directory = "{folder}/extensions"\n[monitoring]\nlog_max_size = "1MB"\n'
        f'enable_tracing = true\nmetrics_port = {port}\n[security]\ncerts = "{folder}/certs"\ntls_required = false\n'
        f'password_file = "{folder}/password"\ncluster_key_file = "{folder}/cluster.key"\nauthentication = "trust"',
    }
    (folder / "extensions").mkdir()
    for name, text in files.items():
        (folder / name).write_text(text)
    fresh.arguments, fresh.prepare = ("--config", str(folder / "shardforge.toml")), partial(watch_files, folder)
    fresh.start()
    (fresh.data / "tsearch_data").mkdir()
    (fresh.data / "tsearch_data/own.syn").write_text("car auto\n")
    with fresh.connect() as client:
        for sql in [
            "ALTER SYSTEM SET pgaudit.log = 'all'",
            "ALTER SYSTEM SET log_statement = 'all'",
            "CREATE EXTENSION hello",
            "TABLE pg_available_extensions",
            "CREATE TEXT SEARCH DICTIONARY own (TEMPLATE = synonym, SYNONYMS = own)",
            "SELECT now() AT TIME ZONE 'Asia/Tokyo'",
            "SELECT pg_reload_conf()",
            f"ALTER SYSTEM SET backup.key_file = '{folder}/backup.key'",
            f"ALTER SYSTEM SET backup.destination = '{folder}/backups'",
        ]:
            client.execute(sql)
        renew_certificates(folder, authority)
        while not (fresh.data / "logs/error.log.1").exists():
            with pytest.raises(psycopg.errors.RaiseException):
                client.execute("DO $$ BEGIN RAISE 'x' USING DETAIL = repeat('x', 400000); END $$")
    with connect(fresh.address, password="secret") as client:
        client.status()
        until(lambda: (folder / "backups").exists() and any((folder / "backups").iterdir()))
    assert [fetch(port, path)[0] for path in ("/", "/metrics")] == [200, 200]
    until(lambda: has_logged(fresh, "the certificates have changed"))
    fresh.send(signal.SIGHUP)
    assert fresh.stop() == 0
    assert (folder / "touched").read_text() == ""


def clog_standard_error() -> None:
    """In a node: standard error is a pipe that is full, and that nobody reads."""
    reading, writing = os.pipe()
    os.set_inheritable(reading, True)
    os.write(writing, bytes(fcntl.fcntl(writing, fcntl.F_SETPIPE_SZ, 4096)))
    os.dup2(writing, 2)


@pytest.mark.skipif(sys.platform != "linux", reason="it sets the size of a pipe")
@pytest.mark.parametrize("processes", ["1", pytest.param("2", marks=pytest.mark.slow)])
def test_a_node_serves_and_stops_though_its_standard_error_and_its_files_hang(fresh: ServerProcess, processes) -> None:
    folder, authority = fresh.folder, new_authority("test", 100)
    renew_certificates(folder, authority)
    config, text = folder / "shardforge.toml", f'[security]\ncerts = "{folder}/certs"\ntls_required = false\n'
    config.write_text(text)
    fresh.arguments, fresh.prepare = ("--config", str(config), "--processes", processes), clog_standard_error
    fresh.start()
    with socket.create_connection(("127.0.0.1", fresh.port)) as stranger:
        stranger.sendall(b"GET / HTTP/1.0\r\n\r\n")
    (folder / "certs/..data/tls.crt").unlink()
    os.mkfifo(folder / "certs/..data/tls.crt")
    with fresh.connect() as client:
        assert client.execute("SELECT pg_reload_conf()").fetchone() == (False,)
        until(lambda: has_logged(fresh, "could not read the certificates: the file system does not answer"))
    renew_certificates(folder, authority)
    until(lambda: has_logged(fresh, "the certificates have changed"))
    config.unlink()
    os.mkfifo(config)
    fresh.send(signal.SIGHUP)
    with fresh.connect() as client:
        assert client.execute("SELECT 1").fetchone() == (1,)
    assert fresh.stop() == 0
    assert has_logged(fresh, '"stopped"')


def crash_when_ready() -> None:
    def crash() -> None:
        for number in range(2000):
            logging.getLogger("shardforge.node").info("last words %d", number)
        raise RuntimeError("planted")

    sys.modules["shardforge.cli.serve"].say_why_slow = crash


CRASH = f"""
import shardforge.cli.serve, {__name__} as test
from shardforge.cli.main import main
test.crash_when_ready()
main()
"""


def test_the_last_lines_before_a_crash_get_out(tmp_path: Path) -> None:
    words = [sys.executable, "-c", CRASH, "start", "--data-dir", tmp_path, "--bind", "127.0.0.1:0", "--processes", "1"]
    ended = subprocess.run(words, capture_output=True, text=True, timeout=120, check=False, cwd=ROOT)
    assert (ended.returncode, "last words 1999" in ended.stderr, "planted" in ended.stderr) == (1, True, True)
    assert "last words 1999" in (tmp_path / "logs/system.log").read_text()
