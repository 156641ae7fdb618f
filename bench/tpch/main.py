"""TPC-H on one ShardForge node and one PostgreSQL, in one run: times, their ratios, and whether the answers are equal.

`tpchgen-cli` makes the data. Each query runs once to warm up, then in turn on both servers; the medians count. A query
that takes a server longer than a minute is left out there. With writers, so many clients of either server go on
updating orders and their items meanwhile, both at the same rate. Answers then differ.
"""

from __future__ import annotations

import random
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from statistics import geometric_mean, median

import psycopg

from bench.load import copy_csv
from bench.options import parse
from bench.report import keep
from bench.servers import Running, beside_postgres, peak_memory

HERE = Path(__file__).parent
TIMEOUT = "60s"
UPDATES_A_SECOND = 16
"""Of each writer."""

WAITING = {"SHARDFORGE_COLUMNS_WAIT_MS": "50000"}
"""The run that warms a query up waits until its tables are copied. `bench.first_report` measures first runs."""

Rows = list[tuple[bytes | None, ...]]


def queries() -> dict[int, str]:
    """By their numbers."""
    parts = re.split(r"^-- (\d+)\n", (HERE / "queries.sql").read_text(encoding="utf-8"), flags=re.MULTILINE)
    return {int(number): text.strip() for number, text in zip(parts[1::2], parts[2::2], strict=True)}


def load(server: Running, folder: Path) -> float:
    """Make the tables and fill them; the seconds that COPY took."""
    tables, _, indexes = (HERE / "schema.sql").read_text(encoding="utf-8").partition("CREATE INDEX")
    with server.connect() as connection:
        connection.execute(tables)
        begun = time.monotonic()
        for file in sorted(folder.iterdir()):
            copy_csv(connection, file.stem, file)
        seconds = time.monotonic() - begun
        connection.execute(f"CREATE INDEX{indexes}")
        connection.execute("ANALYZE")
        connection.execute(f"SET statement_timeout = '{TIMEOUT}'")
    return seconds


def ask(connection: psycopg.Connection[tuple[object, ...]], query: str) -> tuple[float, Rows | str]:
    """Seconds, and the rows as text or the error."""
    begun = time.monotonic()
    result = connection.pgconn.exec_(query.encode())
    seconds = time.monotonic() - begun
    if result.status != psycopg.pq.ExecStatus.TUPLES_OK:
        return seconds, result.error_message.decode().partition("\n")[0]
    columns = range(result.nfields)
    return seconds, [tuple(result.get_value(row, column) for column in columns) for row in range(result.ntuples)]


@contextmanager
def writing(servers: Sequence[Running], clients: int) -> Iterator[None]:
    """So many clients of each server update orders."""
    over, done = threading.Event(), [0] * len(servers)

    def write(place: int, seed: int) -> None:
        draw = random.Random(seed)
        with servers[place].connect() as connection:
            keys = [key for (key,) in connection.execute("SELECT o_orderkey FROM orders ORDER BY 1 LIMIT 100000")]
            while not over.wait(draw.expovariate(UPDATES_A_SECOND)):
                key = draw.choice(keys)
                with connection.transaction():
                    connection.execute(
                        "UPDATE orders SET o_totalprice = o_totalprice + 1 WHERE o_orderkey = %s", (key,)
                    )
                    connection.execute("UPDATE lineitem SET l_tax = l_tax + 0 WHERE l_orderkey = %s", (key,))
                done[place] += 1

    places = range(len(servers))
    threads = [threading.Thread(target=write, args=(place, seed)) for place in places for seed in range(clients)]
    begun = time.monotonic()
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        over.set()
        for thread in threads:
            thread.join()
    if clients:
        seconds = time.monotonic() - begun
        rates = [f"{count / seconds:.0f} in {server.name}" for count, server in zip(done, servers, strict=True)]
        print(f"orders updated a second: {', '.join(rates)}")


def compare(servers: Sequence[Running], rounds: int) -> tuple[list[float], bool]:
    """Print each query's times. Return how many times as fast each is, and whether all answers are equal."""
    connections = [server.connect() for server in servers]
    for connection in connections:
        connection.execute(f"SET statement_timeout = '{TIMEOUT}'")
    speedups, equal = [], True
    print(f"{'query':>5} {'PostgreSQL ms':>14} {'ShardForge ms':>14} {'times as fast':>14}")
    for number, query in queries().items():
        answers = [ask(connection, query)[1] for connection in connections]
        failed = [answer for answer in answers if isinstance(answer, str)]
        if failed:
            print(f"{number:>5} {failed[0]}", flush=True)
            continue
        equal &= answers[0] == answers[1]
        times = [[ask(connection, query)[0] for connection in connections] for _ in range(rounds)]
        speedup = median(theirs / ours for theirs, ours in times)
        speedups.append(speedup)
        theirs, ours = (median(pair[side] for pair in times) * 1000 for side in (0, 1))
        note = "" if answers[0] == answers[1] else "  ANOTHER ANSWER"
        print(f"{number:>5} {theirs:>14.0f} {ours:>14.0f} {speedup:>14.1f}{note}", flush=True)
    print(f"geometric mean of {len(speedups)} queries: {geometric_mean(speedups):.1f} times as fast as PostgreSQL")
    return speedups, equal


def generator() -> Path:
    """`tpchgen-cli`, which is where the libraries are: beside this Python, or in the environment that it shares."""
    places = [
        Path(sys.executable).parent,
        *(Path(place).parents[2] / "bin" for place in sys.path if "site-packages" in place),
    ]
    return next(found for place in places if (found := place / "tpchgen-cli").exists())


def main() -> int:
    options = parse(
        __doc__, scale=(0.1, "1 is a gigabyte of text"), rounds=3, writers=(0, "clients that update meanwhile")
    )
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run([generator(), "csv", "-s", str(options.scale), "--output-dir", folder], check=True)
        with beside_postgres(settings=WAITING) as servers:
            for server in servers:
                print(f"{server.name}: loaded in {load(server, Path(folder)):.1f} s", flush=True)
                with server.connect() as connection:
                    ask(connection, queries()[9])  # copies the large tables to columns, which takes a while
            with writing(servers, options.writers), peak_memory(servers[1]) as memory:
                speedups, equal = compare(servers, options.rounds)
            print(f"ShardForge's memory: {max(memory):.0f} MB at most")
            spread = {"geometric mean": geometric_mean(speedups), "best": max(speedups), "worst": min(speedups)}
            keep("tpch", spread | {"queries": len(speedups), "MB": max(memory)})
            return 0 if equal or options.writers else 1
