"""A sparse scan finds what any scan finds, and never steps over many removed keys in one call."""

import random
from itertools import pairwise

import pytest

from shardforge.storage.damage import DamageError
from shardforge.storage.rocksdb import sparse
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.rocksdb.sparse import between

DIRECTIONS = pytest.mark.parametrize("reverse", [False, True])


@pytest.fixture
def engine(tmp_path):
    made = RocksEngine(tmp_path / "data", SharedMemory(8 << 20, 64 << 20))
    yield made
    made.close()


def remove(engine, keys):
    engine.write([(key, b"") for key in keys])
    engine.write([(key, None) for key in keys])


@DIRECTIONS
@pytest.mark.parametrize("seed", range(12))
def test_it_finds_what_a_plain_scan_finds(engine, monkeypatch, seed, reverse):
    monkeypatch.setattr(sparse, "REMOVED_MAX", 32)
    chance = random.Random(seed)
    prefixes = [b"i" + bytes(chance.choices(b"\x00\x01a\xff", k=chance.randrange(12))) for _ in range(5)]
    keys = [prefix + b"b" + n.to_bytes(3) for prefix in prefixes for n in range(chance.randrange(1, 1500))]
    remove(engine, keys)
    if seed % 2:
        engine.flush()
    engine.write([(key, key) for key in chance.sample(keys, chance.choice([0, 1, 10, 100]))])
    spans = [(b"i", b"j"), *(sorted(chance.sample(keys + prefixes, 2)) for _ in range(10))]
    for start, end in spans:
        assert list(engine.scan_sparse(start, end, reverse=reverse)) == list(engine.scan(start, end, reverse=reverse))


@DIRECTIONS
def test_others_have_a_turn_for_every_few_hundred_removed_keys(engine, monkeypatch, reverse):
    turns = []
    monkeypatch.setattr(sparse, "yield_point", lambda: turns.append(None))
    remove(engine, [b"i%08d" % n for n in range(50_000)])
    assert list(engine.scan_sparse(b"i", b"j", reverse=reverse)) == []
    fewest = 50_000 // sparse.REMOVED_MAX
    assert fewest < len(turns) < 15 * fewest


@DIRECTIONS
def test_it_gets_past_a_key_that_was_written_and_removed_very_often(engine, reverse):
    engine.write([(b"ia", b"first"), (b"iz", b"last")])
    for _ in range(3_000):
        remove(engine, [b"ihot"])
    assert sorted(engine.scan_sparse(b"i", b"j", reverse=reverse)) == [(b"ia", b"first"), (b"iz", b"last")]


@DIRECTIONS
def test_pairs_that_stay_are_found_once_while_others_write(engine, monkeypatch, reverse):
    chance, keys = random.Random(1), [b"i%08d" % n for n in range(20_000)]
    remove(engine, keys)
    staying = set(keys[::3_000])
    engine.write([(key, b"") for key in staying])
    others = [key for key in keys if key not in staying]
    writes = ((chance.choice(others), chance.choice([b"", None, None])) for _ in range(10**6))
    monkeypatch.setattr(sparse, "yield_point", lambda: engine.write([next(writes)]))
    found = [key for key, _ in engine.scan_sparse(b"i", b"j", reverse=reverse)]
    assert staying <= set(found)
    assert all((earlier > later) if reverse else (earlier < later) for earlier, later in pairwise(found))


@DIRECTIONS
def test_a_damaged_block_is_not_taken_for_the_end(tmp_path, reverse):
    shared = SharedMemory(8 << 20, 64 << 20)
    engine = RocksEngine(tmp_path / "data", shared, "none")
    engine.write([(b"i%08d" % n, bytes(100)) for n in range(5_000)])
    engine.flush()
    [file] = (tmp_path / "data").glob("*.sst")
    with file.open("r+b") as opened:
        opened.seek(200_000)
        opened.write(b"spoiled")
    with pytest.raises(DamageError):
        list(engine.scan_sparse(b"i", b"j", reverse=reverse))
    engine.close()


@pytest.mark.parametrize(("low", "high"), [(b"i", b"j"), (b"a\x00", b"a\x00\x01"), (b"a\xff", b"b"), (b"", b"\xff")])
def test_the_middle_lies_between(low, high):
    assert low < between(low, high) < high
