"""The servers of a comparison, each in a temporary folder on a free loopback port, all with fsync on."""

from __future__ import annotations

import atexit
import os
import random
import resource
import shutil
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Self

import psycopg

from shardforge.cli.processes import NodeProcess, ProcessCluster

READY_SECONDS_MAX = 180
REST_POLLS_MAX = 300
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


class Running:
    """A server under test. The end of a `with` block stops it."""

    name: str
    port: int
    dsn: str
    process: subprocess.Popen[bytes]
    folder: Path
    user = "shardforge"
    start_seconds = 0.0
    metrics_port = 0

    def __str__(self) -> str:
        return self.name

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def connect(self, **options: Any) -> psycopg.Connection[Any]:
        return psycopg.connect(self.dsn, autocommit=True, **options)

    def execute(self, *statements: str) -> Any:
        """Run statements, each in a transaction of its own. Return the first row of the last one, if it has rows."""
        with self.connect() as connection, connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement.encode())
            return cursor.fetchone() if cursor.description else None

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
            except FileNotFoundError, ProcessLookupError:
                continue  # it ended just now

    def restart(self, how: int) -> None:
        """End the server by a signal, and start it again on its data."""
        self.process.send_signal(how)
        self.process.communicate()
        self.start()

    def stop(self) -> None:
        """Stop the server and remove its folder."""
        if self.process is not None:
            self.process.terminate()
            with suppress(subprocess.TimeoutExpired):
                self.process.wait(20)
            with self.process:  # this closes its pipe, and waits
                self.process.kill()
        shutil.rmtree(self.folder, ignore_errors=True)


Servers = Sequence[Running]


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


def cpu_seconds(servers: Servers) -> float:
    return sum(server.cpu_seconds() for server in servers)


def resident_mb(servers: Servers) -> float:
    return sum(server.resident_mb() for server in servers)


def commands_seconds() -> float:
    """The processor time of the programs that this process has run to their end."""
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


def at_rest(servers: Servers, seconds: float = 0.5, share: float = 0.06) -> float:
    """Wait until each server takes at most a share of a core for some seconds. Return their time before those."""
    for _ in range(REST_POLLS_MAX):
        before = cpu_seconds(servers)
        time.sleep(seconds)
        if cpu_seconds(servers) - before <= seconds * share * len(servers):
            return before
    print("The servers do not come to rest, so the next figure includes other work.", flush=True)
    return cpu_seconds(servers)


def idle_percents(servers: Servers, seconds: float) -> list[float]:
    """The percent of a core that each server takes in the next seconds."""
    before = {server: server.cpu_seconds() for server in servers}
    time.sleep(seconds)
    return [round(100 * (server.cpu_seconds() - then) / seconds, 2) for server, then in before.items()]


def await_holds(what: str, holds: Callable[[], object], seconds: float = READY_SECONDS_MAX) -> None:
    deadline = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(f"{what}: not in {seconds} s")
        time.sleep(0.05)


class Node(Running, NodeProcess):
    """A node of ShardForge with its defaults, but for the variables in `settings`."""

    name = "ShardForge"

    def __init__(
        self,
        settings: dict[str, str] | None = None,
        metrics: bool = False,
        module: str = "shardforge",
        baseline: Path | None = None,
    ) -> None:
        """`baseline` is the interpreter of another environment, whose ShardForge runs in place of this one."""
        self.folder = Path(tempfile.mkdtemp(prefix="shardforge-bench-"))
        super().__init__(self.folder / "data", self.folder / "output", free_port())
        self.settings, self.module = settings or {}, module
        if baseline is not None:
            self.name, self.python = "baseline", str(baseline.absolute())
        if metrics:
            self.metrics_port = free_port()
            self.arguments = ("--metrics-port", str(self.metrics_port))

    def start(self) -> float:
        self.start_seconds = super().start()
        return self.start_seconds


Nodes = ProcessCluster[Node]


def start_shardforge(**options: Any) -> Node:
    node = Node(**options)
    node.start()
    return node


