"""What several shards cost, and DDL: transactions over two shards, CREATE TABLE, an index built beside writers.

Two rows of one shard and two rows of two shards are updated in one transaction, on one node and on three. Then, on
three nodes and on PostgreSQL with two synchronous standbys: the median of CREATE TABLE, and a CREATE INDEX
CONCURRENTLY of a large table while clients write to it, after which the index is compared with the table.
"""

from __future__ import annotations

import statistics
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg

from bench.load import script_rate, seconds_of
from bench.options import Options, parse
from bench.report import Report
from bench.servers import Running, postgres_folder, start_shardforge, started_nodes, started_postgres

KEYS = 60_000
NEAR, FAR = KEYS // 6, KEYS - KEYS // 6
"""Apart by the first, two keys from the first sixth are in one shard; by the second, they are in two."""
WRITERS = 4
BATCH = 50_000


def main() -> None:
    options = parse(__doc__, seconds=15, rounds=3, clients=8, rows=1_000_000, tables=30)
    report = Report("shards", ["one shard", "two shards"])
    with start_shardforge() as one:
        _across("one node", one, options, report)
    with started_nodes(3) as cluster:
        _across("three nodes", cluster.nodes[1], options, report)
        _ddl(cluster.nodes[1], options, report)
    if postgres_folder():
        with started_postgres(3) as (primary, *_):
            _ddl(primary, options, report)


# ---- transactions over two shards ----------------------------------------------------------------


def _across(where: str, node: Running, options: Options, report: Report) -> None:
    _divided_table(node)
    rounds = [
        [script_rate(node, _two_updates(apart), options.clients, options.seconds, "prepared") for apart in (NEAR, FAR)]
        for _ in range(options.rounds)
    ]
    report.rounds(f"{where}, {options.clients} clients, tx/s", rounds)


def _divided_table(node: Running) -> None:
    """A table in key order, the halves of which are two shards."""
    with node.connect() as connection:
        connection.execute("CREATE TABLE bench_pairs (id int PRIMARY KEY, n int) WITH (sharding = 'range')")
        connection.execute(f"INSERT INTO bench_pairs SELECT i, 0 FROM generate_series(1, {KEYS}) i")
        before = connection.execute("SHOW SHARDS FROM TABLE bench_pairs").fetchall()
        node.ask("shard.split", (before[0][0], b""), 120)
        after = connection.execute("SHOW SHARDS FROM TABLE bench_pairs").fetchall()
    if len(after) != len(before) + 1:
        sys.exit(f"the table is in {len(after)} shards")


def _two_updates(apart: int) -> str:
    return (
        f"\\set a random(1, {KEYS // 6})\n\\set b :a + {apart}\nBEGIN;\n"
        "UPDATE bench_pairs SET n = n + 1 WHERE id = :a;\n"
        "UPDATE bench_pairs SET n = n + 1 WHERE id = :b;\nEND;\n"
    )


# ---- DDL -----------------------------------------------------------------------------------------


def _write(server: Running, rows: int, over: threading.Event, number: int) -> list[tuple[float, bool]]:
    """Change rows of the large table until it is over. Return each statement's seconds, and whether it has failed."""
    key, found = rows + number, []
    with server.connect() as connection:
        while not over.is_set():
            key += WRITERS
            for sql in (
                f"INSERT INTO bench_large VALUES ({key}, {key % 1000})",
                f"UPDATE bench_large SET n = n + 1 WHERE id = {key % rows}",
                f"DELETE FROM bench_large WHERE id = {(key * 7) % rows}",
            ):
                begun, result = time.monotonic(), connection.pgconn.exec_(sql.encode())
                found.append((time.monotonic() - begun, bool(result.error_message)))
    return found


def _ddl(server: Running, options: Options, report: Report) -> None:
    name = server.name
    with server.connect() as connection:
        making = "CREATE TABLE bench_t{} (id int PRIMARY KEY, a text, b int)"
        times = [1000 * seconds_of(connection.execute, making.format(number)) for number in range(options.tables)]
        median = round(statistics.median(times), 1)
        report.note(f"{name}: CREATE TABLE, median and slowest, ms", [median, round(max(times), 1)])
        connection.execute("CREATE TABLE bench_large (id bigint PRIMARY KEY, n int)")
        begun = time.monotonic()
        for start in range(0, options.rows, BATCH):
            rows = range(start, min(start + BATCH, options.rows))
            with connection.cursor() as cursor, cursor.copy("COPY bench_large FROM STDIN") as copy:
                copy.write("".join(f"{row}\t{row % 1000}\n" for row in rows))
        report.note(f"{name}: COPY of {options.rows} rows in parts, s", round(time.monotonic() - begun, 1))
        over = threading.Event()
        with ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(_write, server, options.rows, over, number) for number in range(WRITERS)]
            try:
                seconds = seconds_of(connection.execute, "CREATE INDEX CONCURRENTLY bench_large_n ON bench_large (n)")
            finally:
                over.set()
        beside = [one for writer in writers for one in writer.result()]
        felt = [len(beside), round(max(beside, default=[0])[0], 2), sum(failed for _, failed in beside)]
        report.note(f"{name}: CREATE INDEX CONCURRENTLY beside {WRITERS} writers, s", round(seconds, 1))
        report.note(f"{name}: statements beside it, slowest in s, failures", felt)
        report.note(f"{name}: values whose count by index and table differ", _differences(connection))


def _differences(connection: psycopg.Connection[tuple[int]]) -> int:
    """By the index for each value, and by a scan of the table that no index can serve."""
    counted = connection.execute("SELECT n + 0, count(*) FROM bench_large GROUP BY n + 0")
    by_table = {int(row[0]): int(row[1]) for row in counted.fetchall()}  # type: ignore[misc]
    wrong = 0
    for n in range(1002):
        (found,) = connection.execute("SELECT count(*) FROM bench_large WHERE n = %s", (n,)).fetchone() or (0,)
        wrong += found != by_table.get(n, 0)
    return wrong
