"""What is put on a server: pgbench's workloads, single-key puts and gets, COPY; and pgbench's own invariants."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import psycopg

from bench.servers import Running

WORKLOADS = {"select-only": ["-S"], "simple-update": ["-N"], "tpc-b": []}
COPY_ROWS = 200_000
KEYS = 100_000
KEY_TABLE = (
    "CREATE TABLE bench_kv (id int PRIMARY KEY, v bigint)",
    f"INSERT INTO bench_kv SELECT generate_series(1, {KEYS}), 0",
)
SCRIPTS = {
    "put": (
        f"\\set id random(1, {KEYS})\n\\set v random(1, 1000000000)\n"
        "INSERT INTO bench_kv VALUES (:id, :v) ON CONFLICT (id) DO UPDATE SET v = excluded.v;\n"
    ),
    "get": f"\\set id random(1, {KEYS})\nSELECT v FROM bench_kv WHERE id = :id;\n",
}
"""One key a transaction; a get is a strong read."""


def pgbench_command(server: Running, *arguments: str) -> list[str]:
    """pgbench on the server."""
    return ["pgbench", *arguments, server.dsn]


def pgbench(server: Running, *arguments: str) -> str:
    """pgbench's output; ends the program when it fails."""
    command = pgbench_command(server, *arguments)
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"{server.name}: {' '.join(command)} failed:\n{done.stderr[-2000:]}")
    return done.stdout


def timed(clients: int, seconds: int, mode: str = "prepared") -> list[str]:
    """pgbench's arguments for a load of some time."""
    return ["-n", "-c", str(clients), "-j", "1", "-T", str(seconds), "-M", mode]


def rate(server: Running, workload: str, clients: int, seconds: int, mode: str = "prepared") -> float:
    """Transactions a second, without connecting. A failed transaction ends the program."""
    if workload in SCRIPTS:
        return script_rate(server, SCRIPTS[workload], clients, seconds, mode)
    return _rate_in(pgbench(server, *timed(clients, seconds, mode), *WORKLOADS[workload]))


def script_rate(server: Running, text: str, clients: int, seconds: int, mode: str = "prepared") -> float:
    """As `rate`, of a script of pgbench's."""
    with tempfile.NamedTemporaryFile("w", suffix=".sql", encoding="ascii") as script:
        script.write(text)
        script.flush()
        arguments = [*timed(clients, seconds, mode), "-f", script.name]
        return _rate_in(pgbench(server, *arguments))


def _rate_in(output: str) -> float:
    if not processed(output):
        sys.exit("no transaction has ended in that time")
    return float(re.findall(r"tps = ([0-9.]+)", output)[0])


def copy_rate(server: Running) -> float:
    """Rows a second of COPY FROM STDIN into a table with a primary key."""
    with psycopg.connect(server.dsn) as connection, connection.cursor() as cursor:
        cursor.execute("CREATE TABLE bench_copy (id bigint PRIMARY KEY, name text, amount numeric, at timestamptz)")
        begun = time.monotonic()
        with cursor.copy("COPY bench_copy FROM STDIN") as copy:
            for start in range(0, COPY_ROWS, 1000):
                copy.write(
                    "".join(f"{n}\tname {n}\t{n}.25\t2024-01-01 00:00:00+00\n" for n in range(start, start + 1000))
                )
        connection.commit()
        seconds = time.monotonic() - begun
        cursor.execute("DROP TABLE bench_copy")
    return COPY_ROWS / seconds


def consistent(server: Running) -> bool:
    """pgbench's own invariants: accounts = history; branches = tellers (simple-update changes neither)."""
    columns = {"branches": "bbalance", "tellers": "tbalance", "accounts": "abalance", "history": "delta"}
    sums = [f"SELECT coalesce(sum({column}), 0) FROM pgbench_{table}" for table, column in columns.items()]
    branches, tellers, accounts, history = map(server.execute, sums)
    return branches == tellers and accounts == history


def seconds_of(work: Callable[..., object], *arguments: object) -> float:
    begun = time.monotonic()
    work(*arguments)
    return time.monotonic() - begun


def loaded(server: Running, scale: int) -> float:
    """Make and fill pgbench's tables, and return the seconds."""
    return seconds_of(pgbench, server, "-i", "-q", "-s", str(scale))


def copy_csv(connection: psycopg.Connection, table: str, file: Path) -> None:
    with connection.cursor().copy(f"COPY {table} FROM STDIN (FORMAT csv, HEADER)") as copy, file.open("rb") as source:
        shutil.copyfileobj(source, copy, 1 << 20)


def processed(output: str) -> int:
    """The transactions in pgbench's output, none of which may have failed."""
    if "failed transactions: 0 " not in output:
        sys.exit(f"unexpected output of pgbench:\n{output}")
    return int(re.findall(r"actually processed: (\d+)", output)[0])
