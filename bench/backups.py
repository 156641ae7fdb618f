"""A full backup, a restore and a new replica beside `pg_basebackup`, and what writers feel of a backup.

Both servers hold the same rows of 1.8 kB that compress little. Each job is first measured alone, in the processor time
of all servers, workers and commands, until they have come to rest. Then both backups are made under TPC-B, unless
--clients is 0. That backup of ShardForge is restored too, and pgbench's sums must agree there.

With --every, only the cost of scheduled backups at that interval is measured: the rate of TPC-B, and the processor time
of the node and its workers for each transaction. Both are compared with those before and after, as the pace drifts.
"""

from __future__ import annotations

import base64
import random
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from psycopg.sql import SQL

from bench.load import consistent, loaded, pgbench, pgbench_command, processed, seconds_of, timed
from bench.options import parse
from bench.report import Report
from bench.servers import (
    Nodes,
    Running,
    at_rest,
    beside_postgres,
    commands_seconds,
    cpu_seconds,
    postgres_folder,
    start_shardforge,
    started_nodes,
)
from shardforge.client import connect

ROW_BYTES = 1800
ROWS_A_WRITE = 500
REST_SECONDS = 2.0
REST_SHARE = 0.04
"""A server is at rest when it takes less than this part of a core for `REST_SECONDS`."""
WAITS_MAX = 600
WARMING_SECONDS = 10
PROGRESS = re.compile(r"progress: ([0-9.]+) s, ([0-9.]+) tps")


class Measured(NamedTuple):
    """What one backup took, and what was left for the writers."""

    seconds: float
    cpu_seconds: float
    """Of the server and of the program that makes the backup, with the writers' share of the server."""
    alone: float
    beside: float
    """Transactions a second without the backup, and beside it."""


