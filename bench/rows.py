"""What a row costs on its way in and out of one ShardForge node, beside PostgreSQL within one run.

    python -m bench.rows [--rows 100000] [--rounds 5] [--only TEXT]

ADBC writes a table of eight columns by a binary COPY, and reads it by a binary COPY of a query. Then queries scan and
return the rows, with a jsonb column added, and without the columnar copy. Figures are the server's processor time with
that of its workers, as medians of the rounds; the ratio is ours to PostgreSQL's.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from pathlib import Path
from statistics import median

import psycopg
import pyarrow as pa
from adbc_driver_postgresql import dbapi

from bench.bulk import rest
from bench.servers import Running, beside_postgres, postgres_folder

DOCUMENTS = """CREATE TABLE documents AS SELECT *,
  jsonb_build_object('points', id % 13, 'kind', kind, 'tags', jsonb_build_array('a', name)) AS fields FROM frame"""
QUERIES = {
    "scan with a comparison": "SELECT count(*) FROM documents WHERE quantity = 3",
    "scan with ->>": "SELECT count(*) FROM documents WHERE fields ->> 'points' = '9'",
    "scan with @>": """SELECT count(*) FROM documents WHERE fields @> '{"kind": "kind 3"}'""",
    "first 25 of a sort": "SELECT * FROM documents ORDER BY weight, id LIMIT 25",
    "all columns as text": "SELECT * FROM documents",
    "all columns by json_agg": "SELECT length(json_agg(d)::text) FROM documents d",
}


def frame(rows: int) -> pa.Table:
    """A data frame of the usual types, with some NULLs."""
    numbers = range(rows)
    return pa.table(
        {
            "id": pa.array(numbers, pa.int64()),
            "quantity": pa.array([n % 50 for n in numbers], pa.int32()),
            "weight": [None if n % 9 == 0 else n * 7919 % 10_007 / 7 for n in numbers],
            "price": pa.array([Decimal(n * 31 % 100_000) / 100 for n in numbers], pa.decimal128(12, 2)),
            "name": [f"the name of row {n}" for n in numbers],
            "kind": [f"kind {n % 11}" for n in numbers],
            "active": [n % 3 == 0 for n in numbers],
            "created": pa.array([1_700_000_000_000_000 + n * 61_000_123 for n in numbers], pa.timestamp("us", "UTC")),
        }
    )


def processor(server: Running) -> float:
    """Seconds of processor time of the server's living processes and threads, finer than the kernel's ticks."""
    pids = [str(server.process.pid)]
    nanoseconds = 0
    for pid in pids:
        for task in Path(f"/proc/{pid}/task").glob("*"):
            try:
                pids += task.joinpath("children").read_text().split()
                nanoseconds += int(task.joinpath("schedstat").read_text().split()[0])
            except (FileNotFoundError, ProcessLookupError):
                continue  # it ended just now
    return nanoseconds / 1e9


class Client:
    """Two connections to a server, which stay open so that PostgreSQL's backends live on."""

    def __init__(self, server: Running, table: pa.Table) -> None:
        self.server = server
        self._table = table
        self._adbc = dbapi.connect(f"postgresql://{server.user}@127.0.0.1:{server.port}/shardforge")
        self.plain = psycopg.connect(server.dsn, autocommit=True)
        self.plain.execute("SET shardforge.columnar = off; SET max_parallel_workers_per_gather = 0")

    def write(self, mode: str) -> None:
        """Write the frame into a new table, or behind the rows of the old one."""
        with self._adbc.cursor() as cursor:
            cursor.adbc_ingest("frame", self._table, mode=mode)
        self._adbc.commit()

    def read(self) -> None:
        """Read the table as a frame, which must be what was written."""
        with self._adbc.cursor() as cursor:
            cursor.execute("SELECT * FROM frame")
            found = cursor.fetch_arrow_table().sort_by("id")
        self._adbc.commit()
        if not found.drop_columns("price").equals(self._table.drop_columns("price")):  # a numeric comes as text
            sys.exit(f"{self.server.name} has returned other rows")

    def query(self, text: str) -> None:
        """Run a query, and leave its rows unparsed."""
        self.plain.execute(text.encode())

    def close(self) -> None:
        """Disconnect."""
        self._adbc.close()
        self.plain.close()


Work = Callable[[Client], None]


def compare(clients: list[Client], name: str, work: Work, rounds: int, before: Work | None = None) -> None:
    """Print a line of the table."""
    costs: list[list[tuple[float, float]]] = [[] for _ in clients]
    for _ in range(rounds):
        for client, own in zip(clients, costs, strict=True):
            if before is not None:
                before(client)
            rest([[client.server]])
            used, begun = processor(client.server), time.monotonic()
            work(client)
            own.append((processor(client.server) - used, time.monotonic() - begun))
    shown = [f"{1000 * median(c for c, _ in own):.0f} ({1000 * median(s for _, s in own):.0f})" for own in costs]
    ratio = median(ours[0] / theirs[0] for theirs, ours in zip(*costs, strict=True))
    print(f"{name:<34}{shown[0]:>18}{shown[1]:>18}{ratio:>8.1f}", flush=True)


def main() -> None:
    """Run it."""
    parser = argparse.ArgumentParser(prog="python -m bench.rows")
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", default="")
    options = parser.parse_args()
    if postgres_folder() is None:
        sys.exit("PostgreSQL's server programs are not installed (Debian: postgresql)")
    table, replace = frame(options.rows), partial(Client.write, mode="replace")
    with beside_postgres() as servers:
        clients = [Client(server, table) for server in servers]
        for client in clients:
            replace(client)
            client.query(DOCUMENTS)
        work: dict[str, tuple[Work, Work | None]] = {
            "ADBC reads": (Client.read, None),
            "ADBC writes a new table": (replace, None),
            "ADBC appends": (partial(Client.write, mode="append"), replace),
            **{name: (partial(Client.query, text=text), None) for name, text in QUERIES.items()},
        }
        print(f"{'ms (by the clock)':<34}{'PostgreSQL':>18}{'ShardForge':>18}{'ratio':>8}")
        for name, (measured, before) in work.items():
            if options.only in name:
                compare(clients, name, measured, options.rounds, before)
        for client in clients:
            client.close()


if __name__ == "__main__":
    main()
