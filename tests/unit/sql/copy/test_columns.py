"""COPY in the formats of Arrow and Parquet: types and values are exactly PostgreSQL's, whoever answers."""

import io
from dataclasses import replace
from datetime import UTC, date, datetime, time
from decimal import Decimal
from uuid import UUID

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.columnar.batches import BATCH_BYTES, bounded
from shardforge.sql.columnar.files import STEP_ROWS, FileReader, ParquetWriter
from tests.asynchronous import async_fixture
from tests.inprocess import MEMORY, run, running_node, session_of
from tests.three_nodes import until
from tests.unit.sql.bulk.test_copy import copied

CONFIG = replace(MEMORY, columns=replace(MEMORY.columns, rows_min=100, wait_ms=60_000))
COLUMNS = {
    "id": ("bigint", pa.int64(), 1),
    "small": ("smallint", pa.int16(), -3),
    "amount": ("numeric(10,2)", pa.decimal128(10, 2), Decimal("12.50")),
    "free": ("numeric", pa.string(), "1.2300"),
    "ok": ("boolean", pa.bool_(), True),
    "real": ("real", pa.float32(), 1.5),
    "double": ("double precision", pa.float64(), float("inf")),
    "born": ("date", pa.date32(), date(1950, 2, 3)),
    "at": ("time", pa.time64("us"), time(3, 4, 5, 600)),
    "stamp": ("timestamp", pa.timestamp("us"), datetime(2024, 1, 2, 3, 4, 5, 600)),  # noqa: DTZ001
    "moment": ("timestamptz", pa.timestamp("us", "UTC"), datetime(1999, 1, 2, 3, 4, 5, tzinfo=UTC)),
    "key": ("uuid", pa.uuid(), UUID(int=7)),
    "document": ("jsonb", pa.json_(), '{"a": [1, 2.50]}'),
    "typed": ("json", pa.json_(), '{"b":  1}'),
    "raw": ("bytea", pa.binary(), b"\x00\xff"),
    "texts": ("text[]", pa.list_(pa.string()), ["a", None, 'b "c"']),
    "days": ("date[]", pa.list_(pa.date32()), [date(2000, 1, 1)]),
    "fixed": ("char(5)", pa.string(), "ab   "),
    "span": ("interval", pa.string(), "1 day 02:00:00"),
    "host": ("inet", pa.string(), "10.0.0.1"),
    "mood": ("mood", pa.string(), "ok"),
}
VALUES = (
    "1, -3, 12.5, 1.2300, true, 1.5, 'infinity', '1950-02-03', '03:04:05.0006', '2024-01-02 03:04:05.0006',"
    " '1999-01-02 03:04:05+00', '00000000-0000-0000-0000-000000000007', '{\"a\": [1, 2.50]}', '{\"b\":  1}', '\\x00ff',"
    """ '{a,NULL,"b \\"c\\""}', '{2000-01-01}', 'ab', '1 day 2 hours', '10.0.0.1', 'ok'"""
)

node = async_fixture(lambda: running_node(CONFIG))


@async_fixture
async def session(node):
    session = session_of(node)
    await run(session, "CREATE TYPE mood AS ENUM ('sad', 'ok')")
    columns = ", ".join(f"{name} {sql}" for name, (sql, _, _) in COLUMNS.items())
    await run(session, f"CREATE TABLE t ({columns}, PRIMARY KEY (id))")
    await run(session, f"INSERT INTO t VALUES ({VALUES})")
    await run(session, "INSERT INTO t (id) VALUES (2)")
    return session


async def copy_out(session, command):
    """The bytes of a COPY TO STDOUT, and its tag."""
    session.begin_statement(command)
    try:
        copy = (await session.run(session.prepare(command))).copy_out
        data = b"".join([piece async for piece in copy.pieces()])
        await session.finish_implicit()
    except DatabaseError:
        await session.fail()
        raise
    return data, copy.tag()


async def table_of(session, query):
    data, _ = await copy_out(session, f"COPY ({query}) TO STDOUT (FORMAT arrow)")
    return pa.ipc.open_stream(data).read_all()


async def test_each_type_is_exact_or_text(session):
    data, tag = await copy_out(session, "COPY t TO STDOUT (FORMAT arrow)")
    assert tag == "COPY 2"
    table = pa.ipc.open_stream(data).read_all()
    assert dict(zip(table.schema.names, table.schema.types, strict=True)) == {n: c[1] for n, c in COLUMNS.items()}
    assert sorted(table.to_pylist(), key=lambda row: row["id"]) == [
        {name: value for name, (_, _, value) in COLUMNS.items()},
        dict.fromkeys(COLUMNS) | {"id": 2},
    ]


