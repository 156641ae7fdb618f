"""The servers of a comparison, each in a temporary folder on a free loopback port, all with fsync on."""

from __future__ import annotations

import atexit
import os
import pwd
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psycopg

READY_SECONDS_MAX = 180
PORTS = range(12_000, 32_000, 10)
"""Below those that the kernel gives to clients. A machine's further processes take the ports behind its first one."""


def free_port() -> int:
    """A port that stays free for this process's servers, also while one of them is down."""
    for port in random.sample(PORTS, len(PORTS)):
        claim = socket.socket(type=socket.SOCK_DGRAM)  # the same number for UDP, which other callers cannot bind then
        try:
            claim.bind(("127.0.0.1", port))
            with socket.socket() as probe:
                probe.bind(("127.0.0.1", port))
        except OSError:
            claim.close()
        else:
            atexit.register(claim.close)
            return port
    raise OSError("no port is free")


def postgres_folder() -> Path | None:
    """The folder of PostgreSQL's server programs, or None where there is none."""
    found = shutil.which("initdb")
    return Path(found).resolve().parent if found else None


@dataclass
class Running:
    """A server under test."""

    name: str
    port: int
    process: subprocess.Popen[bytes]
    folder: Path
    start_seconds: float = 0.0
    metrics_port: int = 0
    user: str = "shardforge"
    environment: dict[str, str] = field(default_factory=dict)

    @property
    def dsn(self) -> str:
        """How to connect."""
        return f"host=127.0.0.1 port={self.port} user={self.user} dbname=shardforge"

    def resident_mb(self) -> float:
        """Proportional memory of the server and its children, in MB."""
        return sum(_memory_kb(text).get("Pss", 0) for text in self._told("smaps_rollup")) / 1024

    def anonymous_mb(self) -> float:
        """The same without libraries, whose share changes as other programs come and go."""
        return sum(_memory_kb(text).get("Anonymous", 0) for text in self._told("smaps_rollup")) / 1024

    def cpu_seconds(self) -> float:
        """Processor time that the server and its children have had, those that ended included."""
        return sum(self.cpu_seconds_by_pid().values())

    def cpu_seconds_by_pid(self) -> dict[int, float]:
        """The same of each living child, and of the server itself."""
        return {int(stat.split()[0]): _cpu_seconds(stat) for stat in self._told("stat")}

    def _told(self, name: str) -> Iterator[str]:
        """What the kernel tells of the server and of those children that live."""
        for pid in (*children_of(self.process.pid), self.process.pid):
            try:
                yield Path(f"/proc/{pid}/{name}").read_text(encoding="ascii")
            except (FileNotFoundError, ProcessLookupError):
                continue  # it ended just now

    def restart(self, how: int) -> None:
        """End the server by a signal, and start it again on its data. It must have no settings of its own."""
        self.process.send_signal(how)
        self.process.wait()
        user = {} if self.name == "ShardForge" else {"cwd": self.folder, **_as_postgres()}
        with (self.folder / "output").open("ab") as output:
            self.process = subprocess.Popen(self.process.args, stdout=output, stderr=output, **user)
        _wait_ready(self)

    def stop(self) -> None:
        """Stop the server and remove its folder."""
        self.process.terminate()
        try:
            self.process.wait(20)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        shutil.rmtree(self.folder, ignore_errors=True)


def children_of(pid: int) -> list[int]:
    """The living processes that a process has started."""
    found = subprocess.run(["pgrep", "-P", str(pid)], capture_output=True, text=True, check=False)
    return [int(child) for child in found.stdout.split()]


def cpu_ticks(stat: str) -> int:
    """User and system time, with that of children waited for, in a line of /proc/PID/stat."""
    after_name = stat.rpartition(")")[2].split()
    return sum(int(field) for field in after_name[11:15])


def process_clock(pid: int) -> float:
    """The clock that clock_getcpuclockid(3) names. It counts nanoseconds, where /proc counts hundredths of a second."""
    return time.clock_gettime(~pid << 3 | 2)


def _cpu_seconds(stat: str) -> float:
    """The time of the process of a line of /proc/PID/stat, with that of children waited for."""
    ticks, second = [int(field) for field in stat.rpartition(")")[2].split()[11:15]], os.sysconf("SC_CLK_TCK")
    try:
        return process_clock(int(stat.split(maxsplit=1)[0])) + sum(ticks[2:]) / second
    except OSError:  # it ended just now
        return sum(ticks) / second


def _memory_kb(rollup: str) -> dict[str, int]:
    lines = rollup.splitlines()[1:]
    return {name: int(value.split()[0]) for name, value in (line.split(":") for line in lines)}


@contextmanager
def peak_memory(server: Running) -> Iterator[list[float]]:
    """How much memory the server has, looked at a few times a second."""
    over, found = threading.Event(), [server.resident_mb()]

    def look() -> None:
        while not over.wait(0.2):
            found.append(server.resident_mb())

    looking = threading.Thread(target=look)
    looking.start()
    try:
        yield found
    finally:
        over.set()
        looking.join()


