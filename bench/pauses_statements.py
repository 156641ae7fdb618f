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


def _wide(connection: psycopg.Connection[Any]) -> None:
    connection.execute("DROP TABLE IF EXISTS wide")
    connection.execute(f"CREATE TABLE wide ({', '.join(f'c{n} int' for n in range(1600))})")


SETUP: dict[str, Callable[[psycopg.Connection[Any]], object]] = {
    "small": _rows("small", 20_000),
    "large": _rows("large", 100_000),
    "tables": _tables,
    "wide": _wide,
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


def _dumped(connection: psycopg.Connection[Any], _: Any) -> None:
    """The largest of its queries: columns, defaults, indexes and constraints of all tables."""
    connection.execute("""
        SELECT a.attrelid, a.attnum, a.attname, a.attstattarget, a.attstorage, t.typstorage, a.attnotnull,
               a.atthasdef, a.attisdropped, a.attlen, a.attalign, a.attislocal,
               pg_catalog.format_type(t.oid, a.atttypmod) AS atttypname,
               pg_catalog.array_to_string(a.attoptions, ', ') AS attoptions, a.attidentity, a.attgenerated
        FROM pg_catalog.pg_attribute a
        JOIN pg_catalog.pg_class c ON c.oid = a.attrelid
        LEFT JOIN pg_catalog.pg_type t ON a.atttypid = t.oid
        WHERE c.relkind = 'r' AND a.attnum > 0 ORDER BY a.attrelid, a.attnum""").fetchall()
    connection.execute("""
        SELECT t.tableoid, t.oid, i.indrelid, t.relname AS indexname,
               pg_catalog.pg_get_indexdef(i.indexrelid) AS indexdef, i.indkey, i.indisclustered,
               c.contype, c.conname, c.condeferrable, pg_catalog.pg_get_constraintdef(c.oid, false) AS condef
        FROM pg_catalog.pg_index i
        JOIN pg_catalog.pg_class t ON t.oid = i.indexrelid
        LEFT JOIN pg_catalog.pg_constraint c
          ON i.indrelid = c.conrelid AND i.indexrelid = c.conindid AND c.contype IN ('p', 'u', 'x')
        WHERE i.indisvalid ORDER BY i.indrelid, indexname""").fetchall()


def _values(rows: int, columns: int) -> str:
    return ", ".join([f"({', '.join(str(row * n) for n in range(columns))})" for row in range(rows)])


TEXT = "repeat('lorem ipsum dolor 12 ', 50000)"  # 1 MB

STATEMENTS = [
    Long("LIKE, six %", sql("SELECT repeat('a', 3000) LIKE '%a%a%a%a%a%b'")),
    Long("regular expression, nested repeats", sql("SELECT repeat('a', 28) || 'b' ~ '^(a+)+$'")),
    Long("regular expression with a backreference", sql(r"SELECT repeat('ab', 5000) ~ '(a.*b)+\1c'")),
    Long("regexp_replace, all of 1 MB", sql(f"SELECT length(regexp_replace({TEXT}, '[aeiou]+', 'x', 'g'))")),
    Long("SIMILAR TO", sql("SELECT repeat('ab', 20) SIMILAR TO '((a|b)+)+c'")),
    Long("like_regex in jsonpath", sql("SELECT jsonb_path_exists(to_jsonb(repeat('a', 28) || 'b'), '$ ? (@ like_regex \"^(a+)+$\")')")),
    Long("k = ANY, 10,000 numbers, 20,000 rows", sql("SELECT count(*) FROM small WHERE k = ANY(%s)", list(range(10_000))), ("small",)),
    Long("k <> ALL, 10,000 numbers, 20,000 rows", sql("SELECT count(*) FROM small WHERE k <> ALL(%s)", list(range(10_000))), ("small",)),
    Long("k > ANY, 10,000 numbers, 20,000 rows", sql("SELECT count(*) FROM small WHERE k > ANY(%s)", list(range(30_000, 40_000))), ("small",)),
    Long("COMMIT of 100,000 rows", sql("CREATE TABLE big AS SELECT g, 'row ' || g AS s FROM generate_series(1, 100000) g")),
    Long("DROP of 100 tables among 1,000", sql(";".join(f"DROP TABLE many.t{n}" for n in range(100))), ("tables",), ("tables",)),
    Long("DROP SCHEMA CASCADE, 1,000 tables", sql("DROP SCHEMA many CASCADE"), ("tables",), ("tables",)),
    Long("executemany, 20,000 rows", _executemany),
    Long("INSERT of 100 rows x 1,600 columns", sql(f"INSERT INTO wide VALUES {_values(100, 1600)}"), ("wide",)),
    Long("SELECT * of 1,600 columns", sql("SELECT * FROM wide"), ("wide",)),
    Long("IN of 100,000 literals", sql(f"SELECT count(*) FROM small WHERE k IN ({', '.join(map(str, range(100_000)))})"), ("small",)),
    Long("IN of 32,000 parameters", sql(f"SELECT count(*) FROM small WHERE k IN ({', '.join(['%s'] * 32_000)})", *range(32_000)), ("small",)),
    Long("50,000 OR", sql(f"SELECT count(*) FROM other WHERE {' OR '.join(f'id = {n}' for n in range(50_000))}")),
    Long("1 + 1 + ..., 2,000 times", sql(f"SELECT {' + '.join(['1'] * 2000)}")),
    Long("2,000 strings joined by ||", sql(f"SELECT {' || '.join([repr('ab')] * 2000)}")),
    Long("1,000 UNION ALL", sql(" UNION ALL ".join(f"SELECT {n}" for n in range(1000)))),
    Long("CASE of 2,000 branches in an UPDATE", sql(f"UPDATE small SET k = CASE id {' '.join(f'WHEN {n} THEN {n + 1}' for n in range(2000))} ELSE k END WHERE id <= 2000"), ("small",)),
    Long("VALUES of 20,000 rows", sql(f"INSERT INTO small (id, k, s) VALUES {', '.join(f'({n}, {n}, {n}::text)' for n in range(100_000, 120_000))}"), ("small",), ("small",)),
    Long("VALUES of 100,000 rows with casts", sql(f"CREATE TEMP TABLE cast_rows (k int, s text); INSERT INTO cast_rows VALUES {', '.join(f'({n}::int, {n}::text)' for n in range(100_000))}"), patience=2),
    Long("COPY of 10 MB with backslashes", _copy(rb"\\x" + b"41" * 500 + b"\n", 10_000)),
    Long("INSERT ... SELECT, 100,000 rows", sql("INSERT INTO large SELECT id + 100000, k, s FROM large"), ("large",), ("large",)),
    Long("UPDATE, 100,000 rows", sql("UPDATE large SET k = k + 1"), ("large",), ("large",)),
    Long("DELETE, 100,000 rows", sql("DELETE FROM large"), ("large",), ("large",)),
    Long("CREATE INDEX, 100,000 rows", sql("CREATE INDEX ON large (k)"), ("large",), ("large",)),
    Long("ALTER TYPE, 100,000 rows", sql("ALTER TABLE large ALTER k TYPE bigint"), ("large",), ("large",)),
    Long("a value of 50 MB in", lambda connection, value: connection.execute("CREATE TABLE IF NOT EXISTS one (s text); ") and connection.execute("INSERT INTO one VALUES (%s)", (value,)), (), (), lambda _: "x" * 50_000_000),
    Long("a value of 50 MB out", sql("SELECT repeat('x', 50000000)")),
    Long("ORDER BY, 100,000 rows", sql("SELECT max(n) FROM (SELECT row_number() OVER (ORDER BY s DESC) AS n FROM large) x"), ("large",)),
    Long("ORDER BY a million numbers", sql("SELECT g FROM generate_series(1, 1000000) g ORDER BY g::bigint * 7919 % 1000003 OFFSET 999999")),
    Long("GROUP BY, 100,000 groups", sql("SELECT count(*) FROM (SELECT s, count(*), sum(k) FROM large GROUP BY s) x"), ("large",)),
    Long("join of 100,000 rows by hash", sql("SELECT count(*) FROM large a JOIN large b ON a.k = b.k + 1"), ("large",)),
    Long("join by < of 3,000 by 20,000 rows", sql("SELECT count(*) FROM small a JOIN small b ON a.k < b.k AND a.id < 3000"), ("small",)),
    Long("100,000 rows to the client", sql("SELECT * FROM large"), ("large",)),
    Long("count of generate_series, 3 million", sql("SELECT count(*) FROM generate_series(1, 3000000)")),
    Long("string_agg and split of 300,000 words", sql("SELECT cardinality(string_to_array(string_agg(g::text, ','), ',')) FROM generate_series(1, 300000) g")),
    Long("window frames, 3,000 rows each", sql("SELECT sum(x) FROM (SELECT avg(g) OVER (ORDER BY g ROWS BETWEEN 1500 PRECEDING AND 1500 FOLLOWING) AS x FROM generate_series(1, 5000) g) y")),
    Long("recursive query, 100,000 steps", sql("WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < 100000) SELECT count(*) FROM r")),
    Long("factorial(20,000)", sql("SELECT length(factorial(20000)::text)")),
    Long("power of numerics", sql("SELECT length((1.0000001::numeric(20,10) ^ 12345678.5)::text), length((10::numeric ^ 100000 * 3.7 ^ 9999)::text)")),
    Long("exp and ln with 1,000 digits", sql("SELECT length(exp(ln(2::numeric(1000,999)))::text)")),
    Long("jsonb of 10 MB", sql("SELECT length((SELECT jsonb_agg(jsonb_build_object('id', g, 'name', 'row ' || g)) FROM generate_series(1, 250000) g)::text)")),
    Long("array_agg, sorted, unnested, 300,000", sql("SELECT count(DISTINCT x) FROM unnest((SELECT array_agg(g ORDER BY g DESC) FROM generate_series(1, 300000) g)) x")),
    Long("to_char of 100,000 dates", sql("SELECT count(to_char('2024-01-01'::timestamp + g * interval '1 hour', 'Day, DD Month YYYY HH24:MI:SS')) FROM generate_series(1, 100000) g")),
    Long("translate, reverse, md5 of 20 MB", sql("SELECT md5(reverse(translate(repeat('abcdefghij', 2000000), 'abc', 'xyz')))")),
    Long("DO with a loop of 300,000", sql("DO $$DECLARE n int := 0; BEGIN FOR i IN 1..300000 LOOP n := n + i % 7; END LOOP; END$$")),
    Long("row_number and lag over 100,000 rows", sql("SELECT max(n), max(l) FROM (SELECT row_number() OVER w AS n, lag(s) OVER w AS l FROM large WINDOW w AS (PARTITION BY k % 100 ORDER BY s)) x"), ("large",)),
    Long("jsonb of 10 MB: @>, ->, ||, path", sql("WITH d AS MATERIALIZED (SELECT jsonb_agg(jsonb_build_object('id', g, 'name', 'row ' || g)) AS j FROM generate_series(1, 250000) g) SELECT j @> '[{\"id\": 249999}]', j -> 100000, jsonb_array_length(j || j), jsonb_path_exists(j, '$[*] ? (@.id == 249999)') FROM d")),
    Long("jsonb_array_elements, 250,000", sql("SELECT count(e ->> 'name') FROM jsonb_array_elements((SELECT jsonb_agg(jsonb_build_object('name', g)) FROM generate_series(1, 250000) g)) e")),
    Long("to_tsvector of 1 MB", sql(f"SELECT length(to_tsvector('english', {TEXT}))")),
    Long("CREATE INDEX USING gin, 100,000 texts", sql("CREATE INDEX ON large USING gin (to_tsvector('simple', s))"), ("large",), ("large",)),
    Long("arrays of a million: sort, append, position", sql("SELECT cardinality(a || a), array_position(a, 999999), a @> ARRAY[5], a = a FROM (SELECT array_agg(g) AS a FROM generate_series(1, 1000000) g) x")),
    Long("EXPLAIN of 20,000 OR", sql(f"EXPLAIN SELECT count(*) FROM other WHERE {' OR '.join(f'id = {n}' for n in range(20_000))}")),
    Long("catalog: what pg_dump asks of 1,000 tables", _dumped, ("tables",)),
    Long("catalog: functions, dependencies, grants, time zones", sql("SELECT * FROM pg_proc; SELECT * FROM pg_depend; SELECT * FROM information_schema.column_privileges; SELECT * FROM pg_timezone_names"), ("tables",)),
    Long("catalog: columns of 1,000 tables", sql("SELECT count(*) FROM information_schema.columns"), ("tables",)),
]  # fmt: skip
