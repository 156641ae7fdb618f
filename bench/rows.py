"""What a row costs on its way in and out of one ShardForge node, beside PostgreSQL within one run.

ADBC writes a table of eight columns by a binary COPY, and reads it by a binary COPY of a query. Then queries scan and
return the rows, with a jsonb column added, and without the columnar copy. Figures are the server's processor time with
that of its workers, as medians of the rounds; the ratio is ours to PostgreSQL's.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from decimal import Decimal
from functools import partial

import pyarrow as pa
from adbc_driver_postgresql import dbapi

from bench.load import seconds_of
from bench.options import parse
from bench.report import Report
from bench.servers import Running, at_rest, beside_postgres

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


class Client:
    """Two connections to a server, which stay open so that PostgreSQL's backends live on."""

    def __init__(self, server: Running, table: pa.Table) -> None:
        self.server = server
        self._table = table
        self._adbc = dbapi.connect(f"postgresql://{server.user}@127.0.0.1:{server.port}/shardforge")
        self.plain = server.connect()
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


def cost(client: Client, work: Work, before: Work | None) -> tuple[float, float]:
    """Milliseconds of the server's processor, and by the clock."""
    if before is not None:
        before(client)
    at_rest([client.server])
    used, seconds = client.server.cpu_seconds(), seconds_of(work, client)
    return 1000 * (client.server.cpu_seconds() - used), 1000 * seconds


def main() -> None:
    options = parse(__doc__, rows=100_000, rounds=5, only="")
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
        report = Report("rows", servers)
        for name, (measured, before) in work.items():
            if options.only in name:
                rounds = [[cost(client, measured, before) for client in clients] for _ in range(options.rounds)]
                report.several(name, ("CPU ms", "ms"), rounds)
        for client in clients:
            client.close()
