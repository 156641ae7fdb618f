"""`shardforge import` on a running node: a table that fits, and nothing of a file that fails."""

import psycopg
import pytest

from shardforge.importer.choices import Choices
from shardforge.importer.loading import targets_of
from shardforge.importer.roundings import roundings
from shardforge.importer.sources import open_source
from tests.e2e.commands import command

pytestmark = pytest.mark.e2e


def imported(server, *arguments):
    return command("import", "--to", server.dsn, *arguments)


def test_files_become_tables(server, tmp_path):
    file = tmp_path / "Sales 2024.csv"
    file.write_text("No;Price;Ordered on\n1;12,50;25.03.2024\n2;3,75;01.04.2024\n")
    done = imported(server, "--key", "no", file)
    assert "sales_2024: 2 rows (no integer, price numeric, ordered_on date)" in done.stdout, done.stderr
    file.write_text("No;Price;Ordered on\n3;1,25;02.04.2024\n1;1,00;02.04.2024\n")
    failed = imported(server, "--append", file)
    assert failed.returncode == 2
    assert "duplicate key value" in failed.stderr
    with psycopg.connect(server.dsn) as connection:
        rows = connection.execute("SELECT no, price::text, ordered_on::text FROM sales_2024 ORDER BY no").fetchall()
        connection.execute("DROP TABLE sales_2024")
    assert rows == [(1, "12.50", "2024-03-25"), (2, "3.75", "2024-04-01")]


@pytest.mark.parametrize("form", ["arrow", "parquet"])
def test_what_copy_writes_becomes_the_same_table(server, tmp_path, form):
    file = tmp_path / "again"
    columns = "SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = %s::regclass"
    with psycopg.connect(server.dsn, autocommit=True) as connection:
        connection.execute(
            """CREATE TABLE first AS SELECT gen_random_uuid() id, '{"a": 1}'::jsonb j, ARRAY[1, NULL] a, ''::text t,
            1.5::numeric(9,2) n, 1 / 3.0 q, '1 mon 2 s'::interval i, now() z, '\\x00'::bytea b, '::1'::inet h,
            'NaN'::float8 f, 'x'::varchar(3) v, NULL::date d"""
        )
        with connection.cursor().copy(f"COPY first TO STDOUT (FORMAT {form})") as copy:
            file.write_bytes(b"".join(copy))
        done = imported(server, file)
        assert done.returncode == 0, done.stderr
        first, again = (
            (
                sorted(connection.execute(columns, (table,))),
                connection.execute(f"SELECT x::text FROM {table} x").fetchall(),
            )
            for table in ("first", "again")
        )
        connection.execute("DROP TABLE first, again")
    assert again == first


def test_appending_rounds_only_if_that_is_accepted(server, tmp_path):
    file = tmp_path / "prices.csv"
    file.write_text("1.25;1.000,5\n")
    with psycopg.connect(server.dsn, autocommit=True) as connection:
        connection.execute("CREATE TABLE prices (column_1 numeric(5,1), column_2 text)")
        options = "--append", "--no-header", "--separator", ";", file
        refused, done = imported(server, *options), imported(server, "--accept", "rounding", *options)
        rows = connection.execute("SELECT column_1::text, column_2 FROM prices").fetchall()
        connection.execute("DROP TABLE prices")
    assert rows == [("1.3", "1.000,5")], done.stderr
    assert (refused.returncode, "--accept rounding" in refused.stderr) == (2, True)
    assert 'numeric(5,1) cannot hold "1.25" exactly' in done.stdout


EXACT_AND_ROUNDED = [
    ("numeric(5,1)", "1.20", "1.25"),
    ("cents", "1.5", "1.0051"),
    ("numeric(5,1)[]", "{1.2,NULL}", "{1.25}"),
    ("money", "1.25", "1.2551"),
    ("money", "$1.25", "$1.2551"),
    ("real", "0.1", "16777217"),
    ("double precision", "0.30000000000000004", "9007199254740993"),
    ("date", "2024-03-14 00:00", "2024-03-14 10:15"),
    ("time", "10:15", "12024-03-14 10:15"),
    ("timestamp", "2024-03-14", "2024-03-14 10:15+05:45"),
    ("timestamp(0)", "2024-03-14 10:15", "2024-03-14 10:15:00.5"),
    ("timestamptz", "2024-03-14 10:15:00.123456000", "2024-03-14 10:15:00.123456789"),
    ("time", "10:15", "2024-03-14 10:15"),
    ("time", "10:15:00.5", "10:15:00+02"),
    ("interval day", "2 days", "2 days 03:00"),
    ("name", "x" * 63, "x" * 64),
]


def test_the_values_decide_whether_a_column_rounds(server, tmp_path):
    file = tmp_path / "values.csv"
    types, exact, rounded = zip(*EXACT_AND_ROUNDED, strict=True)
    names = [f"c{number}" for number in range(len(types))]
    with psycopg.connect(server.dsn) as connection:
        connection.execute("CREATE DOMAIN cents AS numeric(9,2)")
        connection.execute(f"CREATE TABLE rounding ({', '.join(map(' '.join, zip(names, types, strict=True)))})")
        targets = targets_of(connection, "rounding")
        for values, expected in ((exact, []), (rounded, names)):
            file.write_text(f"{';'.join(names)}\n{';'.join(values)}\n")
            found = roundings(connection, open_source(file, Choices(), targets), targets)
            assert [loss.what.split('"')[1] for loss in found] == expected
        connection.rollback()
