"""The processor time of changes of many rows, and of sysbench's `oltp_read_write`, beside PostgreSQL.

Each statement has other rows than those before it, as an application's have, and commits by itself. The table has a
primary key, a unique uuid, one more index and a foreign key. Figures are microseconds for a row or a transaction.
"""

from __future__ import annotations

import shutil
import subprocess
import uuid
from collections.abc import Callable, Sequence
from itertools import islice
from random import Random
from typing import Any, NamedTuple

from bench.options import Options, parse
from bench.report import Report
from bench.servers import Running, Servers, beside_postgres

ROWS = 1000
TRANSACTIONS = 1000
TABLES = f"""
CREATE TABLE account (id bigint PRIMARY KEY);
CREATE TABLE item (
    id bigint PRIMARY KEY, account_id bigint NOT NULL REFERENCES account ON DELETE CASCADE, public_id uuid UNIQUE,
    title varchar(80) NOT NULL, note text, price numeric(12, 2) NOT NULL, created_at timestamptz NOT NULL);
CREATE INDEX ON item (account_id);
INSERT INTO account SELECT generate_series(0, {100 * ROWS // 10})
"""
Statement = tuple[str, Sequence[Any] | None]


def cells(key: int) -> list[Any]:
    """The values of an item. Ten items in a row have one account."""
    public = str(uuid.UUID(int=Random(key).getrandbits(128)))
    note = None if key % 4 else f"a note on {key}"
    created = f"2024-05-01 10:{key // 60 % 60:02}:{key % 60:02}+00"
    return [key, key // 10, public, f"The title of item {key}", note, f"{key % 1000}.25", created]


def listed(keys: range) -> str:
    """Rows as psycopg and Django write them."""
    shape = "({}, {}, '{}'::uuid, '{}', {}, {}, '{}'::timestamptz)"
    rows = [[*row[:4], "NULL" if row[4] is None else f"'{row[4]}'", *row[5:]] for row in map(cells, keys)]
    return ", ".join(shape.format(*row) for row in rows)


def with_literals(keys: range) -> Statement:
    """An INSERT."""
    return f"INSERT INTO item VALUES {listed(keys)}", None


def with_parameters(keys: range) -> Statement:
    """An INSERT whose values travel apart from its text."""
    rows = ", ".join(["(%s, %s, %s, %s, %s, %s, %s)"] * len(keys))
    return f"INSERT INTO item VALUES {rows}", [cell for key in keys for cell in cells(key)]


def upsert(keys: range) -> Statement:
    """Half of the rows are there, and the others are new."""
    rows = f"{listed(keys[::2])}, {listed(range(keys.start + 50 * ROWS, keys.stop + 50 * ROWS, 2))}"
    return f"INSERT INTO item VALUES {rows} ON CONFLICT (id) DO UPDATE SET price = excluded.price + 1", None


def update(keys: range) -> Statement:
    """Each row gets a value of its own."""
    rows = ", ".join(f"({key}, {key % 7}.5)" for key in keys)
    return f"UPDATE item SET price = v.price FROM (VALUES {rows}) v (id, price) WHERE item.id = v.id", None


def cascade(keys: range) -> Statement:
    """The items go with their accounts."""
    return "DELETE FROM account WHERE id = ANY (%s)", [[key // 10 for key in keys[::10]]]


class Work(NamedTuple):
    """Statements about rows from `first` on. Later works change the rows of the first one."""

    name: str
    statement: Callable[[range], Statement]
    first: int = 0


WORKS = (
    Work("INSERT of 1,000, literals", with_literals),
    Work("INSERT of 1,000, parameters", with_parameters, 25 * ROWS),
    Work("upsert of 1,000", upsert),
    Work("UPDATE FROM VALUES of 1,000", update),
    Work("DELETE that cascades to 1,000", cascade),
)


def microseconds_a_row(server: Running, statements: Sequence[Statement]) -> float:
    """Run the statements in a session that has read the tables' definitions."""
    with server.connect() as connection:
        connection.execute("SELECT FROM item, account LIMIT 0")
        before = server.cpu_seconds()
        for text, parameters in statements:
            connection.execute(text, parameters)
        return (server.cpu_seconds() - before) * 1e6 / (len(statements) * ROWS)


def sysbench(server: Running, command: str, test: str) -> float:
    """Run a command of a test with one client; microseconds for each transaction."""
    options = f"""--db-driver=pgsql --pgsql-host=127.0.0.1 --pgsql-port={server.port} --pgsql-user={server.user}
        --pgsql-db=shardforge --table-size=10000 --events={TRANSACTIONS} --time=120 --rand-seed=1"""
    before = server.cpu_seconds()
    subprocess.run(["sysbench", test, *options.split(), command], check=True, capture_output=True)
    return (server.cpu_seconds() - before) * 1e6 / TRANSACTIONS


def compare_sysbench(test: str, servers: Servers, options: Options, report: Report) -> None:
    if not options.no_sysbench and shutil.which("sysbench"):
        for server in servers:
            sysbench(server, "prepare", test)
        rounds = [[sysbench(server, "run", test) for server in servers] for _ in range(options.rounds)]
        report.rounds(f"sysbench {test}", rounds)


def main() -> None:
    options = parse(__doc__, rounds=3, statements=(8, "in a round; 25 at most in all rounds"), no_sysbench=False)
    if options.rounds * options.statements > 25:
        options.error("the rows of the works would overlap")
    with beside_postgres() as servers:
        report = Report("writes", servers)
        for server in servers:
            server.execute(TABLES)
        for work in WORKS:
            starts = iter(range(work.first, work.first + 25 * ROWS, ROWS))
            rounds = []
            for _ in range(options.rounds):
                statements = [work.statement(range(at, at + ROWS)) for at in islice(starts, options.statements)]
                rounds.append([microseconds_a_row(server, statements) for server in servers])
            report.rounds(work.name, rounds)
        compare_sysbench("oltp_read_write", servers, options, report)
