"""Random typed queries, for asking the row engine, the columnar copy and PostgreSQL the same.

    python -m tests.property.typed_queries --seed 7 --queries 1000 [--expressions 20] [--dsn "host=... dbname=scratch"]

It prints each query in which two of them differ. With `--expressions`, each query has so many random expressions over
a few rows. With a DSN, the public schema there is replaced; the database has the collation C and the character type
C.UTF-8.
"""

from __future__ import annotations

import argparse
import asyncio
import random
from collections.abc import Iterator, Sequence
from dataclasses import replace
from decimal import Decimal
from typing import Any

import psycopg

from shardforge.errors import DatabaseError
from shardforge.sql.session.session import Session
from tests.inprocess import MEMORY, run, run_text, running_node, session_of

CONFIG = replace(MEMORY, columns=replace(MEMORY.columns, rows_min=0, wait_ms=60_000))
ROWS = 150
FEW = 12
"""So many of them are enough for single expressions."""
_BPCHAR = 1042
_NUMERIC = 1700
COLUMNS = {
    "bool": ("p", "q"),
    "int": ("i", "j", "h", "k"),
    "num": ("m", "n"),
    "float": ("f",),
    "text": ("s", "v", "c"),
    "date": ("d",),
    "stamp": ("t", "w"),
}
DEFINITIONS = (
    "id int PRIMARY KEY, p boolean, q boolean, h smallint, i int, j int NOT NULL, k bigint, m numeric(8,2),"
    " n numeric(12,4), f float8, s text, v varchar(6), c char(4), d date, t timestamp, w timestamptz, u uuid"
)
VALUES: dict[str, Sequence[str]] = {
    "boolean": ("true", "false", "NULL"),
    "smallint": ("0", "1", "-7", "32767", "-32768", "NULL", "12", "3"),
    "int": ("0", "1", "-1", "2", "5", "2147483647", "-2147483648", "100", "77"),
    "bigint": ("0", "1", "-3", "9223372036854775807", "4000000000", "NULL", "8", "8"),
    "numeric(8,2)": ("0", "1.5", "-2.25", "999999.99", "0.01", "NULL", "10", "3.33"),
    "numeric(12,4)": ("0", "1.5", "-2.2500", "0.0001", "12345.6789", "NULL", "7"),
    "float8": ("0", "-0.0", "1.5", "-2.25", "1e10", "0.1", "NULL", "3"),
    "text": ("''", "'a'", "'ab'", "'b'", "' ab '", "'é'", "'Z'", "'a%'", "NULL", "'abcabc'"),
    "varchar(6)": ("''", "'a'", "'ab'", "'x y'", "NULL", "'12'"),
    "char(4)": ("''", "'a'", "'ab'", "'abcd'", "NULL"),
    "date": ("'2000-01-01'", "'2024-02-29'", "'1999-12-31'", "'1970-01-01'", "NULL", "'2024-01-31'"),
    "timestamp": ("'2000-01-01'", "'2024-02-29 23:59:59.999999'", "'1969-12-31 12:00'", "NULL"),
    "timestamptz": ("'2000-01-01 00:00+00'", "'2024-03-31 02:30+02'", "NULL", "'1999-12-31 23:00-05'"),
    "uuid": ("'00000000-0000-0000-0000-000000000001'", "'ffffffff-0000-0000-0000-000000000001'", "NULL"),
}
LEAVES = {
    "bool": ("true", "false"),
    "int": ("0", "1", "3", "-2", "10"),
    "num": ("1.5", "0.25", "100.0", "-3.00"),
    "float": ("2.5::float8", "0.5::float8"),
    "text": ("'a'", "'ab'", "''", "'b '"),
    "date": ("date '2020-02-29'", "date '1999-12-31'"),
    "stamp": ("timestamp '2010-05-06 07:08:09.5'",),
}
FORMS = {
    "bool": (
        *("{bool} AND {bool}", "{bool} OR {bool}", "NOT {bool}", "{int} = {int}", "{int} < {int}", "{num} >= {num}"),
        *("{text} < {text}", "{text} = {text}", "{date} <= {date}", "{any} IS NULL", "{any} IS NOT NULL"),
        *("{bool} IS NOT TRUE", "{bool} IS UNKNOWN", "{int} IS DISTINCT FROM {int}", "{text} LIKE 'a%'"),
        *(
            "{int} IN ({int}, {int})",
            "{int} NOT IN (1, 2, 5)",
            "{text} IN ('a', 'ab')",
            "{num} BETWEEN {num} AND {num}",
        ),
        *("{float} < {float}", "{date} < {stamp}", "starts_with({text}, {text})", "{int} = ANY ('{{1,5,100}}')"),
        *("{int} > (SELECT min(j) FROM b)", "{int} IN (SELECT i FROM b)", "EXISTS (SELECT FROM b x WHERE x.j = {int})"),
        "{int} <> ALL ('{{1,77}}')",
        *("{text} ~ '^a|b$'", "{text} !~* 'A.'", "{text} ~ '[[:space:]]'"),
    ),
    "int": (
        *("{int} + {int}", "{int} - {int}", "{int} * {int}", "{int} / {int}", "{int} % {int}", "-{int}", "abs({int})"),
        *("length({text})", "octet_length({text})", "position({text} IN {text})", "{date} - {date}", "{num}::int"),
        *("coalesce({int}, {int})", "greatest({int}, {int})", "least({int}, {int}, {int})", "nullif({int}, {int})"),
        *("CASE WHEN {bool} THEN {int} ELSE {int} END", "CASE WHEN {bool} THEN {int} END", "{int}::smallint"),
        "{bool}::int",
    ),
    "num": (
        *("{num} + {num}", "{num} - {num}", "{num} * {num}", "{num} / {num}", "{int}::numeric", "round({num}, 1)"),
        *("coalesce({num}, {num})", "greatest({num}, {num})", "CASE WHEN {bool} THEN {num} ELSE {num} END", "-{num}"),
        *("{num}::numeric(10,1)", "abs({num})", "ceil({num})", "floor({num})", "{num} + {int}", "nullif({num}, {num})"),
        *("extract(year FROM {date})", "extract(dow FROM {stamp})", "extract(week FROM {date})"),
    ),
    "float": (
        "{float} + {float}",
        "{float} * {float}",
        "{float} / {float}",
        "{int}::float8",
        "abs({float})",
        "-{float}",
    ),
    "text": (
        *("{text} || {text}", "substr({text}, {int}, 2)", "substr({text}, 2)", "left({text}, {int})", "trim({text})"),
        *("right({text}, 2)", "replace({text}, 'a', {text})", "coalesce({text}, {text})", "{int}::text", "{num}::text"),
        *(
            "greatest({text}, {text})",
            "CASE WHEN {bool} THEN {text} ELSE {text} END",
            "ltrim({text}, 'a')",
            "upper({text})",
            "to_char({date}, 'YYYY-MM')",
            "to_char({stamp}, 'FMDay DD.MM.YY HH24:MI')",
        ),
    ),
    "date": (
        *(
            "{date} + {small}",
            "{date} - {small}",
            "{stamp}::date",
            "coalesce({date}, {date})",
            "greatest({date}, {date})",
        ),
    ),
    "stamp": (
        *("{date}::timestamp", "{stamp} + interval '1 month 2 days'", "date_trunc('month', {stamp})"),
        *("{date} + interval '3 hours'", "date_trunc('week', {stamp})", "least({stamp}, {stamp})"),
    ),
    "small": ("1", "30", "-400", "{int} % 50"),
}
AGGREGATES = {
    "int": ("count(*)", "count({any})", "count(DISTINCT {any})", "sum({int})", "min({int})", "max({int})", "sum(h)"),
    "num": (
        "sum({num})",
        "avg({num})",
        "avg({int})",
        "min({num})",
        "max({num})",
        "sum(DISTINCT {num})",
        "avg(m)::numeric(9,3)",
    ),
    "text": ("min({text})", "max({text})", "string_agg({a}.s, '-' ORDER BY {a}.s DESC)"),
    "statistics": (
        *("variance({num})", "stddev({int})", "var_pop({num})", "stddev_pop(h)", "stddev_samp(DISTINCT {int})"),
        *("percentile_cont(0.3) WITHIN GROUP (ORDER BY {float})", "mode() WITHIN GROUP (ORDER BY {int})"),
        *("percentile_disc(0.7) WITHIN GROUP (ORDER BY {num})", "mode() WITHIN GROUP (ORDER BY {text})"),
        *("array_agg({a}.m ORDER BY {a}.m)", "array_agg({a}.d ORDER BY {a}.d DESC) FILTER (WHERE {bool})"),
    ),
    "date": ("min({date})", "max({date})"),
    "bool": ("bool_and({bool})", "bool_or({bool})", "count(*) FILTER (WHERE {bool}) > 3"),
}
WINDOWS = (
    *("row_number() OVER (ORDER BY {a}.id)", "rank() OVER (PARTITION BY {bool} ORDER BY {int})"),
    *("sum({int}) OVER (PARTITION BY {text})", "sum({num}) OVER (ORDER BY {a}.id)", "count(*) OVER (ORDER BY {int})"),
    *("lag({num}) OVER (ORDER BY {a}.id)", "lead({text}, 2) OVER (PARTITION BY {bool} ORDER BY {a}.id)"),
    *(
        "min({text}) OVER (ORDER BY {a}.id ROWS BETWEEN 3 PRECEDING AND 1 FOLLOWING)",
        "dense_rank() OVER (ORDER BY {text})",
    ),
    *("avg({num}) OVER (PARTITION BY {int})", "ntile(4) OVER (ORDER BY {a}.id)"),
)


