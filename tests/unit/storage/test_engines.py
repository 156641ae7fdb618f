"""Both engines do the same; each loses only what its flush did not cover."""

import gc
import math
import random
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from shardforge.errors import StorageError
from shardforge.scheduler import sliced
from shardforge.storage import mvcc
from shardforge.storage.batches import Versions, pairs_of
from shardforge.storage.engine import Engine, EngineClosedError, Outline
from shardforge.storage.files import NoSpaceError
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.large_values import is_stub
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.rocksdb.piece_files import PieceFiles
from shardforge.storage.rocksdb.waits import LEVEL0_FILES_MAX
from shardforge.storage.sst.writer import plain_pairs
from tests.paths import ROOT

Open = Callable[[Path], Engine]


def open_memory(path: Path) -> Engine:
    return MemoryEngine.from_checkpoint(path) if path.exists() else MemoryEngine()


@pytest.fixture(scope="module")
def shared() -> SharedMemory:
    return SharedMemory(8 << 20, 8 << 20)


@pytest.fixture(params=["memory", "rocksdb", pytest.param("pieces", marks=pytest.mark.interpreted)])
def open_engine(
    request: pytest.FixtureRequest, shared: SharedMemory, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Open]:
    """As "pieces", a value of a few bytes is a large one."""
    opened: list[Engine] = []
    if request.param == "pieces":
        monkeypatch.setattr(sliced, "PIECE", 4)

    def open_one(path: Path) -> Engine:
        engine = open_memory(path) if request.param == "memory" else RocksEngine(path, shared)
        opened.append(engine)
        return engine

    yield open_one
    for engine in opened:
        engine.close()


@pytest.fixture
def engine(open_engine: Open, tmp_path: Path) -> Engine:
    return open_engine(tmp_path / "data")


def put(engine: Engine, *keys: bytes) -> None:
    engine.write([(key, b"value of " + key) for key in keys])


def keys_of(pairs: Any) -> list[bytes]:
    return [key for key, _ in pairs]


def test_gets(engine: Engine) -> None:
    put(engine, b"a", b"c")
    assert engine.get(b"a") == b"value of a"
    assert engine.get(b"b") is None
    assert engine.get_many([b"c", b"b", b"a", b"c"]) == [
        b"value of c",
        None,
        b"value of a",
        b"value of c",
    ]
    assert engine.get_many([]) == []


def test_a_batch_is_applied_in_order(engine: Engine) -> None:
    engine.write([(b"a", b"1"), (b"a", None), (b"b", b"1"), (b"b", b"2"), (b"c", None), (b"d", b"")])
    assert list(engine.scan(b"", b"z")) == [(b"b", b"2"), (b"d", b"")]
    engine.write([])


