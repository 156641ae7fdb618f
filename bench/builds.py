"""Indexes and keys for loaded tables, on one ShardForge node and one PostgreSQL, in turn within one run.

    python -m bench.builds [--rounds 3] [--rows 300000] [--application FOLDER] [--scale 1]

It adds a foreign key to a table of `--rows` rows: with ten rows for each key, and with one. `--application`: it then
loads an application's tables, and gives them their indexes and keys once. That folder has a `schema.sql`, in which
these follow the line "-- after the rows", and a `generate.py` whose `tables(scale)` gives each table's lines for COPY.

The figures are seconds of processor time of all of a server's processes. They include what the work leaves to the
background, such as compactions and samples. The tables are analyzed before, because their load has earned that.
The ratio is ShardForge's time to PostgreSQL's.
"""

from __future__ import annotations

import argparse
import re
import runpy
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median

import psycopg

from bench.bulk import QUIET, QUIET_SECONDS_MAX
from bench.servers import Running, beside_postgres, postgres_folder

Tables = dict[str, list[str]]

KEYED = [
    "CREATE TABLE customer (id bigint PRIMARY KEY, name text)",
    "CREATE TABLE basket (id bigint PRIMARY KEY, name text)",
    "CREATE TABLE purchase (id bigint PRIMARY KEY, customer_id bigint, basket_id bigint, amount numeric, note text)",
]
KEYS = {"ten rows a key": ("customer_id", "customer"), "one row a key": ("basket_id", "basket")}
AFTER_THE_ROWS = "-- after the rows\n"
BUILDING = re.compile(r"\s*(CREATE (UNIQUE INDEX|INDEX|EXTENSION)|ALTER TABLE \w+ ADD) ")
COPY_LINES = 5000
QUIET_LOOKS = 3
"""So many half seconds in a row have to be quiet, because a sample waits for a second."""
_STRIDE = 1_000_003
"""A prime, by which neighbouring rows refer to keys that lie far apart."""


def statements(script: str) -> list[str]:
    """The statements of a script, each of which ends a line with its semicolon."""
    return [part for part in re.split(r";\n", re.sub(r"(?m)^--.*\n", "", script)) if part.strip()]


def keyed_tables(rows: int) -> Tables:
    """The lines of the tables of `KEYED`."""
    customers = max(1, rows // 10)
    return {
        "customer": [f"{n}\tcustomer {n}" for n in range(customers)],
        "basket": [f"{n}\tbasket {n}" for n in range(rows)],
        "purchase": [
            f"{n}\t{n * _STRIDE % customers}\t{n * _STRIDE % rows}\t{n % 997}.50\tnote {n}" for n in range(rows)
        ],
    }


def execute(server: Running, script: Sequence[str]) -> None:
    """Run some statements, each in a transaction of its own."""
    with psycopg.connect(server.dsn, autocommit=True) as connection:
        for statement in script:
            connection.execute(statement.encode())


def load(server: Running, definitions: Sequence[str], tables: Tables) -> None:
    """Make, fill and analyze some tables."""
    execute(server, definitions)
    with psycopg.connect(server.dsn, autocommit=True) as connection:
        for table, lines in tables.items():
            with connection.cursor().copy(f"COPY {table} FROM STDIN".encode()) as copy:
                for start in range(0, len(lines), COPY_LINES):
                    copy.write("\n".join(lines[start : start + COPY_LINES]) + "\n")
    execute(server, [f"VACUUM ANALYZE {', '.join(tables)}", "CHECKPOINT"])


def time_at_rest(server: Running) -> float:
    """The processor time that a server has had, once it has finished its work in the background."""
    until, times = time.monotonic() + QUIET_SECONDS_MAX, [server.cpu_seconds()]
    while time.monotonic() < until and (len(times) <= QUIET_LOOKS or times[-1] - times[-1 - QUIET_LOOKS] > QUIET):
        time.sleep(0.5)
        times.append(server.cpu_seconds())
    return times[-1]


def cost(server: Running, script: Sequence[str]) -> float:
    """The processor time of some statements, and of what follows from them."""
    before = time_at_rest(server)
    execute(server, script)
    return time_at_rest(server) - before


def key_cost(server: Running, column: str, target: str) -> float:
    """The cost of a foreign key, which is dropped afterwards."""
    found = cost(server, [f"ALTER TABLE purchase ADD CONSTRAINT refers FOREIGN KEY ({column}) REFERENCES {target}"])
    execute(server, ["ALTER TABLE purchase DROP CONSTRAINT refers"])
    return found


def show(name: str, theirs: float, ours: float) -> None:
    """Print a line of the table."""
    print(f"{name:<60}{theirs:>14.3f}{ours:>14.3f}{ours / theirs:>8.1f}", flush=True)


def compare_keys(servers: Sequence[Running], rows: int, rounds: int) -> None:
    """Print the medians of foreign keys."""
    tables = keyed_tables(rows)
    for server in servers:
        load(server, KEYED, tables)
    for name, key in KEYS.items():
        costs = [[key_cost(server, *key) for server in servers] for _ in range(rounds)]
        show(f"ADD FOREIGN KEY, {rows:,} rows, {name}", *map(median, zip(*costs, strict=True)))
    for server in servers:
        execute(server, [f"DROP TABLE {', '.join(tables)}"])


def compare_application(servers: Sequence[Running], folder: Path, scale: float) -> None:
    """Print the cost of the indexes and keys of an application's schema."""
    first, _, last = (folder / "schema.sql").read_text().partition(AFTER_THE_ROWS)
    tables: Tables = runpy.run_path(str(folder / "generate.py"))["tables"](scale)
    costs = []
    for server in servers:
        load(server, statements(first), tables)
        costs.append(cost(server, list(filter(BUILDING.match, statements(last)))))
    show(f"indexes and keys of {len(tables)} tables, {sum(map(len, tables.values())):,} rows", *costs)


def main() -> None:
    """Run it."""
    parser = argparse.ArgumentParser(prog="python -m bench.builds")
    parser.add_argument("--rounds", type=int, default=3, help="of each foreign key; 0 leaves them out")
    parser.add_argument("--rows", type=int, default=300_000)
    parser.add_argument("--application", type=Path, metavar="FOLDER")
    parser.add_argument("--scale", type=float, default=1.0)
    options = parser.parse_args()
    if postgres_folder() is None:
        sys.exit("PostgreSQL's server programs are not installed (Debian: postgresql)")
    with beside_postgres() as servers:
        print(f"{'':<60}{'PostgreSQL s':>14}{'ShardForge s':>14}{'ratio':>8}", flush=True)
        if options.rounds:
            compare_keys(servers, options.rows, options.rounds)
        if options.application is not None:
            compare_application(servers, options.application, options.scale)


if __name__ == "__main__":
    main()