class Queries:
    """Random queries from a seed."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._table = "a"

    def __iter__(self) -> Iterator[str]:
        while True:
            yield self._query()

    def expressions(self, count: int) -> list[str]:
        """Expressions over the columns of table a."""
        self._table = "a"
        return [self._expression("any", 3) for _ in range(count)]

    def _expression(self, kind: str, depth: int) -> str:
        r = self._random
        if kind == "any":
            kind = r.choice(sorted(COLUMNS))
        if kind != "small" and (depth == 0 or r.random() < 0.25):
            if r.random() < 0.8:
                return f"{self._table}.{r.choice(COLUMNS[kind])}"
            return r.choice(LEAVES[kind])
        return self._filled(r.choice(FORMS[kind]), depth - 1)

    def _filled(self, form: str, depth: int) -> str:
        text, rest = "", form.replace("{{", "\1").replace("}}", "\2").replace("{a}", self._table)
        while "{" in rest:
            before, _, rest = rest.partition("{")
            wanted, _, rest = rest.partition("}")
            text += f"{before}({self._expression(wanted, max(depth, 0))})"
        return (text + rest).replace("\1", "{").replace("\2", "}")

    def _query(self) -> str:
        r = self._random
        self._table = r.choice(("a", "b"))
        source = self._source()
        where = f" WHERE {self._expression('bool', 2)}" if r.random() < 0.5 else ""
        way = r.random()
        if way < 0.35:
            outputs = [self._expression("any", 2) for _ in range(r.randint(1, 3))]
            tail = ""
        elif way < 0.55:
            outputs = [self._filled(r.choice(WINDOWS), 1) for _ in range(r.randint(1, 2))] + [f"{self._table}.id"]
            source = self._table  # where ids are unique, so that windows have one order
            tail = ""
        else:
            keys = [self._expression("any", 1) for _ in range(r.randint(0, 2))]
            calls = [
                self._filled(r.choice(AGGREGATES[r.choice(sorted(AGGREGATES))]), 1) for _ in range(r.randint(1, 3))
            ]
            outputs = keys + calls
            numbers = ", ".join(str(n) for n in range(1, len(keys) + 1))
            # PostgreSQL 15 shows a constant in every grouping set.
            constant = any(f"{self._table}." not in key or "coalesce" in key for key in keys)
            ways = ("", "ROLLUP ", "CUBE ") if r.random() < 0.3 and not constant else ("",)
            way_of_grouping = r.choice(ways)
            tail = f" GROUP BY {way_of_grouping}({', '.join(keys)})" if way_of_grouping else f" GROUP BY {numbers}"
            tail = tail if keys else ""
            if r.random() < 0.2:
                tail += f" HAVING {self._filled(r.choice(AGGREGATES['bool']), 1)}"
        distinct = "DISTINCT " if r.random() < 0.1 else ""
        order = ", ".join(f"{n}{r.choice((' DESC', ' NULLS FIRST', '', ''))}" for n in range(1, len(outputs) + 1))
        return f"SELECT {distinct}{', '.join(outputs)} FROM {source}{where}{tail} ORDER BY {order}"

    def _source(self) -> str:
        r, table = self._random, self._table
        other = "b" if table == "a" else "a"
        if r.random() < 0.6:
            return table
        join = r.choice(("JOIN", "LEFT JOIN", "FULL JOIN"))
        on = r.choice(
            (f"{other}.id = {table}.id + 3", f"{other}.s = {table}.s AND {other}.id < 20", f"{other}.k = {table}.id")
        )
        return f"{table} {join} {other} ON {on}"


def statements(seed: int) -> list[str]:
    """What makes the tables."""
    r = random.Random(seed)
    made = []
    types = [
        part.split(" ", 1)[1]
        for part in DEFINITIONS.replace(" NOT NULL", "")
        .replace("numeric(8,2)", "N8")
        .replace("numeric(12,4)", "N12")
        .split(", ")
    ]
    kinds = {"N8": "numeric(8,2)", "N12": "numeric(12,4)"}
    for table in ("a", "b"):
        made.append(f"CREATE TABLE {table} ({DEFINITIONS})")
        rows = [
            f"({n}, {', '.join(r.choice(VALUES[kinds.get(kind, kind)]) for kind in types[1:])})"
            for n in range(1, ROWS + 1)
        ]
        made.append(f"INSERT INTO {table} VALUES {', '.join(rows)}")
    return made


async def answer(session: Session, sql: str) -> Any:
    """The rows as text, or the error's SQLSTATE. Numbers that differ only in their zeros may come in any order."""
    try:
        return sorted((await run_text(session, sql))[0], key=str)
    except DatabaseError as error:
        return error.sqlstate


