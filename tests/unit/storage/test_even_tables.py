"""Files of pairs of one size are as good as those that RocksDB writes."""

from __future__ import annotations

import random
from pathlib import Path

import pyarrow as pa
import pytest

from shardforge.storage.engine import Pair
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.sst.even_tables import write_even
from shardforge.storage.sst.reader import Table

MEMORY = SharedMemory(64 << 20, 8 << 20)


def made(path: Path, pick: random.Random, place: bytes, size_max: int = 1 << 30) -> list[Pair]:
    """The pairs of a new file, whose keys begin with some byte."""
    width, length = pick.choice((2, 8, 20, 130, 400)), pick.choice((1, 20, 127, 128, 3000, 20_000))
    count = pick.choice((1, 2, 15, 16, 17, 1000)) if length < 3000 else pick.choice((1, 40))
    before = place * max(width - pick.choice((1, 2, 8)), 1)
    keys = sorted({before + pick.randbytes(width - len(before)) for _ in range(count)})
    values = [pick.randbytes(length) if pick.random() < 0.5 else b"x" * length for _ in keys]
    done = write_even(path, pa.array(keys), pa.array(values), (b"v", b"behind"), size_max)
    assert 0 < done <= len(keys)
    return [(b"v" + key + b"behind", value) for key, value in zip(keys[:done], values, strict=False)]


@pytest.mark.parametrize("seed", range(8))
def test_rocksdb_reads_and_rewrites_them(tmp_path: Path, seed: int) -> None:
    """Many files in one cache: their blocks must not be taken for one another's."""
    pick = random.Random(seed)
    engine = RocksEngine(tmp_path / "data", MEMORY)
    pairs: list[Pair] = []
    for place in range(12):
        pairs += made(tmp_path / "file", pick, bytes((place,)))
        engine.ingest([(tmp_path / "file").read_bytes()])
        for key, value in pick.sample(pairs, min(len(pairs), 50)):
            assert engine.get(key) == value
    assert list(engine.scan(b"", b"w")) == pairs
    for check in engine.checks():
        while check(1 << 20)[1]:
            pass
    assert engine.damage is None
    engine.write([(key, b"newer") for key, _ in pairs[::3]])
    engine.compact(b"", b"w")
    assert list(engine.scan(b"", b"w")) == [
        (key, value if at % 3 else b"newer") for at, (key, value) in enumerate(pairs)
    ]
    engine.close()


def test_what_is_noted_of_a_file(tmp_path: Path) -> None:
    """RocksDB counts what it reads when it rewrites a file."""
    pairs = made(tmp_path / "file", random.Random(0), b"a")
    noted = Table(tmp_path / "file").properties()
    assert noted[b"rocksdb.external_sst_file.version"] == b"\x02\0\0\0"
    made(tmp_path / "other", random.Random(0), b"a")
    assert (
        noted[b"rocksdb.creating.session.identity"]
        != Table(tmp_path / "other").properties()[b"rocksdb.creating.session.identity"]
    )
    assert sum(len(found.keys) for found in Table(tmp_path / "file").pairs(b"", b"w")) == len(pairs)


def test_a_long_run_is_several_files(tmp_path: Path) -> None:
    keys = pa.array([b"%06d" % number for number in range(200_000)])
    done = write_even(tmp_path / "file", keys, keys, (b"v", b""), 1000)
    assert 0 < done < 200_000
    assert (tmp_path / "file").stat().st_size > 0


def test_pairs_of_several_sizes_are_not_for_it(tmp_path: Path) -> None:
    assert write_even(tmp_path / "file", pa.array([b"a", b"bc"]), pa.array([b"1", b"2"]), (b"", b""), 1000) == 0
    assert write_even(tmp_path / "file", pa.array([b"a", b"b"]), pa.array([b"1", b"23"]), (b"", b""), 1000) == 0
    assert not (tmp_path / "file").exists()
