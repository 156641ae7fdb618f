"""Keys and files of many rows at once are what rows get one by one."""

from __future__ import annotations

import random
import subprocess
import sys
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
from msgspec.structs import replace

from shardforge.ids import TableId
from shardforge.sql.bulk import runs, seen
from shardforge.sql.bulk.entries import EntryMaker
from shardforge.sql.bulk.messages import MadeFile, Twice
from shardforge.sql.bulk.runs import Runs
from shardforge.sql.bulk.terms import TermMaker
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.table_parts import Sharding
from shardforge.sql.execute.dml.rowwriter import RowWriter
from shardforge.sql.types import oids
from shardforge.sql.types.collation.orders import recorded
from shardforge.sql.types.collation.weights import WEIGHTS
from shardforge.storage import mvcc
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.rows.rowblocks import BlockReader
from shardforge.storage.rows.rowblocks import rows_of as stored_rows
from shardforge.storage.sst.writer import read_pairs
from tests.unit.storage.test_rowblocks import rows_of

TYPES = [oids.INT4, oids.TEXT, oids.INT8, oids.BPCHAR, oids.NUMERIC, oids.DATE, oids.UUID, oids.FLOAT8, oids.BYTEA]


def index(number: int, *columns: IndexColumn, unique: bool = False, primary: bool = False) -> Index:
    return Index(TableId(100 + number), f"i{number}", number, columns, unique=unique, primary=primary)


def table_of(sharding: Sharding, order: str = "") -> Table:
    columns = tuple(Column(number, f"c{number}", oid) for number, oid in enumerate(TYPES, 1))
    indexes = (
        index(1, IndexColumn(1), IndexColumn(2, order=order), unique=True, primary=True),
        index(120, IndexColumn(3), unique=True),
        index(121, IndexColumn(4, descending=True, order=order), IndexColumn(3, descending=True)),
        index(122, IndexColumn(5, nulls_first=True), IndexColumn(1), IndexColumn(2, order=order)),
        index(123, IndexColumn(6), IndexColumn(7), IndexColumn(2), unique=True),
        index(124, IndexColumn(8), IndexColumn(9)),
        replace(index(125, IndexColumn(4, order=order), unique=True), nulls_not_distinct=True),
    )
    layout = tuple((column.id, column.type_oid) for column in columns)
    return Table(TableId(77), "t", 2200, columns, indexes, sharding, (layout,), storage_id=4711)


@pytest.mark.parametrize("nulls", [0.0, 0.3])
@pytest.mark.parametrize("kind", ["range", "hash", "colocated"])
@pytest.mark.parametrize("order", ["", WEIGHTS, "de"])
def test_keys_of_whole_columns(kind: str, nulls: float, order: str) -> None:
    table = table_of(Sharding(kind, (1,) if kind == "colocated" else ()), recorded(order))
    writer = RowWriter(table)
    rows = rows_of([oids.TEXT if t == oids.BPCHAR else t for t in TYPES], 60, 5, nulls)
    block = BlockReader(table.layouts, {}).read(stored_rows([writer.encode(row) for row in rows]))
    found, unique = EntryMaker(table, table.indexes[0]).keys(block, len(rows))
    assert found.to_pylist() == [writer.row_key(row) for row in rows]
    assert unique is None
    for entries in writer.indexes:
        expected = [entries.entry(row, None) for row in rows]
        found, unique = EntryMaker(table, entries.index).keys(block, len(rows))
        assert found.to_pylist() == [entry.key for entry in expected if entry], entries.index.name
        masked = [True] * len(rows) if unique is None else unique.tolist()
        assert masked == [entry.unique for entry in expected if entry]


def gathered(folder: Path, *blocks: list[int], plain: bool = True) -> tuple[Runs, list[MadeFile]]:
    folder.mkdir(exist_ok=True)
    made = Runs(folder, "t", plain=plain)
    files = []
    for block in blocks:
        made.add(pa.array([b"k%05d" % n for n in block]), pa.array([b"row %d" % n for n in block]), None)
        made.sort()
        files += made.write(9, [b"k00100", b"k00500"])
        made.clear()
    return made, files


@pytest.mark.parametrize("plain", [True, False])
def test_files_are_sorted_and_cut_where_shards_are(tmp_path: Path, plain: bool) -> None:
    numbers = list(range(1000))
    random.Random(3).shuffle(numbers)
    made, files = gathered(tmp_path, numbers[:600], numbers[600:], plain=plain)
    assert made.seen.twice() is None
    engine = MemoryEngine()
    for file in files:
        assert not any(file.first < boundary <= file.last for boundary in (b"k00100", b"k00500"))
        engine.ingest([Path(file.path).read_bytes()])
    assert [row for _, _, row in mvcc.scan(engine, b"k", b"l", 9)] == [b"row %d" % n for n in range(1000)]
    assert not list(mvcc.scan(engine, b"k", b"l", 8))