async def compare(session: Session, sql: str) -> tuple[Any, Any]:
    """What columns answer, if they can, and what rows do."""
    await run(session, "SET shardforge.columnar = on")
    by_columns = await answer(session, sql)
    await run(session, "SET shardforge.columnar = off")
    return by_columns, await answer(session, sql)


def _few(expressions: Sequence[str]) -> str:
    return f"SELECT {', '.join(expressions)} FROM a WHERE id <= {FEW} ORDER BY id"


class Comparison:
    """One session, and a PostgreSQL that has the same rows."""

    def __init__(self, session: Session, peer: psycopg.Connection[Any] | None) -> None:
        self._session = session
        self._peer = peer

    async def ask_few(self, expressions: Sequence[str]) -> None:
        """Ask for expressions in one query, as far as that is possible.

        An error in one would hide the others. Where PostgreSQL cannot compute a value, no answer of ours is wrong.
        """
        sound, alone = list(expressions), []
        if self._peer is not None:
            states = [_sqlstate(self._peer.pgconn.exec_(_few([one]).encode())) for one in expressions]
            sound = [one for one, state in zip(expressions, states, strict=True) if not state]
            alone = [
                one for one, state in zip(expressions, states, strict=True) if state and not state.startswith("22")
            ]
        if not await self.ask(_few(sound)):
            alone += sound
        for expression in alone:
            await self.ask(_few([expression]))

    async def ask(self, sql: str) -> bool:
        """Whether there is an answer that is no error; prints the query if the answers differ."""
        try:
            by_columns, by_rows = await compare(self._session, sql)
        except Exception:
            print(f"BROKEN\n  {sql}", flush=True)
            raise
        if by_columns != by_rows and not isinstance(by_rows, str):  # DuckDB need not compute what decides nothing
            print(f"COLUMNS {_shown(by_columns, by_rows)}\n  {sql}", flush=True)
        if self._peer is not None:
            result = self._peer.pgconn.exec_(sql.encode())
            wanted: Any = _sqlstate(result) or sorted(
                [
                    [None if (v := result.get_value(n, c)) is None else v.decode() for c in range(result.nfields)]
                    for n in range(result.ntuples)
                ],
                key=str,
            )
            kinds = [result.ftype(c) for c in range(result.nfields)]
            if not _alike(wanted, by_rows, kinds):
                print(f"POSTGRESQL {_shown(wanted, by_rows)}\n  {sql}", flush=True)
        return not isinstance(by_rows, str)