def fill(server: Running, megabytes: int) -> float:
    """Rows of random text; how many seconds that took."""
    rows = megabytes * 1_000_000 // ROW_BYTES
    chance = random.Random(7)
    begun = time.monotonic()
    with server.connect() as connection, connection.cursor() as cursor:
        cursor.execute("CREATE TABLE bulk (id bigint PRIMARY KEY, body text)")
        for start in range(0, rows, 50_000):
            with cursor.copy("COPY bulk FROM STDIN") as copy:
                for first in range(start, min(rows, start + 50_000), ROWS_A_WRITE):
                    text = base64.b64encode(chance.randbytes(ROWS_A_WRITE * ROW_BYTES * 3 // 4)).decode()
                    lines = (f"{first + n}\t{text[n * ROW_BYTES : (n + 1) * ROW_BYTES]}\n" for n in range(ROWS_A_WRITE))
                    copy.write("".join(lines))
    return time.monotonic() - begun


def under_load(server: Running, backup: Callable[[], object], clients: int, seconds: int) -> Measured:
    """Make a backup while pgbench writes, which it does for some seconds before."""
    with tempfile.TemporaryFile("w+") as told:
        command = pgbench_command(server, *timed(clients, 36_000), "-P", "1")
        load = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=told)
        try:
            begun = time.monotonic()
            time.sleep(seconds)
            start, cpu = time.monotonic(), _cpu_seconds(server)
            backup()
            end = time.monotonic()
            spent = _cpu_seconds(server) - cpu
        finally:
            load.terminate()
            load.wait()
        told.seek(0)
        rates = [(float(at), float(rate)) for at, rate in PROGRESS.findall(told.read())]
    alone = [rate for at, rate in rates if 2 < at <= start - begun]
    beside = [rate for at, rate in rates if start - begun + 1 < at <= end - begun]
    if not alone or not beside:
        sys.exit(f"{server.name}: the backup was over too soon to see the writers beside it: use more --megabytes")
    return Measured(end - start, spent, sum(alone) / len(alone), sum(beside) / len(beside))


def _cpu_seconds(server: Running) -> float:
    return server.cpu_seconds() + commands_seconds()


def cost_of(command: Callable[[], object], server: Running) -> float:
    """The processor time of a command, and of the server that works for it."""
    at_rest([server], REST_SECONDS, REST_SHARE)
    before, commands = server.cpu_seconds(), commands_seconds()
    command()
    commands = commands_seconds() - commands
    return at_rest([server], REST_SECONDS, REST_SHARE) - before + commands


def cost_of_replica(cluster: Nodes, start_seconds: float) -> float:
    """Half the processor time in which two nodes get all shards, without what an empty node's start takes."""
    at_rest(cluster.running, REST_SECONDS, REST_SHARE)
    before = cpu_seconds(cluster.running)
    cluster.add()
    cluster.add()
    for _ in range(WAITS_MAX):
        if all(len(shard["voters"]) == 3 for shard in cluster.status()["shards"]):
            return (at_rest(cluster.running, REST_SECONDS, REST_SHARE) - before) / 2 - start_seconds
        time.sleep(REST_SECONDS)  # a status costs processor time too
    sys.exit("the new nodes have not got all shards")


def run(*command: str | Path) -> None:
    """Run a program that must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"{' '.join(map(str, command))} failed:\n{done.stderr[-2000:]}")


def size_mb(folder: Path) -> float:
    """Of all files in a folder."""
    return sum(file.stat().st_size for file in folder.rglob("*") if file.is_file()) / 1e6


def base_backup(postgres: Running, folder: Path) -> None:
    """Copy PostgreSQL into a folder."""
    programs = postgres_folder()
    assert programs is not None, "the server runs"
    server = ("-h", "127.0.0.1", "-p", str(postgres.port), "-U", postgres.user)
    run(programs / "pg_basebackup", "-D", folder, "-c", "fast", "-X", "fetch", *server)


def back_up(node: Running, folder: Path) -> None:
    """Make the next backup in a folder."""
    run(*node.command_line("backup", "create", folder))


def restore(node: Running, folder: Path) -> None:
    """Restore the last backup of a folder."""
    run(*node.command_line("restore", folder))


def jobs_alone(report: Report, postgres: Running, ours: Running) -> None:
    """Report the processor time of the three jobs, each beside that of `pg_basebackup`."""
    with tempfile.TemporaryDirectory(prefix="backup-bench-") as name, ExitStack() as stack:
        base, made = Path(name, "base"), Path(name, "ours")
        peer = cost_of(partial(base_backup, postgres, base), postgres)
        base_mb = size_mb(base)
        shutil.rmtree(base)
        report.figures("full backup: CPU s", [peer, cost_of(partial(back_up, ours, made), ours)])
        report.figures("stored: MB", [base_mb, size_mb(made)])
        cluster = stack.enter_context(started_nodes(1))
        [other] = cluster.running
        start_seconds = at_rest([other], REST_SECONDS, REST_SHARE)
        report.figures("restore: CPU s", [peer, cost_of(partial(restore, other, made), other)])
        shutil.rmtree(made)
        report.figures("new replica: CPU s", [peer, cost_of_replica(cluster, start_seconds)])


def beside_writers(report: Report, postgres: Running, ours: Running, clients: int, seconds: int) -> None:
    """Report what writers feel of a backup, and whether its restore is consistent."""
    with tempfile.TemporaryDirectory(prefix="backup-bench-") as name, ExitStack() as stack:
        base, made = Path(name, "base"), Path(name, "ours")
        found = [
            under_load(postgres, partial(base_backup, postgres, base), clients, seconds),
            under_load(ours, partial(back_up, ours, made), clients, seconds),
        ]
        report.figures("backup: s", [one.seconds for one in found])
        report.figures("CPU s, with the writers'", [one.cpu_seconds for one in found])
        report.figures("writers alone: tx/s", [one.alone for one in found])
        report.figures("writers beside it: tx/s", [one.beside for one in found])
        report.figures("writers keep", [one.beside / one.alone for one in found])
        report.note("the next backup: s", round(seconds_of(back_up, ours, made), 1))
        other = stack.enter_context(start_shardforge())
        report.note("restore into another node: s", round(seconds_of(restore, other, made), 1))
        report.note("pgbench's sums agree there", consistent(other))


class Spell(NamedTuple):
    """Some time of TPC-B, and the processor time that it took of the node and its workers."""

    seconds: int
    transactions: int
    node_seconds: float


def spell(node: Running, clients: int, seconds: int) -> Spell:
    """Let pgbench write for some seconds."""
    before = node.cpu_seconds()
    count = processed(pgbench(node, *timed(clients, seconds)))
    return Spell(seconds, count, node.cpu_seconds() - before)


def spell_with_backups(node: Running, clients: int, every: int, rounds: int) -> Spell:
    """A spell beside the schedule, after its first, full backup. Afterwards the cluster keeps no versions for it."""
    with (
        tempfile.TemporaryDirectory(prefix="backup-bench-") as name,
        node.connect() as connection,
        connect(node.address) as client,
    ):
        connection.execute(f"ALTER SYSTEM SET backup.every = '{every}s'")
        connection.execute(SQL("ALTER SYSTEM SET backup.destination = {}").format(name))
        for _ in range(WAITS_MAX):
            if client.status()["backups"]["last_backup"]:
                break
            time.sleep(REST_SECONDS)
        found = spell(node, clients, rounds * every)
        backups = client.status()["backups"]
        if backups["last_error"] or backups["age_seconds"] > 2 * every:
            sys.exit(f"the backups have not kept their interval: {backups}")
        connection.execute("ALTER SYSTEM RESET backup.destination")
    return found


def at_intervals(clients: int, every: int, rounds: int) -> None:
    """Report what backups at an interval cost the writers."""
    with start_shardforge() as node:
        loaded(node, 1)
        spell(node, clients, WARMING_SECONDS)
        before = spell(node, clients, max(1, rounds * every // 2))
        beside = spell_with_backups(node, clients, every, rounds)
        after = spell(node, clients, max(1, rounds * every // 2))
    both = Spell(*map(sum, zip(before, after, strict=True))), beside
    report = Report("backups-at-intervals", ["alone", "with backups"])
    report.figures("writers: tx/s", [one.transactions / one.seconds for one in both])
    report.figures("node and workers: CPU us each", [one.node_seconds / one.transactions * 1e6 for one in both])
    report.note("transactions in one backup", beside.transactions // rounds)


def main() -> None:
    options = parse(
        __doc__,
        megabytes=1000,
        clients=4,
        seconds=(15, "of load before the backup"),
        every=(0, "measure only backups at this interval, in seconds"),
        rounds=(18, "of that interval; from 16 on a merge is among them"),
    )
    if options.every:
        at_intervals(options.clients, options.every, options.rounds)
        return
    if postgres_folder() is None:
        sys.exit("PostgreSQL's server programs are needed")
    with beside_postgres() as (postgres, ours):
        report = Report("backups", [postgres.name, ours.name])
        report.figures("load: s", [loaded(server, 1) + fill(server, options.megabytes) for server in (postgres, ours)])
        jobs_alone(report, postgres, ours)
        if options.clients:
            beside_writers(report, postgres, ours, options.clients, options.seconds)
