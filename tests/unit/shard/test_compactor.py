"""When a replica has its files rewritten after versions were collected, or spans were emptied."""

import random
from contextlib import closing
from types import SimpleNamespace

import pytest

from shardforge.adapters.clock import SystemClock
from shardforge.shard.replica.compaction import Compactor
from shardforge.storage.engine import DataFile
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.removed_keys import RemovedKeys
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from tests.three_nodes import until

MB = 1 << 20


@pytest.mark.parametrize(
    ("removed", "size", "expected"), [(8000, 9 * MB, True), (100, 9 * MB, False), (8000, 400 * MB, False)]
)
async def test_an_idle_shard_compacts_a_small_part_of_its_keys_only_where_that_is_cheap(removed, size, expected):
    async def run(call):
        return call()

    metrics = {"sst_bytes": size, "keys_estimate": 140_000}
    machine = SimpleNamespace(id=1, applied=1, figure=metrics.get, engine=MemoryEngine())
    context = SimpleNamespace(blocking=SimpleNamespace(run=run), clock=SystemClock())
    compactor = Compactor(machine, context, pytest.fail, pytest.fail)
    compactor.removed([b"v%d" % number for number in range(removed)])
    await compactor.tick(lacks_space=False)
    assert not compactor.busy, "the shard has just applied an entry"
    await compactor.tick(lacks_space=False)
    assert compactor.busy == expected
    await compactor.stop()


@pytest.mark.parametrize("is_dense", [False, True])
async def test_an_idle_shard_rewrites_only_the_files_that_are_dense_with_removed_keys(is_dense):
    async def run(call):
        return call()

    keys, compacted = [b"v%07d" % number for number in range(1_000_000)], []
    files = [DataFile(keys[first], keys[first + 9_999], 20 * MB) for first in range(0, len(keys), 10_000)]
    engine = MemoryEngine()
    engine = SimpleNamespace(
        removals=engine.removals,
        dead_spans=engine.dead_spans,
        data_files=lambda: [DataFile(b"a", keys[-1], MB), *files],
        compact=lambda *span: compacted.append(span),
    )
    metrics = {"sst_bytes": 2000 * MB, "keys_estimate": len(keys)}
    machine = SimpleNamespace(id=1, applied=0, figure=metrics.get, engine=engine)
    context = SimpleNamespace(blocking=SimpleNamespace(run=run), clock=SystemClock())
    compactor = Compactor(machine, context, pytest.fail, pytest.fail)
    compactor.removed(keys[::80])
    for first in range(30_000, 39_000, 100) if is_dense else ():
        compactor.removed(keys[first : first + 100])
    assert not compactor.has_caught_up
    await compactor.tick(lacks_space=False)
    await until(lambda: compactor.has_caught_up)
    assert compacted == [(keys[30_000], keys[39_999] + b"\0")] * is_dense


def test_a_file_of_removals_is_dense_without_a_sample() -> None:
    rows = [DataFile(b"%d" % number, b"%d9" % number, 20 * MB) for number in range(9)]
    spans, _ = RemovedKeys().take_dense([*rows, DataFile(b"31", b"32", MB, 20_000)], 4096)
    assert spans == [(b"31", b"32\0")]


async def test_emptied_spans_are_compacted_once_their_bytes_are_worth_it(tmp_path):
    async def run(call):
        compacted.extend([call.args] if getattr(call, "func", None) == engine.compact else [])
        return call()

    async def empty(*tables: int) -> list[int]:
        """Return the tables whose compaction follows."""
        spans = [(b"v%02d" % table, b"v%02d" % (table + 1)) for table in tables]
        for span in spans:
            engine.delete_span(*span)
        compactor.cleared(spans)
        return await done()

    async def done() -> list[int]:
        await until(lambda: not compactor.busy)
        found, compacted[:] = [int(start[1:]) for start, _ in compacted], []
        return found

    compacted, chance = [], random.Random(1)
    with closing(RocksEngine(tmp_path / "data", SharedMemory(1 << 20, 16 << 20))) as engine:
        engine.write(
            [(b"v%02d-%03d" % (table, row), chance.randbytes(1000)) for table in range(20) for row in range(100)]
        )
        engine.flush()
        size = engine.approximate_size()
        machine = SimpleNamespace(id=1, applied=1, engine=engine, size_bytes=size)
        context = SimpleNamespace(blocking=SimpleNamespace(run=run), clock=SystemClock())
        compactor = Compactor(machine, context, pytest.fail, pytest.fail)
        await compactor.tick(lacks_space=False)  # the first one looks for files in which nothing counts
        assert await empty(3, 40) == []
        assert engine._flushed == engine._cleared
        assert await empty(5) == []
        assert await empty(7) == [3, 5, 7]
        assert engine.approximate_size() < 0.9 * size
        assert await empty(9) == []
        await compactor.tick(lacks_space=False)
        assert await done() == []
        await compactor.tick(lacks_space=True)
        assert await done() == [9]


@pytest.mark.parametrize(("how", "shrinks"), [("spans", True), ("keys", True), ("little", False)])
async def test_the_space_of_what_was_removed_comes_back_after_a_restart(tmp_path, how, shrinks):
    async def run(call):
        return call()

    chance, keys = random.Random(1), [b"v%02d-%03d" % (table, row) for table in range(20) for row in range(100)]
    with closing(RocksEngine(tmp_path / "data", SharedMemory(1 << 20, 16 << 20))) as engine:
        engine.write([(key, chance.randbytes(1000)) for key in keys])
        engine.compact(b"", b"\xff")
        for table in {"spans": (3, 5, 7, 9, 11), "little": (3,)}.get(how, ()):
            engine.delete_span(b"v%02d" % table, b"v%02d" % (table + 1))
        engine.write([(b"a", b"1"), *[(key, None) for key in keys[::2] if how == "keys"], (keys[-1], b"")])
        engine.flush()
    with closing(RocksEngine(tmp_path / "data", SharedMemory(1 << 20, 16 << 20))) as engine:
        size = engine.statistics()["sst_bytes"]
        machine = SimpleNamespace(id=1, applied=1, engine=engine, size_bytes=size, figure=engine.figure)
        context = SimpleNamespace(blocking=SimpleNamespace(run=run), clock=SystemClock())
        compactor = Compactor(machine, context, pytest.fail, pytest.fail)
        for _ in range(2):
            await compactor.tick(lacks_space=False)
            await until(lambda: not compactor.busy)
        assert (engine.statistics()["sst_bytes"] < 0.8 * size) == shrinks
