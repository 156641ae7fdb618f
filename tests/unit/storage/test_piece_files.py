"""The pieces of a sorted file lie beside RocksDB's files, read like any value, and leave nothing behind."""

from __future__ import annotations

import random
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Pair
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.rocksdb.piece_files import SIZE_MIN
from shardforge.storage.sst.writer import TableWriter

MEMORY = SharedMemory(8 << 20, 64 << 20)
ROWS = [(b"v%05d" % number, random.Random(number).randbytes(200)) for number in range(1000)]


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[RocksEngine]:
    made = RocksEngine(tmp_path / "data", MEMORY)
    yield made
    made.close()


@pytest.fixture
def pieces(tmp_path: Path) -> list[Pair]:
    writer = TableWriter(tmp_path / "table")
    writer.add(*zip(*ROWS, strict=True))
    writer.finish()
    data = (tmp_path / "table").read_bytes()
    starts = enumerate(range(0, len(data), SIZE_MIN))
    return [(mvcc.put_piece(b"name", number, None)[0], data[at : at + SIZE_MIN]) for number, at in starts]


def send(engine: RocksEngine, pieces: list[Pair]) -> None:
    for piece in pieces:
        engine.write([piece])


def link(engine: RocksEngine, pieces: list[Pair]) -> None:
    engine.link([key for key, _ in pieces])
    engine.write([(key, None) for key, _ in pieces])


def files(engine: RocksEngine) -> list[Path]:
    return list(engine.path.glob("*.pieces"))


def test_a_file_is_linked_without_a_copy_and_leaves_no_dead_bytes(engine: RocksEngine, pieces: list[Pair]) -> None:
    send(engine, pieces)
    engine.flush()
    assert engine.approximate_size() < 10_000
    assert list(engine.scan(b"", b"v")) == list(engine.snapshot().scan(b"f", b"g")) == pieces
    assert engine.get_many([key for key, _ in pieces]) == [piece for _, piece in pieces]
    [file] = files(engine)
    inode, size = file.stat().st_ino, file.stat().st_size
    link(engine, pieces)
    assert inode in [table.stat().st_ino for table in engine.path.glob("*.sst")]
    engine.flush()
    assert not files(engine)
    assert list(engine.scan(b"", b"z")) == ROWS
    assert engine.approximate_size() == pytest.approx(size, rel=0.05)


def test_a_snapshot_keeps_its_pieces_until_it_ends(engine: RocksEngine, pieces: list[Pair]) -> None:
    other = [(key.replace(b"name", b"more"), piece) for key, piece in pieces]
    send(engine, [*other, *pieces])
    before = engine.snapshot()
    for some in (pieces, other):
        link(engine, some)
        engine.flush()
    assert list(before.scan(b"f", b"g")) == [*other, *pieces]
    before.close()
    engine.flush()
    assert not files(engine)


@pytest.mark.parametrize("flushed", [1, 3, 4])
def test_what_a_crash_leaves_is_linked_by_the_replay(engine: RocksEngine, pieces: list[Pair], flushed: int) -> None:
    send(engine, pieces[:flushed])
    engine.flush()
    send(engine, pieces[flushed:])
    link(engine, pieces)
    again = RocksEngine(shutil.copytree(engine.path, engine.path.with_name("crashed")), MEMORY)
    send(again, pieces[flushed:])
    link(again, pieces)
    again.flush()
    assert list(again.scan(b"", b"z")) == ROWS
    assert not files(again)
    again.close()


def test_a_checkpoint_has_the_pieces(engine: RocksEngine, pieces: list[Pair], tmp_path: Path) -> None:
    send(engine, pieces[:2])
    engine.checkpoint(tmp_path / "copy")
    copy = RocksEngine(tmp_path / "copy", MEMORY)
    for one in (engine, copy):
        send(one, pieces[2:])
        link(one, pieces)
        one.flush()
        assert list(one.scan(b"", b"z")) == ROWS
    copy.close()


def test_a_damaged_piece_is_noticed(engine: RocksEngine, pieces: list[Pair]) -> None:
    send(engine, pieces)
    with files(engine)[0].open("r+b") as file:
        file.write(b"damage")
    with pytest.raises(DamageError, match=r"\.pieces"):
        engine.get(pieces[0][0])
