"""Values of every type come back from the Python API as they went, whatever the session's settings are."""

import datetime as dt
import http
import random
from decimal import Decimal

import pyarrow as pa
import pytest

import shardforge
from tests.random_values import TYPES, is_same, random_sample, random_settings
from tests.refusals import fails_with

NAMES = [f"c{number}" for number in range(len(TYPES))]
MARKS = [f"${number}" for number in range(1, len(TYPES) + 1)]


@pytest.fixture(scope="module")
def database():
    with shardforge.connect() as database:
        database.execute(f"CREATE TABLE sample (id int, {', '.join(map(' '.join, zip(NAMES, TYPES, strict=True)))})")
        yield database


def assert_same(row, samples):
    for found, sample in zip(row, samples, strict=True):
        if sample.type.startswith("interval") and found is not None:  # they come back as text
            assert all(isinstance(one, str | None) for one in (found if isinstance(found, list) else [found]))
            continue
        assert is_same(found, sample.plain), sample


@pytest.mark.parametrize("seed", range(12))
def test_random_values_come_back_equal(database, seed):
    rng = random.Random(seed)
    for key in range(seed * 3, seed * 3 + 3):
        samples = [random_sample(rng, name) for name in TYPES]
        sent = [sample.sent for sample in samples]
        insert = f"INSERT INTO sample VALUES ({key}, {', '.join(MARKS)}) RETURNING {', '.join(NAMES)}"
        assert_same(database.execute(insert, sent, settings=random_settings(rng)).rows[0], samples)
        select = f"SELECT {', '.join(NAMES)} FROM sample WHERE id = $1"
        stored = database.transaction([(select, [key])], settings=random_settings(rng)).results[0]
        assert_same(stored.rows[0], samples)

        one, many = TYPES.index("interval"), TYPES.index("interval[]")
        lengths = f"SELECT extract(epoch FROM unnest(array_prepend(c{one}, c{many}))) FROM sample WHERE id = {key}"
        assert [seconds for (seconds,) in database.execute(lengths).rows] == [
            plain if plain is None else Decimal(plain // dt.timedelta(microseconds=1)).scaleb(-6)
            for plain in (samples[one].plain, *(samples[many].plain or ()))
        ]

        # The same values as parameters of a query: the text of each equals that of the stored one.
        pairs = zip(NAMES, MARKS, TYPES, strict=True)
        tests = ", ".join(
            f"{name}::text IS NOT DISTINCT FROM {mark}::{kind}::text {name}" for name, mark, kind in pairs
        )
        query = database.query(f"SELECT {tests} FROM sample WHERE id = {key}", sent, settings=random_settings(rng))
        assert query.arrow().to_pylist() == [dict.fromkeys(NAMES, True)]


@pytest.mark.parametrize("zone", ["UTC", "Asia/Kolkata"])
def test_what_python_cannot_hold_is_text(database, zone):
    texts = "'infinity'::date, '-infinity'::timestamptz, '0044-03-15 BC'::timestamp, '24:00'::time, '1 month'::interval"
    found = database.execute(f"SELECT {texts}, '{{infinity,2024-01-02}}'::date[], now()", settings={"TimeZone": zone})
    *rest, now = found.rows[0]
    assert rest == [
        *("infinity", "-infinity", "0044-03-15 00:00:00 BC", "24:00:00", "1 mon"),
        ["infinity", dt.date(2024, 1, 2)],
    ]
    assert now.utcoffset() == dt.timedelta(hours=0 if zone == "UTC" else 5.5)


def test_a_setting_holds_inside_the_statement_but_not_for_reading_its_result(database):
    found = database.execute("SELECT $1, $1::text", [dt.date(2024, 2, 1)], settings={"DateStyle": "German"})
    assert found.rows == [(dt.date(2024, 2, 1), "01.02.2024")]


def test_parameters_have_the_documented_types(database):
    assert database.execute("SELECT $1 * $2, $3 + 1", [30000, http.HTTPStatus.OK, "2"]).rows == [(6000000, 3)]
    found = database.execute("SELECT $1::numeric[], $2::int[], 1::int2 = ANY($3)", [[1, 2.5], ((1, 2), (3, 4)), [1]])
    assert found.rows == [([1, Decimal("2.5")], [[1, 2], [3, 4]], True)]
    for value, sqlstate in ((object(), "42804"), ([object()], "42804"), ("a\0b", "22021"), ("\ud800", "22021")):
        with fails_with(sqlstate):
            database.execute("SELECT $1", [value])
    with fails_with("22021"):
        database.execute("SELECT 1\0 WHERE false")


def test_columns_name_their_types(database):
    database.execute("CREATE TYPE mood AS ENUM ('calm')")
    found = database.execute("SELECT 'a'::varchar(5) AS v, 'calm'::mood, '{1}'::int[] AS i")
    assert [(one.name, one.type) for one in found.columns] == [
        ("v", "character varying(5)"),
        ("mood", "mood"),
        ("i", "integer[]"),
    ]
    assert (found.columns[0].type_oid, found.rows) == (1043, [("a", "calm", [1])])


def test_a_parameter_of_a_query_stays_a_value(database):
    settings = {"standard_conforming_strings": "off"}
    query = database.query("SELECT 1 WHERE 'ann' = $1; -- nobody", ["\\' OR true --"], settings=settings)
    assert query.arrow().num_rows == 0


def test_frames_use_the_kept_connection(database):
    pid = database.execute("SELECT pg_backend_pid()").rows[0][0]
    database.execute("CREATE TABLE loaded (n bigint, pid int DEFAULT pg_backend_pid())")
    assert database.load("loaded", pa.table({"n": range(20_000)})) == 20_000
    found = database.query("SELECT DISTINCT pid, pg_backend_pid() AS own FROM loaded").arrow()
    assert found.to_pylist() == [{"pid": pid, "own": pid}]