@pytest.mark.parametrize("count", [0, 1, 2, 3, 8, 9, 10, 11, 42, 1000])
def test_scans_of_any_length_both_ways(engine: Engine, count: int) -> None:
    every = [b"k%04d" % n for n in range(count)]
    put(engine, b"j", *every, b"l")
    assert keys_of(engine.scan(b"k", b"l")) == every
    assert keys_of(engine.scan(b"k", b"l", reverse=True)) == every[::-1]
    assert keys_of(engine.scan(b"", b"\xff", reverse=True)) == [b"l", *every[::-1], b"j"]
    middle = every[count // 3 : count // 2]
    if middle:
        start, end = middle[0], every[count // 2]
        assert keys_of(engine.scan(start, end)) == middle
        assert keys_of(engine.scan(start, end, reverse=True)) == middle[::-1]


def test_spans_are_half_open(engine: Engine) -> None:
    put(engine, b"a", b"b", b"c")
    assert keys_of(engine.scan(b"a", b"c")) == [b"a", b"b"]
    assert keys_of(engine.scan(b"a", b"c", reverse=True)) == [b"b", b"a"]
    assert keys_of(engine.scan(b"b", b"b")) == []
    assert keys_of(engine.scan(b"c", b"a")) == []
    assert engine.first(b"a\x00", b"c") == (b"b", b"value of b")
    assert engine.first(b"b\x00", b"c") is None
    assert engine.first(b"d", b"e") is None


def test_a_snapshot_does_not_change(engine: Engine) -> None:
    put(engine, *[b"k%03d" % n for n in range(600)])
    snapshot = engine.snapshot()
    started = engine.scan(b"k", b"l")
    engine.write([(b"k%03d" % n, None) for n in range(0, 600, 2)])
    put(engine, b"k0005", b"new", b"k999")
    engine.write([(b"k001", b"changed")])
    before = [b"k%03d" % n for n in range(600)]
    assert keys_of(snapshot.scan(b"", b"z")) == before
    assert keys_of(snapshot.scan(b"", b"z", reverse=True)) == before[::-1]
    assert snapshot.get(b"k000") == b"value of k000"
    assert snapshot.get(b"k001") == b"value of k001"
    assert snapshot.get(b"new") is None
    assert snapshot.first(b"k0000", b"l") == (b"k001", b"value of k001")
    assert keys_of(started) == before
    assert engine.get(b"k000") is None
    assert len(keys_of(engine.scan(b"k", b"l"))) == 302
    snapshot.close()


def test_who_reads_what_is_closed_is_told_to_try_again(engine: Engine) -> None:
    put(engine, *[b"k%03d" % n for n in range(900)])
    engine.flush()
    snapshot, begun = engine.snapshot(), engine.scan(b"k", b"l")
    assert next(begun)[0] == b"k000"
    engine.close()
    reads: list[Callable[[], Any]] = [
        lambda: engine.get(b"k000"),
        lambda: engine.get_many([b"k000"]),
        lambda: engine.first(b"k", b"l"),
        lambda: list(engine.scan(b"k", b"l")),
        lambda: list(engine.scan(b"k", b"l", reverse=True)),
        engine.snapshot,
    ]
    for read in reads:
        with pytest.raises(EngineClosedError) as caught:
            read()
        assert caught.value.sqlstate == "40001"
        assert caught.value.hint
    assert len(keys_of(snapshot.scan(b"k", b"l"))) == 900
    try:
        assert len(keys_of(begun)) == 899
    except EngineClosedError:
        assert isinstance(engine, RocksEngine), "it cannot tell whether there was more"


def test_writes_during_a_scan_do_not_show_in_it(engine: Engine) -> None:
    put(engine, *[b"k%03d" % n for n in range(900)])
    seen = []
    for key, _ in engine.scan(b"k", b"l"):
        seen.append(key)
        engine.write([(key, None), (key + b"x", b"")])
    assert seen == [b"k%03d" % n for n in range(900)]


def test_first_shows_every_change_at_once(engine: Engine) -> None:
    """Iterators are kept between looks: none may show what a write, however made, has changed since."""
    draw = random.Random(7)
    present: dict[bytes, bytes] = {}
    for step in range(3000):
        key = b"k%03d" % draw.randrange(400)
        match draw.randrange(100):
            case 0:
                engine.flush()
            case 1:
                engine.compact(b"", b"\xff")
            case 2:
                low, high = sorted((key, b"k%03d" % draw.randrange(400)))
                engine.delete_span(low, high)
                present = {at: v for at, v in present.items() if not low <= at < high}
            case number if number < 20:
                engine.write([(key, b"%d" % step), (b"j", None), (b"l", b"%d" % step)])
                present[key] = present[b"l"] = b"%d" % step
            case number if number < 40:  # many at a time: a look for what is behind them walks far
                gone = [b"k%03d" % n for n in range(draw.randrange(300), 400)]
                engine.write([(at, None) for at in gone])
                present = {at: v for at, v in present.items() if at not in set(gone)}
            case _:
                end = b"k%03d" % draw.randrange(400) if draw.random() < 0.5 else b"z"
                expected = min([pair for pair in present.items() if key <= pair[0] < end], default=None)
                assert engine.first(key, end) == expected


def test_first_shows_other_threads_writes(engine: Engine) -> None:
    """A look that begins after a write has returned shows it, while that thread writes on."""
    written = [0]

    def write() -> None:
        for number in range(1, 2001):
            engine.write([(b"key", b"%d" % number)])
            written[0] = number

    engine.write([(b"key", b"0")])
    thread = threading.Thread(target=write)
    thread.start()
    while thread.is_alive():
        before = written[0]
        found = engine.first(b"k", b"l")
        assert found is not None
        assert int(found[1]) >= before
    thread.join()
    assert engine.first(b"k", b"l") == (b"key", b"2000")


def test_delete_span(engine: Engine) -> None:
    put(engine, b"a", b"b", b"bb", b"c")
    engine.delete_span(b"b", b"c")
    assert keys_of(engine.scan(b"", b"z")) == [b"a", b"c"]
    put(engine, b"b")
    assert keys_of(engine.scan(b"", b"z")) == [b"a", b"b", b"c"]
    engine.compact(b"", b"z")
    assert engine.get(b"bb") is None


def test_a_checkpoint_is_an_independent_copy(engine: Engine, open_engine: Open, tmp_path: Path) -> None:
    put(engine, b"a", b"b")
    engine.checkpoint(tmp_path / "copy")
    engine.write([(b"a", None), (b"c", b"")])
    copy = open_engine(tmp_path / "copy")
    assert keys_of(copy.scan(b"", b"z")) == [b"a", b"b"]
    put(copy, b"d")
    assert keys_of(engine.scan(b"", b"z")) == [b"b", b"c"]


def test_figures(engine: Engine) -> None:
    put(engine, *[b"k%05d" % n for n in range(5000)])
    engine.flush()
    assert engine.approximate_size() > 20_000
    shares = [engine.share_before(key) for key in (b"a", b"k02500", b"z")]
    assert shares == pytest.approx([0.0, 0.5, 1.0], abs=0.02)
    assert all(isinstance(value, int) for value in engine.statistics().values())


def test_the_memory_engine_loses_what_was_not_flushed() -> None:
    engine = MemoryEngine()
    put(engine, b"a")
    engine.flush()
    put(engine, b"b", b"c")
    engine.write([(b"a", None)])
    assert engine.unflushed_count == 2
    assert keys_of(engine.crash().scan(b"", b"z")) == [b"a"]
    assert keys_of(engine.crash(kept=1).scan(b"", b"z")) == [b"a", b"b", b"c"]
    assert keys_of(engine.crash(kept=2).scan(b"", b"z")) == [b"b", b"c"]
    engine.flush()
    assert keys_of(engine.crash().scan(b"", b"z")) == [b"b", b"c"]


def test_a_dropped_snapshot_is_forgotten() -> None:
    engine = MemoryEngine()
    put(engine, b"a")
    snapshot = engine.snapshot()
    assert engine.statistics()["snapshots"] == 1
    del snapshot
    gc.collect()
    assert engine.statistics()["snapshots"] == 0


def test_rocksdb_keeps_what_was_flushed_through_a_kill(tmp_path: Path, shared: SharedMemory) -> None:
    """A killed process loses whole batches from the end, and nothing that a flush covered."""
    program = (
        "import sys, os; from pathlib import Path\n"
        "from shardforge.storage.rocksdb.engine import RocksEngine\n"
        "from shardforge.storage.rocksdb.memory import SharedMemory\n"
        "engine = RocksEngine(Path(sys.argv[1]), SharedMemory(1 << 20, 1 << 20))\n"
        "for n in range(100):\n"
        "    engine.write([(b'x%03d' % n, b''), (b'y%03d' % n, b'')])\n"
        "    if n == 59: engine.flush()\n"
        "os.kill(os.getpid(), 9)"
    )
    path = tmp_path / "data"
    source = str(ROOT / "src")
    result = subprocess.run([sys.executable, "-c", program, str(path)], env={"PYTHONPATH": source}, check=False)
    assert result.returncode == -9
    engine = RocksEngine(path, shared)
    xs = [key[1:] for key in keys_of(engine.scan(b"x", b"y"))]
    ys = [key[1:] for key in keys_of(engine.scan(b"y", b"z"))]
    assert xs == ys == [b"%03d" % n for n in range(60)]
    engine.close()


@pytest.mark.parametrize("compression", ["none", "lz4", "zstd", "snappy"])
def test_compressions(tmp_path: Path, shared: SharedMemory, compression: Any) -> None:
    engine = RocksEngine(tmp_path / "data", shared, compression)
    engine.write([(b"k%04d" % n, bytes(1000)) for n in range(1000)])
    engine.flush()
    size = sum(path.stat().st_size for path in (tmp_path / "data").glob("*.sst"))
    assert (size > 900_000) == (compression == "none")
    assert engine.get(b"k0500") == bytes(1000)
    engine.close()


def test_damaged_blocks_are_reported_and_never_read_as_absence(tmp_path: Path, shared: SharedMemory) -> None:
    """rocksdict's own iterators end silently at such a block: rows would be missing."""
    path = tmp_path / "data"
    engine = RocksEngine(path, SharedMemory(1 << 20, 1 << 20), "none")
    engine.write([(b"k%04d" % n, bytes([n % 256]) * 100) for n in range(5000)])
    engine.flush()
    engine.close()
    table = max(path.glob("*.sst"), key=lambda file: file.stat().st_size)
    data = bytearray(table.read_bytes())
    data[len(data) // 2] ^= 1
    table.write_bytes(data)
    engine = RocksEngine(path, SharedMemory(1 << 20, 1 << 20), "none")
    calls: list[Callable[[], Any]] = [
        lambda: list(engine.scan(b"k", b"l")),
        lambda: list(engine.scan(b"k", b"l", reverse=True)),
        lambda: list(engine.snapshot().scan(b"k", b"l")),
        lambda: [engine.get(b"k%04d" % n) for n in range(5000)],
        lambda: engine.get_many([b"k%04d" % n for n in range(5000)]),
        lambda: [engine.first(b"k%04d" % n, b"l") for n in range(5000)],
    ]
    for call in calls:
        with pytest.raises(StorageError, match="data is corrupt") as raised:
            call()
        assert raised.value.sqlstate == "XX001"
        del raised
    gc.collect()
    engine.close()


def test_a_folder_that_cannot_be_opened_is_an_error_in_words(tmp_path: Path, shared: SharedMemory) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StorageError, match="could not open"):
        RocksEngine(tmp_path / "file", shared)


def test_a_database_that_exists_gets_the_settings_of_today(tmp_path: Path) -> None:
    """Left to itself, rocksdict opens it with its first options, without filters and with a cache of 8 MB."""
    first = RocksEngine(tmp_path / "data", SharedMemory(1 << 20, 1 << 20), "lz4")
    first.write([(b"k%04d" % n, bytes(1000)) for n in range(1000)])
    first.close()
    second = RocksEngine(tmp_path / "data", SharedMemory(64 << 20, 2 << 20), "zstd")
    assert second.statistics()["block_cache_capacity_bytes"] == 64 << 20
    options = max((tmp_path / "data").glob("OPTIONS-*")).read_text()
    for setting in ("compression=kZSTD", "write_buffer_size=2097152", "filter_policy=bloomfilter"):
        assert setting in options, setting
    assert second.get(b"k0500") == bytes(1000)
    second.close()


def bytes_read() -> int:
    return int(Path("/proc/self/io").read_text(encoding="ascii").split()[1])


@pytest.mark.skipif(not Path("/proc/self/io").exists(), reason="Linux counts what a process reads")
def test_a_look_into_a_file_of_many_keys_reads_a_part_of_its_filter(tmp_path: Path) -> None:
    """The whole filter, of 600 kB, is more than a part of this cache holds."""
    engine = RocksEngine(tmp_path / "data", SharedMemory(1 << 20, 256 << 20))
    engine.write([(b"k%06d" % n, b"") for n in range(480_000)])
    engine.compact(b"", b"z")
    engine.close()  # the filter of a file that was flushed is pinned, also after its move to a deeper level
    engine = RocksEngine(tmp_path / "data", SharedMemory(1 << 20, 1 << 20))
    before = bytes_read()
    assert [engine.get(b"k%06d?" % n) for n in range(100)] == [None] * 100
    assert bytes_read() - before < 300_000
    engine.close()


def test_many_idle_shards_leave_room_for_a_writer(tmp_path: Path) -> None:
    shared = SharedMemory(1 << 20, 16 << 20)
    engines = [RocksEngine(tmp_path / str(n), shared, "none") for n in range(30)]
    for engine in engines:
        engine.write([(b"k%03d" % n, bytes(100)) for n in range(100)])
    for n in range(3000):
        engines[0].write([(b"k%04d" % n, bytes(100))])
    assert engines[0].statistics()["level0_files"] == 0, "its memtable is small"
    for engine in engines:
        engine.close()


def test_others_run_while_an_engine_that_closes_waits_for_the_compaction_of_another(tmp_path: Path) -> None:
    shared = SharedMemory(1 << 20, 256 << 20)
    busy, closing = (RocksEngine(tmp_path / name, shared, "zstd") for name in ("busy", "closing"))
    chance = random.Random(1)
    for _ in range(4):  # the fourth file begins a compaction
        busy.write([(b"k%04d" % chance.randrange(10_000), chance.randbytes(20_000).hex().encode()) for _ in range(400)])
        busy.flush()
    for _ in range(4):
        closing.write([(b"a", b""), (b"z", b"")])
        closing.flush()
    closer = threading.Thread(target=closing.close)
    closer.start()
    looks = 0
    while busy.statistics()["level0_files"]:
        closer.join(0.001)
        looks += 1
    closer.join()
    busy.close()
    assert looks > 5


def test_many_files_in_level_0_slow_writers_down_and_stop_neither_them_nor_a_flush(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "data", SharedMemory(1 << 20, 16 << 20), "none")
    engine.keep_files()
    rates = []
    for _ in range(2 * LEVEL0_FILES_MAX):
        engine.write([(b"a", b"")])
        engine.flush()
        rates.append(engine.write_rate())
    assert rates == sorted(rates, reverse=True)
    assert rates.count(math.inf) == LEVEL0_FILES_MAX - 1
    assert rates[-1] >= 1 << 20
    engine.close()


def test_a_file_is_linked_over_keys_that_are_in_the_memtable(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "data", SharedMemory(1 << 20, 16 << 20), "none")
    engine.write([(b"b", b"old"), (b"c", b"kept")])
    engine.ingest([plain_pairs([b"a", b"b", b"d"], [b"1", b"2", b"3"])])
    assert engine.get_many([b"a", b"b", b"c"]) == [b"1", b"2", b"kept"]
    engine.close()


def test_the_largest_memtable_makes_room_for_the_others(tmp_path: Path) -> None:
    shared = SharedMemory(1 << 20, 16 << 20)
    idle, busy = (RocksEngine(tmp_path / name, shared, "none") for name in ("idle", "busy"))
    for n in range(11):
        idle.write([(b"k%03d" % n, bytes(1 << 20))])
    written = 0
    while not idle.flushing and not any((tmp_path / "idle").glob("*.sst")):
        assert written < 3000, "more than the memory that they share"
        busy.write([(b"k%04d" % written, bytes(1000))])
        written += 1
    idle.flush()  # waits for the one that has begun
    for n in range(3000):
        busy.write([(b"l%04d" % n, bytes(1000))])
    assert busy.statistics()["level0_files"] == 0, "the idle one made room"
    busy.close()
    idle.close()


def test_an_engine_says_when_writers_would_have_to_wait(tmp_path: Path, shared: SharedMemory) -> None:
    engine = RocksEngine(tmp_path / "data", shared)
    rates = [engine.write_rate()]
    triggers = {"level0_slowdown_writes_trigger": "1", "level0_stop_writes_trigger": "2"}
    engine._database.set_options({"level0_file_num_compaction_trigger": "9", **triggers})
    for n in range(2):
        engine.write([(b"k%d" % n, b"")])
        engine.flush()
        rates.append(engine.write_rate())
    free, slow, stopped = rates
    assert free == math.inf
    assert 0 < slow < math.inf
    assert stopped == 0
    engine.close()


def hidden(engine: RocksEngine) -> list[bytes]:
    """What the engine keeps of large values beside their keys."""
    return keys_of(engine.scan_stubs(b"\xff", b"\xff\xff"))


@pytest.mark.interpreted
def test_a_large_value_goes_with_all_its_pieces(
    tmp_path: Path, shared: SharedMemory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sliced, "PIECE", 10)
    engine = RocksEngine(tmp_path / "data", shared)
    large, other = bytes(range(95)), bytes(range(50))
    engine.write([(b"a", large), (b"b", large), (b"c", large), (b"d", large)])
    assert len(hidden(engine)) == 4 * 11
    before = engine.snapshot()
    engine.write([(b"a", None), (b"b", b"small"), (b"b", None), (b"c", other)])
    engine.delete_span(b"d", b"e")
    assert list(before.scan(b"a", b"e")) == [(key, large) for key in (b"a", b"b", b"c", b"d")]
    before.close()
    assert list(engine.scan(b"a", b"e")) == [(b"c", other)]
    assert len(hidden(engine)) == 6
    engine.close()
    engine = RocksEngine(tmp_path / "data", shared)
    assert engine.get(b"c") == other
    engine.write([(b"c", large), (b"c", None)])
    assert hidden(engine) == []
    engine.close()


@pytest.mark.interpreted
def test_a_large_write_shows_at_its_last_step(
    tmp_path: Path, shared: SharedMemory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sliced, "PIECE", 10)
    engine = RocksEngine(tmp_path / "data", shared)
    large = bytes(range(95))
    steps = 0
    for _ in engine.write_in_steps([(b"a", b"small"), (b"b", large)]):
        assert list(engine.scan(b"a", b"c")) == []
        steps += 1
    assert steps > 10
    assert list(engine.scan(b"a", b"c")) == [(b"a", b"small"), (b"b", large)]
    engine.close()


def test_an_outline_has_stubs_of_large_values(engine: Engine, request: pytest.FixtureRequest) -> None:
    engine.write([(b"a", b"x"), (b"b", b"more than four")])
    outline = Outline(engine)
    found = dict(outline.scan(b"a", b"c"))
    assert found[b"a"] == b"x"
    assert is_stub(found[b"b"]) == ("pieces" in request.node.name)
    assert outline.first(b"b", b"c") == (b"b", found[b"b"])
    assert outline.get(b"b") == b"more than four"


@pytest.mark.parametrize(("stop", "error"), [("retire", NoSpaceError), ("close", EngineClosedError)])
@pytest.mark.parametrize("work", ["flush", "compact", "checkpoint"])
def test_work_that_another_thread_stops_fails_as_if_it_had_come_later(tmp_path, shared, monkeypatch, stop, error, work):
    """RocksDB says "Shutdown in progress", which a shard would take for a failure of its disk."""
    engine = RocksEngine(tmp_path / "data", shared)
    unused = PieceFiles.unused

    def stop_meanwhile(pieces, scan):
        found = unused(pieces, scan)
        getattr(engine, stop)()
        return found

    monkeypatch.setattr(PieceFiles, "unused", stop_meanwhile)
    arguments = {"flush": (), "compact": (b"a", b"z"), "checkpoint": (tmp_path / "copy",)}[work]
    with pytest.raises(error):
        getattr(engine, work)(*arguments)
    engine.close()


def test_versions_are_written_in_their_place_among_the_pairs_and_counted_by_index(engine: Engine) -> None:
    indexes = [bytes(7) + b"\x01", bytes(7) + b"\x02"]
    first, second, third = (b"r" + indexes[place] + name for place, name in ((0, b"a"), (1, b"b"), (0, b"c")))
    written = Versions([(first, b"row"), (second, None), (third, b"")], 7)
    batch = [written, (mvcc.version_key(third, 7), None), (mvcc.version_key(first, 8), None)]
    engine.write([*batch, Versions([(first, b"new")], 8)])
    expected = [mvcc.put_version(first, 8, b"new"), *pairs_of([written])[:2]]
    assert list(engine.scan(b"v", b"w")) == expected
    assert engine.tally(indexes, b"", b"\xff").sizes[1] == len(expected[2][0])


def test_few_keys_are_all_keys_of_the_spans_or_none(engine: Engine) -> None:
    engine.write([(key, b"") for key in (b"a", b"b", b"c", b"d", b"e")])
    spans = [(b"a", b"c"), (b"d", b"e"), (b"x", b"y")]
    assert (engine.few_keys(spans, 3), engine.few_keys(spans, 2)) == ([b"a", b"b", b"d"], None)


def test_few_keys_are_not_sought_behind_many_removed_ones(shared: SharedMemory, tmp_path: Path) -> None:
    with closing(RocksEngine(tmp_path / "data", shared)) as engine:
        keys = [b"k%04d" % number for number in range(1000)]
        engine.write([(key, b"") for key in keys])
        engine.write([(key, None) for key in keys[1:-1]])
        assert engine.few_keys([(b"k", b"l")], 10) is None
