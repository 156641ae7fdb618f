"""Random values of every type come back equal through the shell, and through export and import, under any settings."""

import json
import random

import psycopg
import pytest
from psycopg import sql
from psycopg.conninfo import make_conninfo

from tests.e2e.commands import command
from tests.random_values import TYPES, random_sample, random_settings

pytestmark = pytest.mark.e2e

ROWS = 25
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6))]
NAMES = [f'"{name}"' for name in TYPES]


def expression(type_name, value):
    if isinstance(value, list):
        return f"ARRAY[{', '.join(expression(type_name[:-2], item) for item in value)}]::{type_name}"
    if isinstance(value, dict | float):
        value = json.dumps(value)
    return f"{sql.quote(value if value is None or isinstance(value, bytes) else str(value))}::{type_name}"


@pytest.fixture
def filled(server, seed):
    """A connection to the table `sent` with random rows, and to an empty twin `back`."""
    dice = random.Random(seed)
    with server.connect() as connection:
        columns = ", ".join(f"{name} {type_name}" for name, type_name in zip(NAMES, TYPES, strict=True))
        connection.execute(f"CREATE TABLE sent (id int, {columns}); CREATE TABLE back (LIKE sent)")
        for number in range(ROWS):
            values = ", ".join(expression(name, random_sample(dice, name).plain) for name in TYPES)
            connection.execute(f"INSERT INTO sent VALUES ({number}, {values})".encode())
        yield connection
        connection.execute("DROP TABLE sent, back")


def texts(connection, table):
    return connection.execute(f"SELECT id, {'::text, '.join(NAMES)}::text FROM {table} ORDER BY id").fetchall()


def with_settings(server, settings):
    options = " ".join(f"-c {name}={value.replace(' ', '')}" for name, value in settings.items())
    return make_conninfo(server.dsn, options=options)


@pytest.mark.parametrize("seed", SEEDS)
def test_the_shell_changes_no_value(server, filled, seed):
    dsn = with_settings(server, random_settings(random.Random(seed)) | {"client_encoding": "UTF8"})
    rows = texts(filled, "sent")
    script = "".join(f"INSERT INTO back VALUES ({', '.join(map(sql.quote, row))});\n" for row in rows)
    done = command("sql", dsn, typed=script + "COPY (TABLE back ORDER BY id) TO STDOUT; \\x\nTABLE back ORDER BY id")
    assert texts(filled, "back") == rows, done.stderr
    with psycopg.connect(dsn) as connection, connection.cursor() as cursor:
        with cursor.copy("COPY (TABLE sent ORDER BY id) TO STDOUT") as copy:
            assert done.stdout.startswith("INSERT 0 1\n" * ROWS + b"".join(copy).decode())
        result = cursor.execute("TABLE sent ORDER BY id").pgresult
    for row, record in zip(range(ROWS), done.stdout.split("-[ RECORD ")[1:], strict=True):
        for column, name in enumerate(TYPES, 1):
            text = (result.get_value(row, column) or b"").decode()
            assert not text.isprintable() or f"\n{name:<18} | {text}\n" in record, (row, name)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("suffix", ["csv", "jsonl", "parquet"])
def test_import_loads_what_export_has_written(server, filled, tmp_path, seed, suffix):
    dice, file = random.Random(f"{seed} {suffix}"), tmp_path / f"sent.{suffix}"
    done = command("export", file, "--accept", "formulas", "--from", with_settings(server, random_settings(dice)))
    assert done.stdout.startswith(f"{file}: {ROWS} rows\n"), done.stderr
    done = command("import", file, "--append", "--table", "back", "--to", with_settings(server, random_settings(dice)))
    assert texts(filled, "back") == texts(filled, "sent"), done.stderr
