"""Sorted files: both engines take both kinds, at once, and keep them in a crash."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from shardforge.storage.engine import Engine
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.sst.writer import TableWriter, plain_pairs

KEYS = [b"k%04d" % n for n in range(3000)]
VALUES = [b"value %d" % n for n in range(3000)]


def table(path: Path) -> bytes:
    writer = TableWriter(path)
    writer.add(KEYS[:1000], VALUES[:1000])
    writer.add(KEYS[1000:], VALUES[1000:])
    writer.finish()
    return path.read_bytes()


@pytest.fixture(params=["plain", "table"])
def file(request: pytest.FixtureRequest, tmp_path: Path) -> list[bytes]:
    data = plain_pairs(KEYS, VALUES) if request.param == "plain" else table(tmp_path / "table")
    return [data[at : at + 10_000] for at in range(0, len(data), 10_000)]


@pytest.fixture(params=["memory", "rocksdb"])
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Engine]:
    rocks = request.param == "rocksdb"
    engine = RocksEngine(tmp_path / "data", SharedMemory(8 << 20, 8 << 20)) if rocks else MemoryEngine()
    yield engine
    engine.close()


def test_a_file_is_there_at_once_and_snapshots_from_before_do_not_see_it(engine: Engine, file: list[bytes]) -> None:
    engine.write([(b"k0005+", b"between"), (b"z", b"behind")])
    assert engine.first(b"k0006", b"k0007") is None  # a cursor over the present state is kept
    before, begun = engine.snapshot(), engine.scan(b"k", b"l")
    engine.ingest(file)
    assert engine.first(b"k0006", b"k0007") == (b"k0006", b"value 6")
    assert len(list(engine.scan(b"k", b"l"))) == 3001
    assert [key for key, _ in begun] == [key for key, _ in before.scan(b"k", b"l")] == [b"k0005+"]
    before.close()
    engine.write([(KEYS[7], None)])
    assert engine.get(KEYS[7]) is None


def test_linking_again_changes_nothing(engine: Engine, file: list[bytes]) -> None:
    engine.ingest(file)
    engine.ingest(file)
    assert list(engine.scan(b"", b"\xff")) == list(zip(KEYS, VALUES, strict=True))


def test_a_crash_keeps_a_file_whatever_else_it_loses(tmp_path: Path) -> None:
    engine = MemoryEngine()
    engine.write([(b"a", b"lost")])
    engine.ingest([plain_pairs(KEYS, VALUES)])
    assert [key for key, _ in engine.crash().scan(b"", b"\xff")] == KEYS

    data = tmp_path / "data"
    program = f"""
import os, pathlib
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
engine = RocksEngine(pathlib.Path({str(data)!r}), SharedMemory(8 << 20, 8 << 20))
engine.write([(b"a", b"lost")])
engine.ingest([pathlib.Path({str(tmp_path / "file")!r}).read_bytes()])
os._exit(0)
"""
    (tmp_path / "file").write_bytes(table(tmp_path / "table"))
    subprocess.run([sys.executable, "-c", program], check=True)
    found = RocksEngine(data, SharedMemory(8 << 20, 8 << 20))
    assert [key for key, _ in found.scan(b"", b"\xff")] == KEYS
    found.close()
