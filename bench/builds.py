"""Indexes and keys for loaded tables, on one ShardForge node and one PostgreSQL, in turn within one run.

It adds a foreign key to a table of `--rows` rows: with ten rows for each key, and with one. `--application`: it then
loads an application's tables, and gives them their indexes and keys once. That folder has a `schema.sql`, in which
these follow the line "-- after the rows", and a `generate.py` whose `tables(scale)` gives each table's lines for COPY.

The figures are seconds of processor time of all of a server's processes. They include what the work leaves to the
background, such as compactions and samples. The tables are analyzed before, because their load has earned that.
The ratio is ShardForge's time to PostgreSQL's.
"""

from __future__ import annotations

import re
import runpy
from collections.abc import Sequence
from pathlib import Path

from bench.options import parse
from bench.report import Report
from bench.servers import Running, Servers, at_rest, beside_postgres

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
QUIET = {"seconds": 1.5, "share": 0.02}
"""A sample waits for a second before it begins."""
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


def load(server: Running, definitions: Sequence[str], tables: Tables) -> None:
    """Make, fill and analyze some tables."""
    server.execute(*definitions)
    with server.connect() as connection:
        for table, lines in tables.items():
            with connection.cursor().copy(f"COPY {table} FROM STDIN".encode()) as copy:
                for start in range(0, len(lines), COPY_LINES):
                    copy.write("\n".join(lines[start : start + COPY_LINES]) + "\n")
    server.execute(f"VACUUM ANALYZE {', '.join(tables)}", "CHECKPOINT")


def cost(server: Running, script: Sequence[str]) -> float:
    """The processor time of some statements, and of what follows from them."""
    at_rest([server], **QUIET)
    before = server.cpu_seconds()
    server.execute(*script)
    return at_rest([server], **QUIET) - before


def key_cost(server: Running, column: str, target: str) -> float:
    """The cost of a foreign key, which is dropped afterwards."""
    found = cost(server, [f"ALTER TABLE purchase ADD CONSTRAINT refers FOREIGN KEY ({column}) REFERENCES {target}"])
    server.execute("ALTER TABLE purchase DROP CONSTRAINT refers")
    return found


def compare_keys(report: Report, servers: Servers, rows: int, rounds: int) -> None:
    """Print the medians of foreign keys."""
    tables = keyed_tables(rows)
    for server in servers:
        load(server, KEYED, tables)
    for name, key in KEYS.items():
        costs = [[key_cost(server, *key) for server in servers] for _ in range(rounds)]
        report.rounds(f"ADD FOREIGN KEY, {rows:,} rows, {name}", costs)
    for server in servers:
        server.execute(f"DROP TABLE {', '.join(tables)}")


def compare_application(report: Report, servers: Servers, folder: Path, scale: float) -> None:
    """Print the cost of the indexes and keys of an application's schema."""
    first, _, last = (folder / "schema.sql").read_text().partition(AFTER_THE_ROWS)
    tables: Tables = runpy.run_path(str(folder / "generate.py"))["tables"](scale)
    costs = []
    for server in servers:
        load(server, statements(first), tables)
        costs.append(cost(server, list(filter(BUILDING.match, statements(last)))))
    report.figures(f"indexes and keys of {len(tables)} tables, {sum(map(len, tables.values())):,} rows", costs)


def main() -> None:
    options = parse(
        __doc__, rounds=(3, "of each foreign key; 0 leaves them out"), rows=300_000, application=Path, scale=1.0
    )
    with beside_postgres() as servers:
        report = Report("builds", servers, width=60)
        if options.rounds:
            compare_keys(report, servers, options.rows, options.rounds)
        if options.application is not None:
            compare_application(report, servers, options.application, options.scale)
