"""The shell, `shardforge export` and COPY TO, beside psql and PostgreSQL."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from functools import partial
from pathlib import Path

import psycopg

from bench.interfaces.loads import Load, Side, table_sql
from bench.servers import Running, start_postgres
from shardforge.cli.shell import run_shell

Sides = Iterator[tuple[Side, Side]]

ROWS = "SELECT * FROM item ORDER BY id"


def psql(server: Running, *words: object) -> bytes:
    return subprocess.check_output(["psql", "-X", "-v", "ON_ERROR_STOP=1", server.dsn, *map(str, words)])


def shell(node: Running, commands: list[str], files: list[Path], *, is_atomic: bool = False) -> bytes:
    """The shell's output. It runs in this process, so that its start-up does not count."""
    with tempfile.TemporaryFile("w+") as printed, redirect_stdout(printed):
        if run_shell(node.dsn, commands, files, is_atomic=is_atomic):
            raise RuntimeError("the shell has failed")
        printed.buffer.seek(0)
        return printed.buffer.read()


@contextmanager
def filled_postgres(node: Running, rows: int) -> Iterator[Running]:
    """PostgreSQL with the same table as the node."""
    with start_postgres("autovacuum = off") as postgres:
        for server in (postgres, node):
            server.execute(*table_sql("item", rows))
        yield postgres


@contextmanager
def printing(node: Running, count: int) -> Sides:
    node.execute(*table_sql("item", count))
    yield Side(partial(psql, node, "-c", ROWS)), Side(partial(shell, node, [ROWS], []))


@contextmanager
def script(node: Running, count: int) -> Sides:
    with filled_postgres(node, 0) as postgres, tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "script.sql")
        inserts = (f"INSERT INTO item VALUES ({n}, {n % 977}, 'article {n}', 1.5, now());\n" for n in range(count))
        file.write_text("".join(["DELETE FROM item;\n", *inserts]), encoding="utf-8")
        yield (
            Side(partial(psql, postgres, "-1", "-f", file), postgres),
            Side(partial(shell, node, [], [file], is_atomic=True), node),
        )


@contextmanager
def exporting(node: Running, count: int) -> Sides:
    with filled_postgres(node, count) as postgres, tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "item.csv")

        def lines(*line: object) -> int:
            file.unlink(missing_ok=True)
            subprocess.check_output(list(map(str, line)))
            return file.read_bytes().count(b"\n")

        yield (
            Side(partial(lines, "psql", "-X", postgres.dsn, "-c", f"\\copy item TO '{file}' CSV HEADER"), postgres),
            Side(partial(lines, sys.executable, "-m", "shardforge", "export", file, "--from", node.dsn), node),
        )


@contextmanager
def copying(options: str, node: Running, count: int) -> Sides:
    sql = f"COPY item TO STDOUT ({options})"
    with filled_postgres(node, count) as postgres, postgres.connect() as theirs, node.connect() as ours:

        def copied(connection: psycopg.Connection) -> list[bytes]:
            with connection.cursor().copy(sql) as copy:
                return sorted(map(bytes, copy))

        yield (
            Side(partial(copied, theirs), postgres, counts_client=False),
            Side(partial(copied, ours), node, counts_client=False),
        )


LOADS = [
    Load("printing rows", 100_000, 5, printing),
    Load("a script of INSERTs", 5000, 12, script),
    Load("export as CSV, with start-up", 100_000, 25, exporting),
    Load("COPY TO as CSV", 100_000, 5, partial(copying, "FORMAT csv")),
    Load("COPY TO as text", 100_000, 5, partial(copying, "FORMAT text")),
]