def test_a_run_that_is_too_long_for_a_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runs, "FILE_BYTES_MAX", 1)
    monkeypatch.setattr(runs, "PAIRS_AT_ONCE", 1000)
    _, files = gathered(tmp_path, list(range(5000)), plain=False)
    assert len(files) > 1
    assert sum(len(read_pairs(Path(file.path).read_bytes())) for file in files) == 5000


@pytest.mark.parametrize("at_once", [7, 1 << 20])
def test_the_earliest_key_that_comes_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, at_once: int) -> None:
    monkeypatch.setattr(seen, "HASHES_AT_ONCE", at_once)
    made, _ = gathered(tmp_path / "a", [5, 1, 9, 12], [3, 20, 9, 1], [30, 3])
    assert made.seen.twice() == Twice(2, 6)
    made, _ = gathered(tmp_path / "b", [1, 2, 3], [10, 7, 10, 7], [30])
    assert made.seen.doubtful
    assert made.seen.twice() == Twice(3, 5)
    made, _ = gathered(tmp_path / "c", [1, 2, 3], [4, 6, 5], [30, 31])
    assert made.seen.twice() is None


def test_keys_of_two_workers(tmp_path: Path) -> None:
    one, _ = gathered(tmp_path / "a", [5, 1, 9], [20, 30])
    other, _ = gathered(tmp_path / "b", [40, 41], [60, 50])
    third, _ = gathered(tmp_path / "c", [15], [30, 70])
    assert one.seen.twice([other.seen.told()]) is None
    assert one.seen.twice([other.seen.told(), third.seen.told()]) is not None


@pytest.mark.parametrize("width", [1, 9, 20, 40, 0])
def test_any_keys_are_sorted(tmp_path: Path, width: int) -> None:
    """`width` 0: of any length."""
    choice = random.Random(width)
    keys = [bytes(choice.choice(b"\0\1ab\xff") for _ in range(width or choice.randint(0, 12))) for _ in range(500)]
    keys = [b"same" + key + b"end" for key in keys]
    made = Runs(tmp_path, "t", plain=True)
    made.add(pa.array(keys), pa.array(keys), np.zeros(len(keys), np.bool_))
    assert made.sort() == (min(keys), max(keys))
    [found] = made._keys
    assert found.to_pylist() == sorted(keys)


def test_keys_that_may_come_again_do_not_count(tmp_path: Path) -> None:
    made = Runs(tmp_path, "t", plain=True)
    for keys, unique in (([b"a", b"b"], [True, False]), ([b"b"], [False]), ([b"x", b"a"], [False, True])):
        made.add(pa.array(keys), pa.array(keys), np.array(unique))
        made.sort()
        made.clear()
    assert made.seen.twice() == Twice(0, 4)


@pytest.mark.parametrize("kind", ["range", "hash", "colocated"])
def test_entries_of_inverted_indexes(kind: str) -> None:
    terms = IndexColumn(2, type_oid=oids.TEXT, operator_class="gin_trgm_ops")
    inverted = replace(index(126, terms, IndexColumn(3, type_oid=oids.INT8)), method="gin")
    table = table_of(Sharding(kind, (1,) if kind == "colocated" else ()))
    table = replace(table, indexes=(table.indexes[0], inverted))
    writer = RowWriter(table)
    rows = [
        row for row in rows_of([oids.TEXT if t == oids.BPCHAR else t for t in TYPES], 60, 5, 0.3) if None not in row[:2]
    ]
    block = BlockReader(table.layouts, {}).read(stored_rows([writer.encode(row) for row in rows]))
    row_keys = pa.array([writer.row_key(row) for row in rows], pa.binary())
    keys, values, unique = TermMaker(table, inverted).entries(block, row_keys)
    expected = [(entry.key, writer.row_key(row)) for row in rows for entry in writer.indexes[0].entries(row, None)]
    assert sorted(zip(keys.to_pylist(), values.to_pylist(), strict=True)) == sorted(expected)
    assert not unique.any()


def test_the_node_itself_loads_neither_numpy_nor_pyarrow_for_bulk_work() -> None:
    """It would stand still for a quarter of a second, on a busy machine for an election's time."""
    modules = "shardforge.sql.copy.bulk, shardforge.sql.ddl.backfill.by_workers"
    program = f"import sys, {modules}; sys.exit(bool({{'numpy', 'pyarrow'}} & set(sys.modules)))"
    subprocess.run([sys.executable, "-c", program], check=True)
