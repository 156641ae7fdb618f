"""Mixed statements with ever new literals against one node, and its memory over time.

The tables keep their number of rows, so the node's memory must stop growing once its caches are full. The default
caches take hours to fill at this rate: `--small-caches` makes them fill in minutes. Ends with 1 when memory still
grows in the last third of the run.
"""

from __future__ import annotations

import itertools
import random
import statistics
import sys
import time
from collections.abc import Iterator

import psycopg

from bench.options import parse
from bench.report import Report
from bench.servers import Running, start_shardforge

ROWS = 2000
SAMPLE_SECONDS = 5
GROWTH_MB_PER_MINUTE_MAX = 0.25
SMALL_CACHES = {
    "SHARDFORGE_STORAGE_BLOCK_CACHE_SIZE": "8MB",
    "SHARDFORGE_STORAGE_WRITE_BUFFER_SIZE": "8MB",
    "SHARDFORGE_STORAGE_GC_RETENTION_SEC": "60",
}
SCHEMA = f"""
CREATE TABLE accounts (id int PRIMARY KEY, name text, balance numeric, seen timestamptz, facts jsonb);
CREATE INDEX ON accounts (name);
CREATE TABLE events (id bigint PRIMARY KEY, account int REFERENCES accounts, note text);
CREATE INDEX ON events (account);
INSERT INTO accounts SELECT g, 'name ' || g, 0, now(), '{{}}' FROM generate_series(0, {ROWS - 1}) g"""


def statements(rng: random.Random) -> Iterator[str]:
    """Rounds of statements without end. No text comes twice, and lists and aliases give new shapes too."""
    for turn in itertools.count():
        row, other, number = rng.randrange(ROWS), rng.randrange(ROWS), rng.randrange(10**9)
        word = f"w{rng.getrandbits(64):x}"
        keys = ", ".join(str(rng.randrange(ROWS)) for _ in range(rng.randint(1, 30)))
        yield from (
            f"SELECT name, balance + {number} FROM accounts WHERE id = {row}",
            f"UPDATE accounts SET name = '{word}', balance = {number}.{row} WHERE id = {row}",
            f"INSERT INTO events VALUES ({turn}, {row}, '{word}')",
            f"DELETE FROM events WHERE id = {turn - ROWS}",
            f"SELECT id AS {word} FROM accounts WHERE name = '{word}'",
            f"SELECT count(*), sum(balance) FROM accounts WHERE id IN ({keys})",
            f"SELECT name ~ '^{word}[0-9]+', name LIKE '%{word}_' FROM accounts WHERE id = {other}",
            f"SELECT a.name, e.note FROM accounts a JOIN events e ON e.account = a.id WHERE a.id = {row} "
            f"AND e.note <> '{word}' ORDER BY e.id LIMIT {number}",
            f"INSERT INTO accounts (id, facts) VALUES ({other}, '{{\"{word}\": {number}}}') ON CONFLICT (id) "
            f"DO UPDATE SET facts = excluded.facts, seen = timestamptz '2024-01-01' + interval '{number} ms'",
            f"SELECT facts @? '$.{word}', to_char(seen, 'YYYY \"{word}\"') FROM accounts WHERE id = {other}",
            f"SELECT to_tsvector('english', name) @@ to_tsquery('{word}') FROM accounts WHERE id = {row}",
            f"BEGIN; SELECT {number} FROM accounts WHERE id = {row} FOR UPDATE; SAVEPOINT {word}; "
            f"UPDATE accounts SET balance = balance - {number} WHERE id = {row}; ROLLBACK TO {word}; COMMIT",
            f"BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT max(balance) FROM accounts WHERE id BETWEEN {row} AND "
            f"{row + 10}; UPDATE accounts SET balance = {number} WHERE id = {other}; COMMIT",
            f"PREPARE {word} AS SELECT name FROM accounts WHERE id = $1 + {row}; EXECUTE {word}(0); DEALLOCATE {word}",
            f"DO $$ BEGIN PERFORM '{word}'::int; EXCEPTION WHEN invalid_text_representation THEN "
            f"PERFORM pg_advisory_xact_lock({number}); END $$",
        )


def preemptible(connection: psycopg.Connection, texts: Iterator[str], seconds: float, rate: float) -> int:
    """Run statements for some time, no faster than the rate. Returns how many ran."""
    begun, count = time.monotonic(), 0
    while (spent := time.monotonic() - begun) < seconds:
        time.sleep(max(0.0, count / rate - spent))
        connection.execute(next(texts).encode())
        count += 1
    return count


def measured(server: Running, minutes: int, rate: float, report: Report) -> list[float]:
    """The node's mean memory in each minute, in MB. One session lasts, and others come and go."""
    texts = statements(random.Random(1))
    found = []
    with server.connect(prepare_threshold=None) as lasting:
        lasting.execute(SCHEMA.encode())
        for minute in range(1, minutes + 1):
            before, count, samples = server.cpu_seconds(), 0, []
            for _ in range(60 // SAMPLE_SECONDS):
                count += preemptible(lasting, texts, SAMPLE_SECONDS - 1, rate)
                with server.connect(prepare_threshold=None) as short:
                    count += preemptible(short, texts, 1, rate)
                samples.append(server.anonymous_mb())
            found.append(statistics.mean(samples))
            each = 1000 * (server.cpu_seconds() - before) / count
            report.note(f"minute {minute}", f"{found[-1]:.1f} MB, {count} statements, {each:.2f} ms of CPU each")
    return found


def main() -> None:
    options = parse(__doc__, minutes=60, rate=(150.0, "statements a second"), small_caches=False)
    if options.minutes < 6:
        options.error("a trend needs at least 6 minutes")
    report = Report("literals", ["ShardForge"])
    with start_shardforge(settings=SMALL_CACHES if options.small_caches else None) as server:
        memory = measured(server, options.minutes, options.rate, report)
    last = memory[-(len(memory) // 3) :]
    growth = statistics.linear_regression(range(len(last)), last).slope
    report.figures("last third, MB a minute", [growth])
    sys.exit(f"memory still grows by {growth:.2f} MB a minute" if growth > GROWTH_MB_PER_MINUTE_MAX else None)