async def _main(options: argparse.Namespace) -> None:
    seed, count = options.seed, options.queries
    peer = psycopg.connect(options.dsn, autocommit=True) if options.dsn else None
    if peer is not None:
        for sql in ("DROP SCHEMA public CASCADE", "CREATE SCHEMA public", "SET timezone = 'UTC'", *statements(seed)):
            peer.execute(sql.encode())
    async with running_node(CONFIG) as node:
        session = session_of(node)
        for sql in statements(seed):
            await run(session, sql)
        comparison, queries = Comparison(session, peer), Queries(seed)
        if options.expressions:
            for _ in range(count):
                await comparison.ask_few(queries.expressions(options.expressions))
        else:
            for _, sql in zip(range(count), queries, strict=False):
                await comparison.ask(sql)
        telemetry = node.telemetry
        print(f"{telemetry.columnar_queries_total} of {count} by columns; others:")
        for reason, number in sorted(telemetry.columnar_refused_for.items(), key=lambda item: -item[1]):
            print(f"{number:6} {reason}")


def _sqlstate(result: psycopg.pq.abc.PGresult) -> str:
    return (result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) or b"").decode()


def _alike(one: Any, other: Any, kinds: Sequence[int]) -> bool:
    """Whether two answers are the same, but for what is up to each system; `kinds` are the types of the columns.

    Any row may be looked at first, and with it an error in it be met, or not at all. Of equal values, 1.5 and 1.50 or
    those of char(n), any may stand for its group.
    """
    if one != other and (isinstance(one, str) or isinstance(other, str)):
        return any(isinstance(answer, str) and answer.startswith("22") for answer in (one, other))
    return one == other or _without_forms(one, kinds) == _without_forms(other, kinds)


def _without_forms(rows: list[Any], kinds: Sequence[int]) -> list[Any]:
    def value(text: str | None, kind: int) -> str | None:
        if text is None:
            return None
        return text.rstrip(" ") if kind == _BPCHAR else str(Decimal(text).normalize()) if kind == _NUMERIC else text

    return sorted([[value(text, kind) for text, kind in zip(row, kinds, strict=True)] for row in rows], key=str)


def _shown(one: Any, other: Any) -> str:
    if isinstance(one, str) or isinstance(other, str) or len(one) != len(other):
        return f"{str(one)[:200]} <> rows: {str(other)[:200]}"
    return str(next((a, b) for a, b in zip(one, other, strict=True) if a != b))


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--queries", type=int, default=200)
    parser.add_argument("--expressions", type=int, default=0)
    parser.add_argument("--dsn", default="")
    asyncio.run(_main(parser.parse_args()))