async def test_what_went_out_comes_in_again(session):
    await run(session, "CREATE TABLE back (LIKE t)")
    arrow, _ = await copy_out(session, "COPY t TO STDOUT (FORMAT arrow)")
    parquet, _ = await copy_out(session, "COPY (SELECT * FROM t) TO STDOUT (FORMAT parquet)")
    file = io.BytesIO()
    with pa.ipc.new_file(file, pa.ipc.open_stream(arrow).schema) as writer:
        writer.write_table(pa.ipc.open_stream(arrow).read_all())
    for form, data in (("arrow", arrow), ("parquet", parquet), ("arrow", file.getvalue())):
        assert await copied(session, f"COPY back FROM STDIN (FORMAT {form})", data) == "COPY 2"
        assert await run(session, "SELECT * FROM back ORDER BY id") == await run(session, "SELECT * FROM t ORDER BY id")
        await run(session, "TRUNCATE back")


async def test_columns_of_other_types_are_converted_as_constants_are(session):
    given = pa.table(
        {
            "id": pa.array([7, 8], pa.uint8()),
            "amount": pa.array([1.255, None]),
            "small": pa.array(["5", "6"]).dictionary_encode(),
            "double": pa.array([Decimal("1.5"), Decimal(2)]),
            "moment": pa.array([datetime(2024, 7, 1), None]),  # noqa: DTZ001
            "stamp": pa.array([1_000_000_999, None], pa.timestamp("ns")),
            "texts": pa.array([["x"], []], pa.large_list(pa.large_string())),
            "key": pa.array([str(UUID(int=1)), None]),
            "fixed": pa.array([1, 2]),
        }
    )
    file = io.BytesIO()
    pq.write_table(given, file)
    await run(session, "SET timezone = 'Europe/Berlin'")
    command = f"COPY t ({', '.join(reversed(given.schema.names))}) FROM STDIN (FORMAT parquet)"
    assert await copied(session, command, file.getvalue()) == "COPY 2"
    assert await run(
        session,
        "SELECT amount::text, small, double, moment = '2024-07-01 00:00+02', extract(us FROM stamp)::int, texts[1],"
        " key::text, fixed FROM t WHERE id > 6 ORDER BY id",
    ) == [
        ("1.26", 5, 1.5, True, 1_000_001, "x", str(UUID(int=1)), "1    "),
        (None, 6, 2.0, None, None, None, None, "2    "),
    ]


def arrow(**columns):
    file = io.BytesIO()
    with pa.ipc.new_stream(file, pa.table(columns).schema) as writer:
        writer.write_table(pa.table(columns))
    return file.getvalue()


READ = [
    (90, pa.duration("s"), "interval", "00:01:30"),
    (-90_000, pa.duration("ms"), "interval", "-00:01:30"),
    (2**62, pa.duration("us"), "interval", "1281023894:00:27.387904"),
    (90_000_001_600, pa.duration("ns"), "interval", "00:01:30.000002"),
    (90, pa.duration("s"), "bigint", "90"),
    ([1500], pa.list_(pa.duration("ms")), "interval[]", "{00:00:01.5}"),
    ((-1, 2, 3_000), pa.month_day_nano_interval(), "interval", "-1 mons +2 days 00:00:00.000003"),
    (b"\x01", pa.binary_view(), "bytea", "\\x01"),
    ("a", pa.string_view(), "text", "a"),
    (None, pa.null(), "int[]", None),
    (12_345_678_901_234.0, pa.float64(), "bigint", "12345678901234"),
    (Decimal("7.00"), pa.decimal256(50, 2), "integer", "7"),
    (UUID(int=7).bytes, pa.uuid(), "text", str(UUID(int=7))),
    (-735_160, pa.date32(), "date", "0044-03-15 BC"),
    (86_400_000, pa.date64(), "date", "1970-01-02"),
    (253_402_300_800, pa.timestamp("s"), "timestamp", "10000-01-01 00:00:00"),
    (-3_786_825_600, pa.timestamp("s", "Europe/Berlin"), "timestamptz", "1850-01-01 00:00:00+00"),
    (61, pa.time32("s"), "time", "00:01:01"),
    (0.5, pa.float16(), "real", "0.5"),
    ([1, None], pa.list_(pa.int8(), 2), "int[]", "{1,NULL}"),
    (["NULL", 'a"\\', ""], pa.list_view(pa.string()), "text[]", '{"NULL","a\\"\\\\",""}'),
    (["(1,1),(0,0)"] * 2, pa.list_(pa.string()), "box[]", "{(1,1),(0,0);(1,1),(0,0)}"),
    ("a", pa.run_end_encoded(pa.int32(), pa.string()), "text", "a"),
]


