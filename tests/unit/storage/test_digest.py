"""The digest of an engine follows from its pairs alone, whether it is computed from blocks or from pairs."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from shardforge.storage import mvcc
from shardforge.storage.digest import Digester, Summary, summarize_checkpoint
from shardforge.storage.engine import Pair
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory


def summary_of(pairs: list[Pair]) -> Summary:
    digester = Digester()
    digester.add(pairs)
    return digester.summary()


@pytest.mark.parametrize("history", ["loaded", "interleaved", "changed", "emptied", "large"])
def test_blocks_give_the_digest_of_the_pairs(tmp_path: Path, history: str) -> None:
    draw, engine = random.Random(1), RocksEngine(tmp_path / "data", SharedMemory(8 << 20, 64 << 20))
    rows = [(b"v%d" % number, draw.randbytes(draw.choice((0, 5, 13, 200)))) for number in range(4000)]
    engine.write([(b"a", b"applied"), mvcc.put_piece(b"x", 0, draw.randbytes(70_000))])
    for part in [rows[::2], rows[1::2]] if history == "interleaved" else [rows]:
        engine.write(part)
        engine.flush()
    if history == "changed":
        engine.write([(b"v17", None), (b"v3000", b"other")])
    elif history == "emptied":
        engine.delete_span(b"v2", b"v3")
    elif history == "large":
        engine.write([(b"v25", draw.randbytes(2 << 20))])
    expected = summary_of(list(engine.scan(b"", b"\xff")))
    engine.checkpoint(tmp_path / "copy")
    engine.close()
    assert summarize_checkpoint(tmp_path / "copy") == expected


def test_the_borders_between_keys_and_values_count() -> None:
    variants = [
        [(b"ab", b"cd"), (b"e", b"f")],
        [(b"a", b"cd"), (b"be", b"f")],
        [(b"ab", b"c"), (b"e", b"df")],
        [(b"ab", b"cd"), (b"e", b"g")],
        [(b"ab", b"cd"), (b"f", b"f")],
    ]
    assert len({summary_of(pairs).digest for pairs in variants}) == len(variants)
