"""The long statements of `bench.pauses`, and the tables that they need."""

from __future__ import annotations

import io
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import psycopg

Run = Callable[[psycopg.Connection[Any], Any], object]


@dataclass(frozen=True)
class Long:
    """One long statement. `spoils`: tables that it changes, made again for the next one that needs them."""

    name: str
    run: Run
    needs: tuple[str, ...] = ()
    spoils: tuple[str, ...] = ()
    prepare: Callable[[psycopg.Connection[Any]], Any] | None = None
    patience: int = 1
    """It has so many times the `statement_timeout` of the others."""
    beyond: bool = False
    """Its values are larger than those beside which waits are short: only elections and the time to cancel count."""
    cancelled: bool = False
    """The client cancels it while it runs."""


def sql(text: str, *params: Any) -> Run:
    """A statement of SQL; its rows are fetched."""

    def run(connection: psycopg.Connection[Any], _: Any) -> object:
        cursor = connection.execute(text, params or None)
        return cursor.fetchall() if cursor.description else None

    return run


def _rows(name: str, count: int) -> Callable[[psycopg.Connection[Any]], object]:
    def make(connection: psycopg.Connection[Any]) -> None:
        connection.execute(f"DROP TABLE IF EXISTS {name}")
        connection.execute(f"CREATE TABLE {name} (id int PRIMARY KEY, k int, s text)")
        for low in range(1, count, 20_000):
            high = min(low + 19_999, count)
            connection.execute(
                f"INSERT INTO {name} SELECT g, g * 7919 % {count}, 'row ' || g FROM generate_series({low}, {high}) g"
            )

    return make


def _tables(connection: psycopg.Connection[Any]) -> None:
    connection.execute("DROP SCHEMA IF EXISTS many CASCADE")
    connection.execute("CREATE SCHEMA many")
    for low in range(0, 1000, 100):
        connection.execute(";".join(f"CREATE TABLE many.t{n} (id int PRIMARY KEY)" for n in range(low, low + 100)))


def _million(connection: psycopg.Connection[Any]) -> None:
    """A table that one statement fills and the next one changes."""
    connection.execute("DROP TABLE IF EXISTS million; CREATE TABLE million (id int PRIMARY KEY, n int)")


SETUP: dict[str, Callable[[psycopg.Connection[Any]], object]] = {
    "small": _rows("small", 20_000),
    "large": _rows("large", 100_000),
    "tables": _tables,
    "million": _million,
}


def _executemany(connection: psycopg.Connection[Any], _: Any) -> None:
    with connection.transaction(), connection.cursor() as cursor:
        cursor.execute("CREATE TABLE many_rows (id int PRIMARY KEY, s text)")
        cursor.executemany("INSERT INTO many_rows VALUES (%s, %s)", [(n, f"row {n}") for n in range(20_000)])


def _copy(line: bytes, count: int) -> Run:
    def run(connection: psycopg.Connection[Any], _: Any) -> None:
        with connection.transaction(force_rollback=True), connection.cursor() as cursor:
            cursor.execute("CREATE TABLE copied (b text)")
            with cursor.copy("COPY copied FROM STDIN") as copy:
                data = io.BytesIO(line * count)
                while piece := data.read(1 << 20):
                    copy.write(piece)

    return run


TEXT = "repeat('lorem ipsum dolor 12 ', 50000)"  # 1 MB

STATEMENTS = [
    Long("LIKE, six %", sql("SELECT repeat('a', 3000) LIKE '%a%a%a%a%a%b'")),
    Long("regular expression, nested repeats", sql("SELECT repeat('a', 28) || 'b' ~ '^(a+)+$'")),
    Long("regexp_replace, all of 1 MB", sql(f"SELECT length(regexp_replace({TEXT}, '[aeiou]+', 'x', 'g'))")),
    Long("to_tsvector of 1 MB", sql(f"SELECT length(to_tsvector('english', {TEXT}))")),
    Long("IN of 100,000 literals", sql(f"SELECT count(*) FROM small WHERE k IN ({', '.join(map(str, range(100_000)))})"), ("small",)),
    Long("VALUES of 20,000 rows", sql(f"INSERT INTO small (id, k, s) VALUES {', '.join(f'({n}, {n}, {n}::text)' for n in range(100_000, 120_000))}"), ("small",), ("small",)),
    Long("1,000 UNION ALL", sql(" UNION ALL ".join(f"SELECT {n}" for n in range(1000)))),
    Long("executemany, 20,000 rows", _executemany),
    Long("COPY of 10 MB with backslashes", _copy(rb"\\x" + b"41" * 500 + b"\n", 10_000)),
    Long("100,000 rows to the client", sql("SELECT * FROM large"), ("large",)),
    Long("CREATE INDEX, 100,000 rows", sql("CREATE INDEX ON large (k)"), ("large",), ("large",)),
    Long("GROUP BY, 100,000 groups", sql("SELECT count(*) FROM (SELECT s, count(*), sum(k) FROM large GROUP BY s) x"), ("large",)),
    Long("ORDER BY a million numbers", sql("SELECT g FROM generate_series(1, 1000000) g ORDER BY g::bigint * 7919 % 1000003 OFFSET 999999")),
    Long("join of a million rows by hash", sql("SELECT count(*) FROM generate_series(1, 1000000) a JOIN generate_series(1, 1000000) b ON a = b")),
    Long("recursive query, 100,000 steps", sql("WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < 100000) SELECT count(*) FROM r")),
    Long("factorial(20,000)", sql("SELECT length(factorial(20000)::text)")),
    Long("DO with a loop of 300,000", sql("DO $$DECLARE n int := 0; BEGIN FOR i IN 1..300000 LOOP n := n + i % 7; END LOOP; END$$")),
    Long("catalog: columns of 1,000 tables", sql("SELECT count(*) FROM information_schema.columns"), ("tables",)),
    Long("DROP SCHEMA CASCADE, 1,000 tables", sql("DROP SCHEMA many CASCADE"), ("tables",), ("tables",)),
    Long("INSERT ... SELECT, a million rows", sql("INSERT INTO million SELECT g, 0 FROM generate_series(1, 1000000) g"), ("million",), patience=10),
    Long("UPDATE of a million rows", sql("UPDATE million SET n = 1; COMMIT; SELECT * FROM million LIMIT 1"), ("million",), patience=10),
]  # fmt: skip