async def test_each_arrow_type_keeps_its_meaning(session):
    await run(session, "SET timezone = 'UTC'")
    columns = {f"c{n}": pa.array([value, None], kind) for n, (value, kind, _, _) in enumerate(READ)}
    await run(session, f"CREATE TABLE a (n int, {', '.join(f'c{n} {case[2]}' for n, case in enumerate(READ))})")
    await copied(session, "COPY a FROM STDIN (FORMAT arrow)", arrow(n=[1, 2], **columns))
    found = await run(session, f"SELECT {', '.join(f'{name}::text' for name in columns)} FROM a ORDER BY n")
    assert found == [tuple(case[3] for case in READ), (None,) * len(READ)]


async def test_bad_files_are_refused_and_leave_nothing(node, session):
    beyond = arrow(id=[5], small=["1234567"]).replace(b"\7\0\0\0" + b"1234", b"\7\0\0\x70" + b"1234")
    for data, sqlstate, message in (
        (b"", "22P04", "not an Arrow stream"),
        (b"PAR1 is another format", "22P04", "not an Arrow stream"),
        (arrow(id=[5] * 1000, small=[5] * 1000)[:-2000], "22P04", "not an Arrow stream"),
        (arrow(id=[5], other=[1]), "22P04", 'a column "other"'),
        (arrow(small=[5]), "22P04", 'no column "id"'),
        (arrow(id=[5], small=[70_000]), "22003", "out of range"),
        (arrow(id=[5], small=["x"]), "22P02", "invalid input syntax"),
        (arrow(id=[5], small=[[1]]), "42804", "cannot be read as smallint"),
        (arrow(id=[5], small=[{"a": 1}]), "42804", "cannot be read as smallint"),
        (arrow(id=[5], small=[1.5]), "22P02", "invalid input syntax"),
        (arrow(id=[5], small=pa.array([2**62], pa.timestamp("s"))), "22003", "a value of Arrow's timestamp"),
        (arrow(id=[5], small=[5]) + arrow(id=[6], small=[6]), "22P04", "not an Arrow stream"),
        (beyond, "22P04", "not an Arrow stream"),
        (arrow(id=[5, 2], small=[1, 1]), "23505", "duplicate key"),
        (arrow(id=[5, None], small=[1, 1]), "23502", "null value"),
    ):
        with pytest.raises(DatabaseError, match=message) as raised:
            await copied(session, "COPY t (id, small) FROM STDIN (FORMAT arrow)", data)
        assert raised.value.sqlstate == sqlstate
    assert await run(session, "SELECT count(*) FROM t") == [(2,)]
    await until(lambda: node.instance.spill.used == 0)


async def test_options_and_values_that_do_not_fit_are_refused(session):
    for command, sqlstate in (
        ("COPY t TO STDOUT (FORMAT arrow, DELIMITER ',')", "42601"),
        ("COPY t TO STDOUT (FORMAT parquet, HEADER)", "42601"),
        ("COPY t TO STDOUT (FORMAT arrow, CHANGEFEED)", "0A000"),
        ("COPY (SELECT '-infinity'::date) TO STDOUT (FORMAT arrow)", "22003"),
        ("COPY (SELECT 'infinity'::timestamptz) TO STDOUT (FORMAT arrow)", "22003"),
        ("COPY (SELECT 'NaN'::numeric(4,1)) TO STDOUT (FORMAT arrow)", "22003"),
        ("COPY (SELECT '{{1},{2}}'::int[]) TO STDOUT (FORMAT arrow)", "22003"),
        ("COPY (SELECT '[0:1]={1,2}'::int[]) TO STDOUT (FORMAT parquet)", "22003"),
        ("COPY (SELECT time '24:00') TO STDOUT (FORMAT parquet)", "22003"),
        ("COPY (SELECT ARRAY[time '24:00']) TO STDOUT (FORMAT arrow)", "22003"),
    ):
        with pytest.raises(DatabaseError) as raised:
            await copy_out(session, command)
        assert raised.value.sqlstate == sqlstate, command


