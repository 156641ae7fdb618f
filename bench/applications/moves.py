"""Whole applications move from PostgreSQL to three nodes while they write, and back, by the commands of the manual.

The source has the locale en_US.UTF-8, which the system must have; Synapse demands C. Only the port changes in the
application's settings. The exit status is 1 if a command fails, if the rehearsal of the application's log finds
anything, or if the application's sorted lists differ across a switch.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager
from itertools import count, islice
from pathlib import Path

from bench.applications.answers import Answer, differences
from bench.applications.base import COMMAND_SECONDS_MAX, Application
from bench.applications.main import APPLICATIONS
from bench.options import parse
from bench.servers import Running, postgres_folder, start_postgres, started_nodes

ROUNDS_BESIDE_THE_MOVE = 15
SETTINGS = ("wal_level=logical", "jit=off", "log_statement=all", "log_line_prefix='%m [%p] %q%u@%d '")


class RoundTrip:
    """One application's way to the cluster and back. `faults` has what it would have noticed."""

    def __init__(self, kind: type[Application], programs: Path, stack: ExitStack) -> None:
        self.faults: list[str] = []
        self._programs = programs
        self._source = stack.enter_context(start_postgres(*SETTINGS, programs=programs))
        self._cluster = stack.enter_context(started_nodes(3))
        locale = "C" if kind.ctype == "C" else "en_US.UTF-8"
        self._source.execute(f"CREATE DATABASE app TEMPLATE template0 LOCALE '{locale}'")
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="applications-")))
        self._application = kind(home, self._source.port)
        self._rounds = count()
        self._lists: list[Answer] = []

    def run(self) -> None:
        """Take all steps. Raises CalledProcessError if one fails that the next needs."""
        self._application.migrate()
        with self._served_by(self._source):
            self._application.fill()
            self._migrate("--check").check_returncode()
            self._move_beside_writes()
            if self._migrate("--rehearse", str(self._source.folder / "output")).returncode:
                self.faults.append("the rehearsal has findings")
        self._migrate("--finish", "--reverse").check_returncode()
        with self._served_by(self._cluster.running[-1]):
            self._application.round(next(self._rounds))
        self._migrate("--back").check_returncode()
        with self._served_by(self._source):
            self._application.round(next(self._rounds))

    def _move_beside_writes(self) -> None:
        with ThreadPoolExecutor(1) as pool:
            move = pool.submit(self._migrate)
            for n in islice(self._rounds, ROUNDS_BESIDE_THE_MOVE):
                self._application.round(n)
                if wait([move], timeout=1).done:
                    break
        move.result().check_returncode()

    @contextmanager
    def _served_by(self, server: Running) -> Iterator[None]:
        """Run the application on a server, where it must find its lists as it has left them on the last one."""
        self._application.configure(server.port)
        with self._application.serve():
            if self._lists:
                self.faults += differences(self._lists, self._read_lists())
            yield
            self._lists = self._read_lists()

    def _read_lists(self) -> list[Answer]:
        self._application.answers.clear()
        self._application.lists()
        return [self._application.comparable(answer) for answer in self._application.answers]

    def _migrate(self, *options: str) -> subprocess.CompletedProcess[bytes]:
        hosts = ",".join(node.address for node in reversed(self._cluster.running))
        command = [sys.executable, "-m", "shardforge", "migrate", f"{self._source.dsn} dbname=app", "--host", hosts]
        command += ["--pg-dump", str(self._programs / "pg_dump")]
        print("$ shardforge migrate", *options, flush=True)
        began = time.monotonic()
        done = subprocess.run([*command, *options], timeout=COMMAND_SECONDS_MAX, check=False)
        print(f"({time.monotonic() - began:.1f} s)", flush=True)
        return done


def main() -> int:
    options = parse(__doc__, APPLICATIONS, postgres=(Path, "the folder of PostgreSQL's programs"))
    programs = options.postgres or postgres_folder()
    if programs is None:
        options.error("PostgreSQL's initdb is not on the PATH")
    noticed = False
    for name in options.parts:
        with ExitStack() as stack:
            trip = RoundTrip(APPLICATIONS[name], programs, stack)
            trip.run()
        print(*trip.faults, f"{name} has moved and gone back, with {len(trip.faults)} faults", sep="\n", flush=True)
        noticed |= bool(trip.faults)
    return int(noticed)
