"""Logical replication beside PostgreSQL: a first copy, a backlog of pgbench's changes, and one large transaction.

`in`: a PostgreSQL publishes, and another PostgreSQL and ShardForge subscribe, one after the other.
`out`: PostgreSQL and ShardForge publish, each to a PostgreSQL.
Ratios are PostgreSQL's time to ours. Memory is the growth of the measured server.
"""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable

from bench.options import Options, parse
from bench.report import Report
from bench.servers import Running, at_rest, await_holds, peak_memory, start_postgres, start_shardforge

WAIT_SECONDS_MAX = 1200
_SETTINGS = "wal_level = logical", "wal_retrieve_retry_interval = 20ms"

Figures = dict[str, tuple[float, float, float]]
"""Seconds, processor seconds and megabytes of each step."""


def _pgbench(server: Running, *arguments: str) -> None:
    subprocess.run(
        ["pgbench", *arguments, f"{server.dsn} options=-csynchronous_commit=off"], capture_output=True, check=True
    )


def _until(server: Running, condition: str) -> None:
    with server.connect() as client:
        await_holds(condition, lambda: client.execute(condition).fetchone() == (True,), WAIT_SECONDS_MAX)


def _measure(source: Running, copy: Running, watched: Running, options: Options) -> Figures:
    figures: Figures = {}

    def step(name: str, begin: str, done: str) -> None:
        at_rest([source, copy], share=0.03)
        began, used = time.monotonic(), watched.cpu_seconds()
        with peak_memory(watched) as memory:
            copy.execute(begin)
            _until(copy, done)
        figures[name] = time.monotonic() - began, watched.cpu_seconds() - used, max(memory) - memory[0]

    def backlog(name: str, write: Callable[[], object]) -> None:
        copy.execute("ALTER SUBSCRIPTION s DISABLE")
        _until(source, "SELECT NOT bool_or(active) FROM pg_replication_slots")
        write()
        source.execute(f"INSERT INTO marks VALUES ('{name}')")
        step(name, "ALTER SUBSCRIPTION s ENABLE", f"SELECT EXISTS (SELECT FROM marks WHERE name = '{name}')")

    _pgbench(source, "-iq", f"-s{options.scale}")
    _pgbench(copy, "-iq", "-Idtp")
    for server in (source, copy):
        server.execute("CREATE TABLE marks (name text); CREATE TABLE large (id int PRIMARY KEY, name text)")
    source.execute("CREATE PUBLICATION p FOR ALL TABLES")
    subscribe = f"CREATE SUBSCRIPTION s CONNECTION '{source.dsn}' PUBLICATION p"
    step("first copy", subscribe, "SELECT bool_and(srsubstate IN ('s', 'r')) FROM pg_subscription_rel")
    _until(copy, "SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel")
    backlog("changes", lambda: _pgbench(source, "-nc4", "-Mprepared", f"-t{options.transactions // 4}"))
    many = f"INSERT INTO large SELECT g, 'row ' || g FROM generate_series(1, {options.rows}) g"
    backlog("one transaction", lambda: source.execute(many))
    for check in ("SELECT sum(abalance), count(*) FROM pgbench_accounts", "SELECT count(*) FROM large"):
        assert source.execute(check) == copy.execute(check), "the subscriber has what the source has"
    return figures


def _run(direction: str, start: Callable[[], Running], options: Options) -> Figures:
    with start_postgres(*_SETTINGS) as other, start() as watched:
        source, copy = (other, watched) if direction == "in" else (watched, other)
        return _measure(source, copy, watched, options)


def main() -> None:
    options = parse(__doc__, scale=10, transactions=20_000, rows=1_000_000, direction="in,out")
    report = Report("replication", ["PostgreSQL", "ShardForge"])
    for direction in options.direction.split(","):
        theirs = _run(direction, lambda: start_postgres(*_SETTINGS), options)
        for name, ours in _run(direction, start_shardforge, options).items():
            report.several(f"{direction}: {name}", ("s", "CPU s", "MB"), [[theirs[name], ours]])