async def test_a_numeric_is_a_decimal_where_its_digits_are_known_before(session):
    for expression, known in (
        ("sum(amount)", pa.decimal128(38, 2)),
        ("sum(amount * 1.5) + max(amount)", pa.decimal128(38, 3)),
        ("coalesce(sum(CASE WHEN ok THEN amount END), 0)", pa.decimal128(38, 2)),
        ("sum(id)", pa.decimal128(38, 0)),
        ("avg(amount)::numeric(8,3)", pa.decimal128(8, 3)),
        ("avg(amount)", pa.string()),
        ("sum(free)", pa.string()),
    ):
        assert (await table_of(session, f"SELECT {expression} x FROM t")).schema.types == [known], expression


async def test_large_results_come_from_the_columnar_copy_and_are_the_same(node, session):
    await run(
        session,
        "INSERT INTO t (id, small, amount, ok, born, stamp, moment, key, fixed, mood)"
        " SELECT g, g % 9, g / 8.0, g % 2 = 0, date '1960-01-01' + g, timestamp '2020-01-01' + g * interval '1 h',"
        " timestamptz '2020-01-01 00:00+00' + g * interval '1 h', lpad(g::text, 32, '0')::uuid, 'x' || g % 7,"
        " (array['sad', 'ok'])[g % 2 + 1]::mood FROM generate_series(3, 3000) g",
    )
    columns = "id, small, amount, ok, born, stamp, moment, key, fixed, mood"
    for number, query in enumerate(
        (
            f"SELECT {columns} FROM t",
            f"SELECT {columns} FROM t WHERE ok OR small > 3",
            "SELECT small, sum(amount) s, avg(amount) a, count(*) FROM t GROUP BY small",
        ),
        1,
    ):
        found = await table_of(session, query)
        assert node.telemetry.columnar_queries_total == number, query
        await run(session, "SET shardforge.columnar = off")
        by_rows = await table_of(session, query)
        await run(session, "SET shardforge.columnar = on")
        assert found.schema.equals(by_rows.schema, check_metadata=True)
        assert sorted(found.to_pylist(), key=repr) == sorted(by_rows.to_pylist(), key=repr), query
    data, tag = await copy_out(session, f"COPY t ({columns}) TO STDOUT (FORMAT parquet)")
    assert (tag, pq.read_table(io.BytesIO(data)).num_rows) == ("COPY 3000", 3000)


def parquet(table, **options):
    file = io.BytesIO()
    pq.write_table(table, file, **options)
    return file.getvalue()


async def test_int96_timestamps_keep_their_year(session):
    stamps = [datetime.fromisoformat(text) for text in ("0001-01-01", "1969-12-31 23:59:59.999999", "9999-12-31")]
    data = parquet(pa.table({"id": [3, 4, 5], "stamp": stamps}), flavor="spark", store_schema=False)
    await copied(session, "COPY t (id, stamp) FROM STDIN (FORMAT parquet)", data)
    assert await run(session, "SELECT stamp::text FROM t WHERE id > 2 ORDER BY id") == [(str(one),) for one in stamps]


async def test_int96_nanoseconds_are_converted_as_constants_are_or_refused(session):
    await run(session, "CREATE TABLE fine (stamp timestamp, written text)")
    stamps = pa.array([1_999], pa.timestamp("ns"))
    data = parquet(pa.table({"stamp": stamps, "written": stamps}), flavor="spark")
    await copied(session, "COPY fine FROM STDIN (FORMAT parquet)", data)
    distant = pa.array([datetime.fromisoformat("9999-12-31")])
    data = parquet(pa.table({"stamp": distant, "written": stamps}), flavor="spark")
    with pytest.raises(DatabaseError, match='column "written" has nanoseconds'):
        await copied(session, "COPY fine FROM STDIN (FORMAT parquet)", data)
    expected = [("1970-01-01 00:00:00.000002", "1970-01-01 00:00:00.000001999")]
    assert await run(session, "SELECT stamp::text, written FROM fine") == expected


def test_row_groups_may_have_more_categories_than_their_index_type_counts():
    labels, indices = [str(number) for number in range(300)], pa.array(range(100), pa.int8())
    groups = [pa.DictionaryArray.from_arrays(indices, labels[first : first + 100]) for first in (0, 100, 200)]
    data = parquet(pa.table({"label": pa.chunked_array(groups)}), row_group_size=100)
    assert [
        label for batch in FileReader("parquet", io.BytesIO(data)).batches() for label in batch[0].to_pylist()
    ] == labels


