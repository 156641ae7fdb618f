"""A full backup, a restore and a new replica beside `pg_basebackup`, and what writers feel of a backup.

    python -m bench.backups [--megabytes 1000] [--clients 4] [--seconds 15]
    python -m bench.backups --every 10 [--rounds 18] [--clients 4]

Both servers hold the same rows of 1.8 kB that compress little. Each job is first measured alone, in the processor time
of all servers, workers and commands, until they have come to rest. Then both backups are made under TPC-B, unless
--clients is 0. That backup of ShardForge is restored too, and pgbench's sums must agree there.

With --every, only the cost of scheduled backups at that interval is measured: the rate of TPC-B, and the processor time
of the node and its workers for each transaction. Both are compared with those before and after, as the pace drifts.
"""

from __future__ import annotations

import argparse
import base64
import random
import re
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

import psycopg
from psycopg.sql import SQL

from bench.load import consistent, loaded, pgbench, pgbench_command
from bench.report import Report
from bench.servers import Running, beside_postgres, postgres_folder, start_shardforge
from shardforge.client import connect

ROW_BYTES = 1800
ROWS_A_WRITE = 500
REST_SECONDS = 2.0
REST_SHARE = 0.04
"""A server is at rest when it takes less than this part of a core for `REST_SECONDS`."""
WAITS_MAX = 600
WARMING_SECONDS = 10
PROGRESS = re.compile(r"progress: ([0-9.]+) s, ([0-9.]+) tps")
PROCESSED = re.compile(r"actually processed: (\d+)")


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
    with psycopg.connect(server.dsn, autocommit=True) as connection, connection.cursor() as cursor:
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
        command = pgbench_command(
            server, "-n", "-c", str(clients), "-j", "1", "-T", "36000", "-M", "prepared", "-P", "1"
        )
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
    return server.cpu_seconds() + _commands_seconds()


def _commands_seconds() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return children.ru_utime + children.ru_stime


def at_rest(servers: Sequence[Running]) -> float:
    """The processor time that some servers have had when their background work is over."""
    before = sum(server.cpu_seconds() for server in servers)
    for _ in range(WAITS_MAX):
        time.sleep(REST_SECONDS)
        now = sum(server.cpu_seconds() for server in servers)
        if now - before < REST_SECONDS * REST_SHARE * len(servers):
            return before
        before = now
    sys.exit("the servers do not come to rest")


def cost_of(command: Callable[[], object], server: Running) -> float:
    """The processor time of a command, and of the server that works for it."""
    at_rest([server])
    before, commands = server.cpu_seconds(), _commands_seconds()
    command()
    commands = _commands_seconds() - commands
    return at_rest([server]) - before + commands


def cost_of_replica(first: Running, start_seconds: float) -> float:
    """Half the processor time in which two nodes get all shards, without what an empty node's start takes."""
    at_rest([first])
    nodes, before = [first], first.cpu_seconds()
    with ExitStack() as stack, connect(f"127.0.0.1:{first.port}") as client:
        for _ in range(2):
            nodes.append(start_shardforge(joins=[f"127.0.0.1:{first.port}"]))
            stack.callback(nodes[-1].stop)
        for _ in range(WAITS_MAX):
            if all(len(shard["voters"]) == len(nodes) for shard in client.status()["shards"]):
                return (at_rest(nodes) - before) / 2 - start_seconds
            time.sleep(REST_SECONDS)
    sys.exit("the new nodes have not got all shards")


def run(*command: str | Path) -> None:
    """Run a program that must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"{' '.join(map(str, command))} failed:\n{done.stderr[-2000:]}")


def shardforge(*arguments: str | Path) -> None:
    """One command of ours."""
    run(sys.executable, "-m", "shardforge", *arguments)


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
    shardforge("backup", "create", folder, "--host", f"127.0.0.1:{node.port}")


def restore(node: Running, folder: Path) -> None:
    """Restore the last backup of a folder."""
    shardforge("restore", folder, "--host", f"127.0.0.1:{node.port}")


def jobs_alone(report: Report, postgres: Running, ours: Running) -> None:
    """Report the processor time of the three jobs, each beside that of `pg_basebackup`."""
    with tempfile.TemporaryDirectory(prefix="backup-bench-") as name, ExitStack() as stack:
        base, made = Path(name, "base"), Path(name, "ours")
        peer = cost_of(partial(base_backup, postgres, base), postgres)
        base_mb = size_mb(base)
        shutil.rmtree(base)
        report.figures("full backup: CPU s", [peer, cost_of(partial(back_up, ours, made), ours)])
        report.figures("stored: MB", [base_mb, size_mb(made)])
        other = start_shardforge()
        stack.callback(other.stop)
        start_seconds = at_rest([other])
        report.figures("restore: CPU s", [peer, cost_of(partial(restore, other, made), other)])
        shutil.rmtree(made)
        report.figures("new replica: CPU s", [peer, cost_of_replica(other, start_seconds)])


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
        begun = time.monotonic()
        back_up(ours, made)
        report.note("the next backup: s", round(time.monotonic() - begun, 1))
        other = start_shardforge()
        stack.callback(other.stop)
        begun = time.monotonic()
        restore(other, made)
        report.note("restore into another node: s", round(time.monotonic() - begun, 1))
        report.note("pgbench's sums agree there", consistent(other))


class Spell(NamedTuple):
    """Some time of TPC-B, and the processor time that it took of the node and its workers."""

    seconds: int
    transactions: int
    node_seconds: float


def spell(node: Running, clients: int, seconds: int) -> Spell:
    """Let pgbench write for some seconds."""
    before = node.cpu_seconds()
    told = pgbench(node, "-n", "-c", str(clients), "-j", "1", "-T", str(seconds), "-M", "prepared")
    [count] = PROCESSED.findall(told)
    return Spell(seconds, int(count), node.cpu_seconds() - before)


def spell_with_backups(node: Running, clients: int, every: int, rounds: int) -> Spell:
    """A spell beside the schedule, after its first, full backup. Afterwards the cluster keeps no versions for it."""
    with (
        tempfile.TemporaryDirectory(prefix="backup-bench-") as name,
        psycopg.connect(node.dsn, autocommit=True) as connection,
        connect(f"127.0.0.1:{node.port}") as client,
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
    node = start_shardforge()
    try:
        loaded(node, 1)
        spell(node, clients, WARMING_SECONDS)
        before = spell(node, clients, max(1, rounds * every // 2))
        beside = spell_with_backups(node, clients, every, rounds)
        after = spell(node, clients, max(1, rounds * every // 2))
    finally:
        node.stop()
    both = Spell(*map(sum, zip(before, after, strict=True))), beside
    report = Report("backups-at-intervals", ["alone", "with backups"])
    report.figures("writers: tx/s", [one.transactions / one.seconds for one in both])
    report.figures("node and workers: CPU us each", [one.node_seconds / one.transactions * 1e6 for one in both])
    report.note("transactions in one backup", beside.transactions // rounds)
    report.save()


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--clients", type=int, default=4)
    parser.add_argument("--seconds", type=int, default=15, help="of load before the backup")
    parser.add_argument("--every", type=int, default=0, help="measure only backups at this interval, in seconds")
    parser.add_argument("--rounds", type=int, default=18, help="of that interval; from 16 on a merge is among them")
    options = parser.parse_args()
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
        report.save()


if __name__ == "__main__":
    main()