@contextmanager
def started_nodes(count: int, **options: Any) -> Iterator[Nodes]:
    """A cluster. Its nodes are killed at the end, or each would hand its shards to one that is about to stop."""
    with ExitStack() as folders, Nodes(lambda _: folders.enter_context(Node(**options))) as cluster:
        for _ in range(count):
            cluster.add()
        if count >= 3:
            cluster.until(lambda status: all(len(one["voters"]) >= 3 and one["leader"] for one in status["shards"]))
        yield cluster


class Postgres(Running):
    """A server of PostgreSQL, whose data directory one of its programs makes."""

    def __init__(self, name: str, making: str, programs: Path | None = None) -> None:
        self.name, self.port, self._programs = name, free_port(), programs or postgres_folder()
        self.dsn = f"host=127.0.0.1 port={self.port} user=shardforge dbname=shardforge"
        self.folder = Path(tempfile.mkdtemp(prefix="postgres-bench-"))
        self._account: dict[str, Any] = {}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            self._account = {"user": "postgres", "group": "postgres", "extra_groups": []}
            shutil.chown(self.folder, "postgres", "postgres")
        if self._launch(*making.split(), "-Ushardforge").wait():
            raise RuntimeError((self.folder / "output").read_text())
        (self.folder / "output").unlink()  # it becomes the server's log

    def _launch(self, program: str, *words: str) -> subprocess.Popen[bytes]:
        line = [self._programs / program, "-D", self.folder / "data", *words]
        with (self.folder / "output").open("ab") as output:
            return subprocess.Popen(line, stdout=output, stderr=output, cwd=self.folder, **self._account)

    def start(self) -> None:
        begun, where = time.monotonic(), (f"-p{self.port}", f"-k{self.folder}", "-h127.0.0.1")
        self.process = self._launch("postgres", *where, f"--cluster_name={self.name}")
        await_holds("PostgreSQL's start", self._answers)
        self.start_seconds = time.monotonic() - begun

    def _answers(self) -> bool:
        if self.process.poll() is not None:
            raise RuntimeError((self.folder / "output").read_text())
        return psycopg.pq.PGconn.ping(f"{self.dsn} dbname=postgres".encode()) == psycopg.pq.Ping.OK


def start_postgres(*settings: str, programs: Path | None = None) -> Postgres:
    """One PostgreSQL with its defaults, but for `name=value`, and a database and role called shardforge."""
    server = Postgres("PostgreSQL", "initdb -Atrust --locale=C --encoding=UTF8", programs)
    with (server.folder / "data" / "postgresql.conf").open("a", encoding="utf-8") as configuration:
        configuration.writelines(f"{setting}\n" for setting in settings)
    server.start()
    with server.connect(dbname="postgres") as connection:
        connection.execute("CREATE DATABASE shardforge")
    return server


@contextmanager
def started_postgres(count: int, *settings: str) -> Iterator[Servers]:
    """A primary and its standbys. Commits wait for any one of those."""
    with start_postgres(*settings) as primary, ExitStack() as stack:
        standbys = [Postgres(f"s{n}", f"pg_basebackup -R -cfast -h127.0.0.1 -p{primary.port}") for n in range(1, count)]
        for standby in standbys:
            standby.start()
            stack.enter_context(standby)
        if standbys:
            primary.execute("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'", "SELECT pg_reload_conf()")
            quorum = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
            await_holds("synchronous standbys", lambda: primary.execute(quorum) == (len(standbys),))
        yield [primary, *standbys]


@contextmanager
def both_sides(count: int, baseline: Path | None = None, **options: Any) -> Iterator[list[Servers]]:
    """This many servers of PostgreSQL, if it is installed, of a `baseline` release, and of ShardForge."""
    with ExitStack() as stack:
        theirs = [stack.enter_context(started_postgres(count))] if postgres_folder() else []
        if baseline is not None:
            theirs.append(stack.enter_context(started_nodes(count, baseline=baseline, **options)).running)
        yield [*theirs, stack.enter_context(started_nodes(count, **options)).running]


@contextmanager
def beside_postgres(**options: Any) -> Iterator[list[Running]]:
    """PostgreSQL, if it is installed, and one ShardForge node."""
    with both_sides(1, **options) as sides:
        yield [server for (server,) in sides]