async def test_a_corrupt_parquet_page_is_refused(session):
    exported, _ = await copy_out(session, "COPY (SELECT 1234605616436508552 id) TO STDOUT (FORMAT parquet)")
    value = (1234605616436508552).to_bytes(8, "little")
    plain = parquet(pa.table({"id": [7, 8]}), use_dictionary=False, write_page_checksum=True, data_page_version="1.0")
    skipped_page = plain.replace(b"PAR1\x15\0", b"PAR1\x15\2")
    for data in (exported.replace(value, b"\0" + value[1:], 1), skipped_page):
        with pytest.raises(DatabaseError, match="corrupt"):
            await copied(session, "COPY t (id) FROM STDIN (FORMAT parquet)", data)


WIDE = "x" * 100_000


@pytest.mark.parametrize("options", [{}, {"use_dictionary": False, "column_encoding": "DELTA_BYTE_ARRAY"}])
def test_wide_parquet_rows_are_decoded_a_few_at_a_time(options):
    file = io.BytesIO(parquet(pa.table({"body": [WIDE] * 400}), **options))
    before, rows = pa.total_allocated_bytes(), 0
    for batch in FileReader("parquet", file).batches():
        assert pa.total_allocated_bytes() - before < 6 * BATCH_BYTES
        rows += batch.num_rows
    assert rows == 400


def test_narrow_parquet_rows_come_in_large_batches(monkeypatch):
    steps, concat = [], pa.concat_batches
    monkeypatch.setattr(pa, "concat_batches", lambda held: steps.extend(map(len, held)) or concat(held))
    labels = pa.array([str(n // 100) for n in range(25_000)]).dictionary_encode()
    table = pa.table({"n": range(25_000), "label": labels})
    batches = list(FileReader("parquet", io.BytesIO(parquet(table, row_group_size=7000))).batches())
    assert (len(batches), max(steps)) == (3, STEP_ROWS)
    assert pa.Table.from_batches(batches).to_pydict() == table.to_pydict()


@pytest.mark.parametrize(
    "encode",
    [
        pa.array,
        lambda values: pa.array(values, pa.string_view()),
        lambda values: pa.array(values).dictionary_encode(),
        lambda values: pa.array(values, pa.run_end_encoded(pa.int32(), pa.string())),
        lambda values: pa.array(values).cast(pa.json_()),
        lambda values: pa.array([value and [value] for value in values]),
    ],
)
def test_batches_are_bounded_by_their_decoded_bytes(encode):
    batch = pa.record_batch({"body": encode([WIDE, None, "a", *[WIDE] * 60, "y" * 2 * BATCH_BYTES, None])})
    assert [part.num_rows for part in bounded(batch.slice(1))] == [43, 19, 1, 1]


async def test_wide_rows_are_exported_in_small_batches(session):
    table = await table_of(session, "SELECT g, repeat('x', 100000 + g) FROM generate_series(1, 150) g")
    assert table["g"].to_pylist() == list(range(1, 151))
    assert max(batch.nbytes for batch in table.to_batches()) <= BATCH_BYTES


async def test_a_stream_that_is_cut_between_two_batches_is_refused(session):
    await run(session, "CREATE TABLE cut (a bigint)")
    batch, sink = pa.record_batch({"a": [1]}), io.BytesIO()
    with pa.ipc.new_stream(sink, batch.schema) as stream:
        stream.write_batch(batch)
        first = sink.getvalue()
        stream.write_batch(batch)
    with pytest.raises(DatabaseError, match="no end marker"):
        await copied(session, "COPY cut FROM STDIN (FORMAT arrow)", first)
    await copied(session, "COPY cut FROM STDIN (FORMAT arrow)", sink.getvalue())
    assert await run(session, "SELECT count(*) FROM cut") == [(2,)]


def test_parquet_is_written_with_the_data_pages_that_all_readers_know():
    batch = pa.record_batch({"id": [7, 8]})
    writer = ParquetWriter(batch.schema)
    data = writer.write(batch) + writer.end()
    start = pq.read_metadata(io.BytesIO(data)).row_group(0).column(0).data_page_offset
    assert data[start : start + 2] == b"\x15\0"  # the header's first field is the type: DATA_PAGE, not DATA_PAGE_V2
