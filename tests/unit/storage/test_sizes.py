"""Where an engine's bytes lie is told by its files, without what was removed."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from shardforge.cluster.splitpoint import Survey, choose
from shardforge.scheduler import sliced
from shardforge.storage import mvcc
from shardforge.storage.engine import Compression
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory

MEMORY = SharedMemory(8 << 20, 64 << 20)
ROWS = 4000


def key_of(number: int) -> bytes:
    return b"r" + number.to_bytes(4)


def fill(engine: RocksEngine, numbers: range, size: int) -> None:
    draw = random.Random(numbers.start)
    engine.write([mvcc.put_version(key_of(number), 1, draw.randbytes(size)) for number in numbers])
    engine.flush()


def surveyed(engine: RocksEngine) -> tuple[int, int]:
    """The bytes that count, and the row at which they balance."""
    survey = Survey(engine.approximate_size())
    for key, size in engine.weights(b"v", b"w") or ():
        survey.add(mvcc.key_of(key), size)
    at = choose(survey.candidates, survey.total, b"", b"t")
    assert at is not None
    return survey.total, int.from_bytes(at[1:].ljust(4, b"\0"))


@pytest.mark.parametrize("compression", ["lz4", "zstd", "snappy", "none"])
def test_overlapping_files_are_cut_where_their_bytes_balance(tmp_path: Path, compression: Compression) -> None:
    engine = RocksEngine(tmp_path / "data", MEMORY, compression)
    fill(engine, range(0, ROWS, 2), 500)
    fill(engine, range(1, ROWS // 2, 2), 2000)
    assert surveyed(engine) == pytest.approx((3_000_000, 1200), rel=0.1)
    engine.close()


@pytest.mark.interpreted
def test_large_values_count_where_their_keys_are(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sliced, "PIECE", 20_000)
    engine = RocksEngine(tmp_path / "data", MEMORY)
    fill(engine, range(1000), 100)
    fill(engine, range(1000, 1020), 100_000)
    total, at = surveyed(engine)
    assert total == pytest.approx(2_100_000, rel=0.1)
    assert 1008 <= at <= 1011
    engine.delete_span(b"v", b"w")
    engine.compact(b"v", b"w")
    assert engine.approximate_size() < 20_000
    engine.close()


def test_what_was_removed_does_not_count_and_its_files_are_found(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "data", MEMORY)
    fill(engine, range(ROWS // 2), 500)
    fill(engine, range(ROWS // 2, ROWS), 500)
    assert not engine.dead_spans()
    engine.delete_span(*mvcc.versions_of(b"", key_of(ROWS // 2)))
    engine.flush()
    assert surveyed(engine) == pytest.approx((1_000_000, 3000), rel=0.1)
    for span in engine.dead_spans():
        engine.compact(*span)
    assert engine.approximate_size() == pytest.approx(1_000_000, rel=0.1)
    engine.close()