def _wait_ready(running: Running) -> None:
    begun = time.monotonic()
    while True:
        try:
            psycopg.connect(running.dsn, connect_timeout=2).close()
        except psycopg.OperationalError:
            if running.process.poll() is not None or time.monotonic() - begun > READY_SECONDS_MAX:
                raise
            time.sleep(0.02)
        else:
            running.start_seconds = time.monotonic() - begun
            return


def start_shardforge(
    *,
    settings: dict[str, str] | None = None,
    joins: list[str] | None = None,
    metrics: bool = False,
    program: str = "shardforge",
) -> Running:
    """One ShardForge node with defaults, but for `settings` (environment variables); it joins those at `joins`."""
    folder = Path(tempfile.mkdtemp(prefix="shardforge-bench-"))
    port = free_port()
    metrics_port = free_port() if metrics else 0
    command = [
        sys.executable,
        "-m",
        program,
        "start",
        "--data-dir",
        str(folder / "data"),
        "--bind",
        f"127.0.0.1:{port}",
        *(("--metrics-port", str(metrics_port)) if metrics else ()),
        *(word for address in joins or [] for word in ("--join", address)),
    ]
    with (folder / "output").open("wb") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, env={**os.environ, **(settings or {})})
    running = Running("ShardForge", port, process, folder, metrics_port=metrics_port)
    _wait_ready(running)
    return running


@contextmanager
def beside_postgres() -> Iterator[list[Running]]:
    """PostgreSQL, if it is installed, and one ShardForge node."""
    servers: list[Running] = []
    try:
        if postgres_folder() is not None:
            servers.append(start_postgres())
        servers.append(start_shardforge())
        yield servers
    finally:
        for server in servers:
            server.stop()


def _as_postgres() -> dict[str, Any]:
    """PostgreSQL refuses to run as root: become its own user where we are root."""
    if os.geteuid() != 0:
        return {}
    account = pwd.getpwnam("postgres")
    return {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": []}


def _postgres_program(name: str, programs: Path | None = None) -> Path:
    programs = programs or postgres_folder()
    assert programs is not None, "checked by the caller"
    return programs / name


def _postgres_folder_made() -> Path:
    folder = Path(tempfile.mkdtemp(prefix="postgres-bench-"))
    if _as_postgres():
        shutil.chown(folder, "postgres", "postgres")
    return folder


def _launch_postgres(name: str, folder: Path, programs: Path | None = None) -> Running:
    """The server over `folder`/data."""
    port = free_port()
    command = [
        _postgres_program("postgres", programs),
        "-D",
        folder / "data",
        "-p",
        str(port),
        "-k",
        folder,
        "-c",
        "listen_addresses=127.0.0.1",
        "-c",
        f"cluster_name={name}",
    ]
    with (folder / "output").open("wb") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, cwd=folder, **_as_postgres())
    return Running(name, port, process, folder)


def start_postgres(*settings: str, programs: Path | None = None) -> Running:
    """One PostgreSQL with its defaults (fsync on), but for `name=value`, and a database and role called shardforge."""
    folder = _postgres_folder_made()
    initdb = [
        _postgres_program("initdb", programs),
        "-D",
        folder / "data",
        "-U",
        "shardforge",
        "-A",
        "trust",
        "--locale=C",
        "--encoding=UTF8",
    ]
    subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, cwd=folder, **_as_postgres())
    with (folder / "data" / "postgresql.conf").open("a", encoding="utf-8") as configuration:
        configuration.writelines(f"{setting}\n" for setting in settings)
    running = _launch_postgres("PostgreSQL", folder, programs)
    with psycopg.connect(_template(running), autocommit=True) as connection:
        connection.execute("CREATE DATABASE shardforge")
    _wait_ready(running)
    return running


def start_standby(primary: Running, name: str) -> Running:
    """A standby of `primary` that calls itself `name` to it."""
    folder = _postgres_folder_made()
    backup = [
        _postgres_program("pg_basebackup"),
        "-D",
        folder / "data",
        "-R",
        "-X",
        "stream",
        "-c",
        "fast",
        "-h",
        "127.0.0.1",
        "-p",
        str(primary.port),
        "-U",
        "shardforge",
    ]
    subprocess.run(backup, check=True, stdout=subprocess.DEVNULL, cwd=folder, **_as_postgres())
    running = _launch_postgres(name, folder)
    _wait_ready(running)
    return running


def _template(running: Running) -> str:
    dsn = f"host=127.0.0.1 port={running.port} user=shardforge dbname=postgres"
    begun = time.monotonic()
    while True:
        try:
            psycopg.connect(dsn, connect_timeout=2).close()
        except psycopg.OperationalError:
            if running.process.poll() is not None or time.monotonic() - begun > READY_SECONDS_MAX:
                raise
            time.sleep(0.02)
        else:
            return dsn
