"""What one node does with much data, many waiters, and many versions of a row.

load:     `pgbench -i` with default settings beside a writer of another table, then the node at rest
copy:     the same for a COPY of 375 MB of wide rows into a table that has a row, with shards of 64 MB
waiters:  the processor time of a transaction when 10, 100 or 1,000 clients want one row
versions: a table's size, and a scan of it, as one row gets ever more versions
"""

from __future__ import annotations

import os
import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from bench.load import loaded, pgbench
from bench.options import Options, parse
from bench.report import Report
from bench.servers import Running, at_rest, idle_percents, peak_memory, start_shardforge
from shardforge.cli.cluster import fetch_status

MB = 1 << 20
WRITER_PAUSE_SECONDS = 0.1
REST_SECONDS = 30
WIDE_ROWS, WIDE_BYTES = 130_000, 3000
WAITING_TRANSACTIONS = 3000


def waits_of_a_writer(server: Running, over: threading.Event) -> list[float]:
    """Update one row ten times a second until it is over. Returns the seconds that each update took."""
    waits = []
    with server.connect() as connection:
        while not over.wait(WRITER_PAUSE_SECONDS):
            begun = time.monotonic()
            connection.execute("UPDATE other SET v = v + 1 WHERE id = 1")
            waits.append(time.monotonic() - begun)
    return waits


def disk_mb(folder: Path) -> float:
    """The space of all files. A file that two shards share counts once."""
    blocks = {}
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError):  # a compaction has just removed it
            found = path.stat()
            blocks[found.st_ino] = found.st_blocks
    return sum(blocks.values()) * 512 / MB


def beside_a_writer(name: str, server: Running, work: Callable[[], object], report: Report) -> None:
    """Measure a load with the splits that follow it, and then the node at rest."""
    server.execute("CREATE TABLE other (id int PRIMARY KEY, v int); INSERT INTO other VALUES (1, 0)")
    over, begun = threading.Event(), time.monotonic()
    with ThreadPoolExecutor(1) as pool, peak_memory(server) as memory:
        writer = pool.submit(waits_of_a_writer, server, over)
        try:
            work()
            report.figures(f"{name}, s", [time.monotonic() - begun])
            report.figures(f"{name}, CPU s", [server.cpu_seconds()])
            report.figures(f"{name}, machine's load", [os.getloadavg()[0]])
            settle(server)
            report.figures(f"{name}, with its splits, s", [time.monotonic() - begun])
        finally:
            over.set()
    waits = sorted(writer.result())
    report.figures(f"{name}, median wait, ms", [1000 * waits[len(waits) // 2]])
    report.note(f"{name}, longest waits of {len(waits)}, ms", [round(1000 * wait) for wait in waits[:-6:-1]])
    report.figures(f"{name}, most memory, MB", [max(memory)])
    at_rest([server])
    report.figures(f"{name}, at rest, % of a core", idle_percents([server], REST_SECONDS))
    report.figures(f"{name}, at rest, memory, MB", [server.resident_mb()])
    report.figures(f"{name}, at rest, disk, MB", [disk_mb(server.folder)])
    report.note(f"{name}, shards, MB", [round(size / MB) for size in shard_sizes(server)])


def shard_sizes(server: Running) -> list[int]:
    """The bytes of each shard."""
    return [shard["bytes"] for shard in fetch_status(server.address)["shards"]]


def settle(server: Running) -> None:
    """Return when no shard was split for a while. There are only so many splits."""
    before = 0
    while before != (before := len(shard_sizes(server))):
        time.sleep(REST_SECONDS)


def load(report: Report, options: Options) -> None:
    """Many narrow rows, and their keys."""
    with start_shardforge() as server:
        beside_a_writer("load", server, lambda: loaded(server, options.scale), report)


def copy(report: Report, _options: Options) -> None:
    """Wide rows that compress little, and fill several shards."""

    def send(server: Running) -> None:
        rng = random.Random(1)
        with server.connect() as connection:
            connection.execute("CREATE TABLE t (id int PRIMARY KEY, body text); INSERT INTO t VALUES (0, '')")
            with connection.cursor().copy("COPY t FROM STDIN") as stream:
                for number in range(1, WIDE_ROWS + 1):
                    stream.write(f"{number}\t{rng.randbytes(WIDE_BYTES // 2).hex()}\n")

    with start_shardforge(settings={"SHARDFORGE_SHARDING_MAX_SHARD_SIZE": "64MB"}) as server:
        beside_a_writer("copy", server, lambda: send(server), report)


def waiters(report: Report, _options: Options) -> None:
    """The same transactions from ever more clients. Their connections count too."""
    with start_shardforge(settings={"SHARDFORGE_SQL_MAX_CONNECTIONS": "1100"}) as server:
        server.execute("CREATE TABLE c (id int PRIMARY KEY, v int); INSERT INTO c VALUES (1, 0)")
        script = server.folder / "hot.sql"
        script.write_text("BEGIN;\nUPDATE c SET v = v + 1 WHERE id = 1;\nCOMMIT;\n", encoding="ascii")
        for clients in (10, 100, 1000):
            before, each = server.cpu_seconds(), WAITING_TRANSACTIONS // clients
            pgbench(server, "-n", "-M", "prepared", "-c", str(clients), "-t", str(each), "-f", str(script))
            report.figures(
                f"{clients} waiters, CPU ms each", [1000 * (server.cpu_seconds() - before) / (each * clients)]
            )


def versions(report: Report, _options: Options) -> None:
    """One row of a thousand is updated under an old snapshot."""
    with start_shardforge() as server, server.connect() as writer, server.connect() as reader:
        writer.execute("CREATE TABLE c (id int PRIMARY KEY, v int); INSERT INTO c SELECT generate_series(1, 1000), 0")
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM c")
        made = 0
        for wanted in (0, 50, 10_000):
            for _ in range(wanted - made):
                writer.execute("UPDATE c SET v = v + 1 WHERE id = 1")
            made, before = wanted, server.cpu_seconds()
            for _ in range(200):
                reader.execute("SELECT sum(v) FROM c WHERE id <= 10")
            report.figures(f"{made} versions, scan, CPU ms", [1000 * (server.cpu_seconds() - before) / 200])
            report.note(f"{made} versions, bytes", writer.execute("SELECT pg_relation_size('c')").fetchall()[0][0])


PARTS = {part.__name__: part for part in (load, copy, waiters, versions)}


def main() -> None:
    options = parse(__doc__, PARTS, scale=300)
    report = Report("size", ["ShardForge"])
    for name in options.parts:
        PARTS[name](report, options)
