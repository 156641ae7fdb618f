"""`shardforge.connect`: a node in the user's own process, and results as columns."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from decimal import Decimal
from pathlib import Path
from unittest.mock import patch
from uuid import UUID

import pyarrow as pa
import pytest

import shardforge
from shardforge.client import Client
from shardforge.errors import DatabaseError, StorageError
from shardforge.telemetry.counters import COMPILED
from tests.refusals import fails_with


@pytest.fixture(scope="module")
def database() -> Iterator[Client]:
    with shardforge.connect() as made:
        made.execute("CREATE TABLE sale (id int PRIMARY KEY, region text, amount numeric(8,2), key uuid, paid bool)")
        made.execute(
            "INSERT INTO sale SELECT g, 'r' || g % 3, g / 4.0, lpad(g::text, 32, '0')::uuid, nullif(g % 2 = 0, g = 3)"
            " FROM generate_series(1, 9) g"
        )
        yield made


def test_a_query_gives_a_table_of_arrow(database: Client) -> None:
    query = database.query(
        "SELECT region, sum(amount) AS total, avg(amount) AS mean, '$1' AS text FROM sale"
        " WHERE id > $1 AND region = ANY ($2) GROUP BY region; -- $1",
        [3, ["r0", "it's"]],
    )
    table = query.arrow()
    assert table.to_pylist() == [{"region": "r0", "total": Decimal("3.75"), "mean": Decimal("1.875"), "text": "$1"}]
    assert table.schema.field("total").type == pa.decimal128(38, 2)


def test_routines_nest_deeper_than_the_default_recursion_limit_allows(database: Client) -> None:
    database.execute(
        "CREATE FUNCTION depth(n int) RETURNS int LANGUAGE plpgsql"
        " AS $$ BEGIN IF n = 0 THEN RETURN 0; END IF; RETURN 1 + depth(n - 1); END $$"
    )
    levels = 486 if COMPILED else 80
    assert database.execute("SELECT depth($1)", [levels]).rows == [(levels,)]


def test_a_number_too_long_for_a_decimal_stays_text(database: Client) -> None:
    numbers = [str(2**128 + 5), "0.5"]
    assert database.query("SELECT unnest($1::text[])::numeric AS n", [numbers]).arrow()["n"].to_pylist() == numbers


def test_parameters_are_what_execute_takes(database: Client) -> None:
    for value in (None, True, -5, 2**40, 1.5, "a 'b' \\ c", b"\x00'", Decimal("1.50"), UUID(int=3), ["a", None]):
        wanted = database.execute("SELECT $1::text", [value]).rows
        assert database.query("SELECT $1::text AS a", [value]).arrow().column("a").to_pylist() == [wanted[0][0]], value


def test_a_table_of_arrow_is_loaded_whole_or_not_at_all(database: Client) -> None:
    database.execute("CREATE TABLE copy (LIKE sale INCLUDING ALL)")
    sales = database.query("SELECT * FROM sale").arrow()
    assert database.load("copy", sales.slice(3)) == 6
    with fails_with("23505"):
        database.load("public.copy", sales)
    assert database.load("copy", sales.slice(0, 3).select(["id", "amount"])) == 3
    assert database.execute("SELECT count(*), count(region), sum(amount) FROM copy").rows == [(9, 6, Decimal("11.25"))]


def test_errors_are_the_clients_own(database: Client) -> None:
    for sql, sqlstate in (("SELECT 1 / 0", "22012"), ("SELECT nothing", "42703"), ("SELECT $1", "42P02")):
        with fails_with(sqlstate):
            database.query(sql).arrow()
    with pytest.raises(DatabaseError, match="a single statement"):
        database.query("SELECT 1; SELECT 2")


def test_a_query_gives_a_frame_of_pandas(database: Client) -> None:
    pandas = pytest.importorskip("pandas")
    frame = database.query("SELECT id, paid, nullif(id, 2) AS some FROM sale WHERE id < 4 ORDER BY id").df()
    assert frame["some"].dtype == pandas.Int32Dtype()
    assert frame["paid"].dtype == pandas.BooleanDtype()
    assert frame["id"].tolist() == [1, 2, 3]
    database.execute("CREATE TABLE of_pandas (LIKE sale)")
    assert database.load("of_pandas", frame[["id", "paid"]][frame["id"] > 1]) == 2


def test_a_query_gives_a_frame_of_polars(database: Client) -> None:
    polars = pytest.importorskip("polars")
    frame = database.query("SELECT id, key, amount FROM sale WHERE id < 3 ORDER BY id").pl()
    assert frame.schema == {"id": polars.Int32, "key": polars.String, "amount": polars.Decimal(8, 2)}
    assert frame["key"].to_list() == [str(UUID(int=1)), str(UUID(int=2))]
    database.execute("CREATE TABLE of_polars (LIKE sale)")
    assert database.load("of_polars", frame) == 2


@pytest.mark.interpreted
@pytest.mark.parametrize(
    "step", ["shard.host.host.Host._look_whether_kept", "node.parts.Parts._make_member", "node.parts.Parts.start"]
)
def test_a_failed_start_closes_the_replicas_and_the_next_one_succeeds(tmp_path: Path, step: str) -> None:
    with patch(f"shardforge.{step}", side_effect=StorageError("planted")), pytest.raises(StorageError) as failed:
        shardforge.connect(tmp_path)
    for descriptor in Path("/proc/self/fd").glob("*"):
        with suppress(FileNotFoundError):  # another thread has just closed it
            assert tmp_path / "shards" not in descriptor.readlink().parents
    with shardforge.connect(tmp_path) as second:
        assert second.execute("SELECT 1").rows == [(1,)]
    assert failed.match("planted")  # until now, its traceback has kept the replicas from the collector


def test_a_directory_keeps_its_data(tmp_path: Path) -> None:
    with shardforge.connect(tmp_path / "data") as first:
        first.execute("CREATE TABLE note (id int PRIMARY KEY)")
        first.execute("INSERT INTO note VALUES (7)")
    with shardforge.connect(str(tmp_path / "data")) as second:
        assert second.query("SELECT * FROM note").arrow().to_pylist() == [{"id": 7}]
