"""Logical replication beside PostgreSQL: a first copy, a backlog of pgbench's changes, and one large transaction.

    python -m bench.replication [--scale 10] [--transactions 20000] [--rows 1000000] [--direction in,out]

`in`: a PostgreSQL publishes, and another PostgreSQL and ShardForge subscribe, one after the other.
`out`: PostgreSQL and ShardForge publish, each to a PostgreSQL.
Ratios are PostgreSQL's time to ours. Memory is the growth of the measured server.
"""

from __future__ import annotations

import argparse
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import psycopg

from bench.bulk import rest
from bench.servers import Running, peak_memory, start_postgres, start_shardforge

WAIT_SECONDS_MAX = 1200
_SETTINGS = "wal_level = logical", "wal_retrieve_retry_interval = 20ms"

Figures = dict[str, tuple[float, float, float]]
"""Seconds, processor seconds and megabytes of each step."""


def _sql(server: Running, text: str) -> Any:
    with psycopg.connect(server.dsn, autocommit=True) as client:
        cursor = client.execute(text.encode())
        return cursor.fetchone() if cursor.description else None


def _pgbench(server: Running, *arguments: str) -> None:
    subprocess.run(
        ["pgbench", *arguments, f"{server.dsn} options=-csynchronous_commit=off"], capture_output=True, check=True
    )


def _until(server: Running, condition: str) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    with psycopg.connect(server.dsn, autocommit=True) as client:
        while client.execute(condition.encode()).fetchone() != (True,):
            if time.monotonic() > deadline:
                raise TimeoutError(condition)
            time.sleep(0.05)


def _measure(source: Running, copy: Running, watched: Running, options: argparse.Namespace) -> Figures:
    figures: Figures = {}

    def step(name: str, begin: str, done: str) -> None:
        rest([[source], [copy]])
        began, used = time.monotonic(), watched.cpu_seconds()
        with peak_memory(watched) as memory:
            _sql(copy, begin)
            _until(copy, done)
        figures[name] = time.monotonic() - began, watched.cpu_seconds() - used, max(memory) - memory[0]

    def backlog(name: str, write: Callable[[], object]) -> None:
        _sql(copy, "ALTER SUBSCRIPTION s DISABLE")
        _until(source, "SELECT NOT bool_or(active) FROM pg_replication_slots")
        write()
        _sql(source, f"INSERT INTO marks VALUES ('{name}')")
        step(name, "ALTER SUBSCRIPTION s ENABLE", f"SELECT EXISTS (SELECT FROM marks WHERE name = '{name}')")

    _pgbench(source, "-iq", f"-s{options.scale}")
    _pgbench(copy, "-iq", "-Idtp")
    for server in (source, copy):
        _sql(server, "CREATE TABLE marks (name text); CREATE TABLE large (id int PRIMARY KEY, name text)")
    _sql(source, "CREATE PUBLICATION p FOR ALL TABLES")
    subscribe = f"CREATE SUBSCRIPTION s CONNECTION '{source.dsn}' PUBLICATION p"
    step("first copy", subscribe, "SELECT bool_and(srsubstate IN ('s', 'r')) FROM pg_subscription_rel")
    _until(copy, "SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel")
    backlog("changes", lambda: _pgbench(source, "-nc4", "-Mprepared", f"-t{options.transactions // 4}"))
    many = f"INSERT INTO large SELECT g, 'row ' || g FROM generate_series(1, {options.rows}) g"
    backlog("one transaction", lambda: _sql(source, many))
    for check in ("SELECT sum(abalance), count(*) FROM pgbench_accounts", "SELECT count(*) FROM large"):
        assert _sql(source, check) == _sql(copy, check), "the subscriber has what the source has"
    return figures


def _run(direction: str, start: Callable[[], Running], options: argparse.Namespace) -> Figures:
    with ExitStack() as servers:
        other = start_postgres(*_SETTINGS)
        servers.callback(other.stop)
        watched = start()
        servers.callback(watched.stop)
        source, copy = (other, watched) if direction == "in" else (watched, other)
        return _measure(source, copy, watched, options)


def main() -> None:
    """Print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=int, default=10)
    parser.add_argument("--transactions", type=int, default=20_000)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--direction", default="in,out")
    options = parser.parse_args()
    print("| | PostgreSQL, s | ShardForge, s | ratio | processor time of each, s | memory of each, MB |")
    for direction in options.direction.split(","):
        theirs = _run(direction, lambda: start_postgres(*_SETTINGS), options)
        for name, (seconds, used, memory) in _run(direction, start_shardforge, options).items():
            peer = theirs[name]
            both = f"{peer[1]:.1f}; {used:.1f} | {peer[2]:.0f}; {memory:.0f}"
            print(
                f"| {direction}: {name} | {peer[0]:.2f} | {seconds:.2f} | {peer[0] / seconds:.2f} | {both} |",
                flush=True,
            )


if __name__ == "__main__":
    main()
