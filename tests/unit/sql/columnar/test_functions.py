"""Each function that DuckDB computes gives what the Python function gives, over edge values, or an error."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from decimal import Decimal
from itertools import product
from typing import Any

import duckdb
import pytest

from shardforge.config import ColumnsConfig
from shardforge.errors import DatabaseError
from shardforge.sql import pgdata
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId, OutputColumn
from shardforge.sql.columnar import functions
from shardforge.sql.columnar.answers import rows_of
from shardforge.sql.columnar.database import connect
from shardforge.sql.columnar.scalars import Scalars
from shardforge.sql.columnar.translate import _answer
from shardforge.sql.columnar.values import UnfitError, Value, literal
from shardforge.sql.execute.context import ExecContext, Run
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type
from shardforge.sql.types.values import INTERVAL_INFINITY, Interval
from shardforge.storage.rows.rowcolumns import MICROS_TO_2000
from tests.inprocess import running_node, session_of

NAN, INFINITY = float("nan"), float("inf")
DAY = 86_400_000_000
EDGES: dict[int, tuple[Any, ...]] = {
    oids.BOOL: (True, False),
    oids.INT2: (0, 1, -1, 7, -7, 32767, -32768),
    oids.INT4: (0, 1, -1, 2, -3, 7, 2**31 - 1, -(2**31)),
    oids.INT8: (0, 1, -1, 5, -7, 2**40, 2**63 - 1, -(2**63)),
    oids.OID: (0, 1, 2**32 - 1),
    oids.FLOAT4: (0.0, -0.0, 1.5, -2.25, INFINITY, -INFINITY, NAN),
    oids.FLOAT8: (0.0, -0.0, 1.5, 2.5, -3.5, 0.1, 1e308, 1e-308, -1e300, INFINITY, -INFINITY, NAN, 4e9),
    oids.NUMERIC: tuple(map(Decimal, ("0.000", "1.500", "-1.499", "2.345", "-2.345", "99999999999999.995", "0.005"))),
    oids.TEXT: ("", " ", "a", "ab", "abcab", " a b ", "\t", "é", "e\u0301x", "ß", "\U0001f600b", "Z", "%"),
    oids.BPCHAR: ("", "a", "ab", "é b"),
    oids.DATE: (0, 1, -1, 59, 60, 366, 10_000, -20_000, -600_000, -730_200, 2_900_000),
    oids.TIMESTAMP: (0, -1, 1, 59 * DAY + 86_399_999_999, -20_000 * DAY + 3_600_000_000, 366 * DAY, -730_200 * DAY),
    oids.BYTEA: (b"", b"\0", b"a", b"a\0", b"\x7f", b"\x80", b"\xff" * 13),
    oids.UUID: (bytes(16), bytes(15) + b"\1", b"\xff" * 16),
}
EDGES[oids.TIMESTAMPTZ] = EDGES[oids.TIMESTAMP]
FIELDS = ("year", "month", "day", "quarter", "dow", "isodow", "doy", "week", "isoyear", "hour", "minute", "epoch")
UNITS = ("year", "quarter", "month", "week", "day", "hour", "minute", "second", "decade")
TEMPLATES = (
    "YYYY-MM",
    "FMDay, DD. Month YY",
    "IYYY-IW ID D DY mon FMMM FMDDD",
    "HH24:MI:SS.MS US HH12 WW W Q",
    'Y "year" YYY\\',
    "",
    "DDth",
    "J",
)
PATTERNS = ("a.*b", "^[ab ]+$", "(ab|b)a?$", "\\w\u0301|Z", "^.?$", "a{2}", "[[:upper:]]", r"(a)\1", "(")
SPANS = (Interval(1, 0, 0), Interval(-13, 2, 0), Interval(0, -1, 7_200_000_001), Interval(0, 0, 0), INTERVAL_INFINITY)


def calls() -> Iterator[tuple[str, int, tuple[Any, ...]]]:
    """(name, pg_proc oid, an argument type or a tuple of constants for each argument)."""
    rows = {row.oid: row for row in pgdata.procs()}
    written = {(template, rows[oid].proargtypes): oid for oid, template in functions.templates().items()}
    for (_, types), oid in written.items():  # some have several names
        yield rows[oid].proname, oid, types
    constants = {
        "extract_date": (FIELDS, oids.DATE),
        "extract_timestamp": (FIELDS, oids.TIMESTAMP),
        "extract_timestamptz": (FIELDS, oids.TIMESTAMPTZ),
        "timestamp_part": (FIELDS, oids.TIMESTAMP),
        "timestamp_trunc": (UNITS, oids.TIMESTAMP),
        "timestamptz_trunc": (UNITS, oids.TIMESTAMPTZ),
        "timestamptz_date": (oids.TIMESTAMPTZ,),
        "numeric_abs": (oids.NUMERIC,),
        "numeric_uminus": (oids.NUMERIC,),
        "numeric_ceil": (oids.NUMERIC,),
        "numeric_floor": (oids.NUMERIC,),
        "numeric_int4": (oids.NUMERIC,),
        "numeric_round": (oids.NUMERIC, (0, 1, 2, 5)),
        "numeric_float8": (oids.NUMERIC,),
        "textlike": (oids.TEXT, ("%a%", "_", "a%", "", "%\u0301%", "a\\%b", "%\\")),
        "texticlike": (oids.TEXT, ("%A%", "_B", "a%", "")),
        "date_timestamptz": (oids.DATE,),
        "timestamptz_timestamp": (oids.TIMESTAMPTZ,),
        "textnlike": (oids.TEXT, ("%b", "__")),
        "timestamp_to_char": (oids.TIMESTAMP, TEMPLATES),
        "timestamptz_to_char": (oids.TIMESTAMPTZ, TEMPLATES),
        **{f"text{kind}": (oids.TEXT, PATTERNS) for kind in ("regexeq", "regexne", "icregexeq", "icregexne")},
        **{
            f"{kind}_{way}_interval": (getattr(oids, kind.upper()), SPANS)
            for kind in ("date", "timestamp", "timestamptz")
            for way in ("pl", "mi")
        },
    }
    for row in rows.values():
        if row.prosrc in constants and len(row.proargtypes) == len(constants[row.prosrc]):
            yield row.proname, row.oid, constants[row.prosrc]


@pytest.fixture(scope="module")
def database() -> Iterator[duckdb.DuckDBPyConnection]:
    with connect(None, ColumnsConfig(memory=1 << 30)) as made:
        yield made


@pytest.fixture(scope="module")
def run() -> Run:
    """An execution in a session of UTC."""

    async def made() -> Run:
        async with running_node() as node:
            session = session_of(node)
            context: ExecContext = session.context()
            context.transaction = session.transaction()
            return Run(context, ())

    return asyncio.run(made())


def same(one: Any, other: Any) -> bool:
    return repr(one) == repr(other) or (one == other and type(one) is type(other) is float and one != 0)


def found(database: duckdb.DuckDBPyConnection, sql: str, output: OutputColumn, value: Value) -> list[Any]:
    parts: list[str] = []
    answer = _answer(output, value, parts)
    table = database.cursor().sql(f"SELECT {', '.join(parts)} FROM ({sql}) ORDER BY n").to_arrow_table()
    return [row[0] for batch in table.to_batches() for row in rows_of(batch, (answer,))]


@pytest.mark.parametrize(("name", "proc", "arguments"), list(calls()), ids=lambda part: str(part)[:24])
def test_duckdb_gives_what_python_gives(
    database: duckdb.DuckDBPyConnection, run: Run, name: str, proc: int, arguments: Sequence[Any]
) -> None:
    row = next(row for row in pgdata.procs() if row.oid == proc)
    types = row.proargtypes
    fixed = [() if isinstance(argument, int) else argument for argument in arguments]
    compared = refused = 0
    for constants in product(*[values or (None,) for values in fixed]):
        args = tuple(
            tree.Const(constants[place], type_oid) if fixed[place] else tree.ColumnRef(ColumnId(place), type_oid)
            for place, type_oid in enumerate(types)
        )
        call = tree.Call(proc, args, row.prorettype, name=name)
        scalars = Scalars(run, lambda _: Value(""))
        columns = [place for place in range(len(types)) if not fixed[place]]
        scalars.columns.update({ColumnId(p): Value(f"c{p}", 3 if types[p] == oids.NUMERIC else None) for p in columns})
        try:
            value = scalars.compared(call)
        except UnfitError:
            refused += 1
            continue
        python = compile_expression(call, {ColumnId(place): place for place in range(len(types))})
        answered: list[tuple[tuple[Any, ...], Any]] = []
        failed: list[tuple[Any, ...]] = []
        most = 6 if len(columns) == 3 else None
        edges = [(*EDGES[types[place]][:most], None) if place in columns else (None,) for place in range(len(types))]
        for values in product(*edges):
            try:
                answered.append((values, python(values, run)))
            except DatabaseError:
                failed.append(values)

        def source(rows: Sequence[tuple[Any, ...]], columns: Sequence[int] = columns) -> str:
            lists = (
                ", ".join([str(n), *(_stored(values[place], types[place]) for place in columns)])
                for n, values in enumerate(rows)
            )
            names = ", ".join(["n", *(f"c{place}" for place in columns)])
            return f"SELECT * FROM (VALUES {', '.join(f'({one})' for one in lists)}) v({names})"

        output = OutputColumn(ColumnId(9), name, row.prorettype)

        def compare(rows: Sequence[tuple[tuple[Any, ...], Any]], value: Value = value, output: Any = output) -> int:
            """How many rows DuckDB answers; the others end in an error."""
            try:
                given = found(database, source([values for values, _ in rows]), output, value)
            except duckdb.Error:
                if len(rows) == 1:
                    return 0
                half = len(rows) // 2
                return compare(rows[:half]) + compare(rows[half:])
            for (values, wanted), one in zip(rows, given, strict=True):
                assert same(one, wanted), f"{name}{values} is {wanted!r}, not {one!r}"
            return len(rows)

        compared += compare(answered)
        for values in failed[:: len(failed) // 6 + 1]:
            with pytest.raises(duckdb.Error):
                pytest.fail(f"{name}{values} has an error, not {found(database, source([values]), output, value)}")
    assert compared or refused
    assert not refused or any(fixed), f"{name}{tuple(map(format_type, types))}"


def _stored(value: Any, type_oid: int) -> str:
    """A value as the copy has it."""
    if type_oid == oids.BYTEA:  # only the keys of a collation have this type
        return "NULL::BLOB" if value is None else f"from_hex('{value.hex()}')"
    if type_oid == oids.NUMERIC:
        return "NULL::DECIMAL(20,3)" if value is None else f"{value}::DECIMAL(20,3)"
    if value is not None and type_oid == oids.DATE:
        return f"DATE '2000-01-01' + {value}"
    if value is not None and type_oid in (oids.TIMESTAMP, oids.TIMESTAMPTZ):
        return f"make_timestamp({value + MICROS_TO_2000})"
    return literal(value, type_oid).sql
