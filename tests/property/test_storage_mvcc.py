"""Versions over either engine against a dictionary; the cache against the engine."""

import random
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shardforge.encoding.keys import key_encoder
from shardforge.ids import INFINITY
from shardforge.scheduler import sliced
from shardforge.storage import mvcc
from shardforge.storage.batches import Versions
from shardforge.storage.engine import Engine
from shardforge.storage.garbage_walk import GarbageWalk
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.newest_cache import ABSENT, CacheMemory, NewestCache
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory

pytestmark = pytest.mark.interpreted

ENCODE = key_encoder([(25, False, False)])
NAMES = ["", "\x01", "a", "a\x01", "ab", "b", "\U0010ffff"]
KEYS = sorted(ENCODE((name,)) for name in NAMES)
"""Prefix-free, with neighbours that differ only in length."""
BOUNDS = sorted(
    {b"", b"\x02", b"\x02a", b"\x03", b"\xff", *KEYS, *[key + b"\x00" for key in KEYS], *[key[:-1] for key in KEYS]}
)
TIMES = st.integers(1, 12)
WRITES = st.dictionaries(
    st.tuples(st.sampled_from(KEYS), TIMES),
    st.none() | st.binary(max_size=3),
    max_size=25,
)
Model = dict[tuple[bytes, int], bytes | None]

SHARED = SharedMemory(1 << 20, 4 << 20)


@pytest.fixture(scope="module", params=[sliced.PIECE, 1], ids=["usual", "pieces"])
def rocks(request: pytest.FixtureRequest) -> Iterator[RocksEngine]:
    """As "pieces", a value of two bytes is a large one."""
    with pytest.MonkeyPatch.context() as patch, tempfile.TemporaryDirectory() as folder:
        patch.setattr(sliced, "PIECE", request.param)
        engine = RocksEngine(Path(folder) / "data", SHARED)
        yield engine
        engine.close()


def engines(rocks: RocksEngine, writes: Model) -> list[Engine]:
    """Both engines, holding exactly these versions."""
    made: list[Engine] = [MemoryEngine(), rocks]
    rocks.write([(key, None) for key, _ in list(rocks.scan(b"", b"\xff"))])
    for engine in made:
        engine.write([mvcc.put_version(key, at, value) for (key, at), value in writes.items()])
        engine.write([(b"u" + KEYS[0], b"below"), (b"w", b"above"), mvcc.put_applied(b"7")])
    return made


def visible(model: Model, key: bytes, timestamp: int) -> tuple[int, bytes | None] | None:
    found = [(at, value) for (k, at), value in model.items() if k == key and at <= timestamp]
    return max(found, key=lambda pair: pair[0], default=None)


@settings(max_examples=80, deadline=None)
@given(
    model=WRITES,
    timestamp=TIMES | st.just(INFINITY),
    bounds=st.tuples(*[st.sampled_from(BOUNDS)] * 2),
)
def test_reads_and_scans(rocks: RocksEngine, model: Model, timestamp: int, bounds: tuple[bytes, bytes]) -> None:
    start, end = bounds
    for engine in engines(rocks, model):
        reader = engine.snapshot()
        expected = []
        for key in KEYS:
            found = visible(model, key, timestamp)
            version = mvcc.version_at(reader, key, timestamp)
            assert version == (None if found is None else (key, *found))
            assert mvcc.read(reader, key, timestamp) == (None if found is None else found[1])
            newest = visible(model, key, INFINITY)
            assert mvcc.version_at(reader, key, INFINITY) == (None if newest is None else (key, *newest))
            if found is not None and found[1] is not None and start <= key < end:
                expected.append((key, *found))
        assert list(mvcc.scan(reader, start, end, timestamp)) == expected
        assert mvcc.applied(reader) == b"7"
        reader.close()


@settings(max_examples=80, deadline=None)
@given(model=WRITES, timestamp=TIMES)
def test_a_change_has_both_values_or_none(rocks: RocksEngine, model: Model, timestamp: int) -> None:
    for engine in engines(rocks, model):
        for key in KEYS:
            _, before = visible(model, key, timestamp - 1) or ABSENT
            expected = (before, model[key, timestamp]) if (key, timestamp) in model else None
            assert mvcc.change_at(engine, key, timestamp) in ({expected, None} if engine is rocks else {expected})


def test_a_change_behind_many_removed_keys_is_not_taken_for_an_insert(tmp_path: Path) -> None:
    with closing(RocksEngine(tmp_path / "data", SHARED)) as engine:
        versions = [mvcc.put_version(KEYS[0], at, b"%d" % (at % 10)) for at in range(1, 5001)]
        engine.write(versions)
        assert mvcc.change_at(engine, KEYS[0], 5000) == (b"9", b"0")
        engine.write([(key, None) for key, _ in versions[1:-1]])
        assert mvcc.change_at(engine, KEYS[0], 5000) is None


@settings(max_examples=80, deadline=None)
@given(model=WRITES, run=st.lists(st.sampled_from(KEYS), min_size=1, unique=True).map(sorted))
def test_newest_versions_of_a_run_of_keys(rocks: RocksEngine, model: Model, run: list[bytes]) -> None:
    for engine in engines(rocks, model):
        newest = {key: mvcc.version_at(engine, key, INFINITY) for key in run}
        assert mvcc.newest_of_run(engine, run) == {key: found for key, found in newest.items() if found is not None}


@settings(max_examples=60, deadline=None)
@given(
    model=WRITES,
    after=st.integers(0, 12),
    until=TIMES,
    bounds=st.tuples(*[st.sampled_from(BOUNDS)] * 2),
)
def test_versions_of_a_span_and_time(
    rocks: RocksEngine, model: Model, after: int, until: int, bounds: tuple[bytes, bytes]
) -> None:
    start, end = bounds
    for engine in engines(rocks, model):
        found = list(mvcc.versions_in(engine, start, end, after, until))
        assert set(found) == {
            (key, at, value) for (key, at), value in model.items() if after < at <= until and start <= key < end
        }
        assert found == sorted(found, key=lambda version: (version[0], -version[1]))


@settings(max_examples=60, deadline=None)
@given(
    model=WRITES,
    horizon=TIMES,
    pairs_max=st.integers(1, 6),
    bounds=st.tuples(*[st.sampled_from(BOUNDS)] * 2),
)
def test_garbage_is_what_no_reader_from_the_horizon_on_sees(
    rocks: RocksEngine, model: Model, horizon: int, pairs_max: int, bounds: tuple[bytes, bytes]
) -> None:
    start, end = bounds
    for engine in engines(rocks, model):
        at: bytes | None = start
        touched = set()
        while at is not None:
            garbage = mvcc.garbage(engine, at, end, horizon, pairs_max)
            engine.write([(key, None) for key in garbage.keys])
            touched.update(map(mvcc.key_of, garbage.keys))
            assert garbage.resume is None or garbage.resume > at or at == b""
            at = garbage.resume
        left = set(mvcc.versions_in(engine, b"", b"\xff", 0, INFINITY))
        expected = set()
        for (key, time), value in model.items():
            newest = visible(model, key, horizon)
            kept = time > horizon or (newest is not None and newest[0] == time and value is not None)
            if kept or not start <= key < end:
                expected.add((key, time, value))
        assert left == expected
        assert touched == {key for key, time in model if (key, time, model[key, time]) not in expected}


def garbage_of(engine: Engine, keys: list[bytes], horizon: int) -> list[bytes]:
    with closing(GarbageWalk(engine, horizon)) as walk:
        return [version for key in keys for version in walk.garbage_of(key)]


@settings(max_examples=40)
@given(model=WRITES, horizon=TIMES)
def test_the_garbage_of_each_key_is_that_of_the_span(rocks: RocksEngine, model: Model, horizon: int) -> None:
    for engine in engines(rocks, model):
        assert garbage_of(engine, KEYS, horizon) == mvcc.garbage(engine, b"", b"\xff", horizon).keys


@pytest.mark.parametrize("seed", range(8))
def test_a_walk_that_gives_up_finds_the_same_garbage(tmp_path: Path, seed: int) -> None:
    pick, keys = random.Random(seed), [b"k%03d" % number for number in range(60)]
    with closing(RocksEngine(tmp_path / "data", SHARED)) as engine:
        for key in keys:
            versions = [
                mvcc.put_version(key, at, pick.choice((None, b"row"))) for at in range(1, pick.randrange(1, 50))
            ]
            engine.write(versions)
            first = pick.randrange(50)
            engine.write([(version, None) for version, _ in versions[first : first + pick.choice((0, 3, 20, 50))]])
        if seed % 4 == 3:  # no iterator gives up until the next flush
            engine.delete_span(*mvcc.versions_of(keys[20], keys[25]))
        for horizon in (5, 25, 50):
            wanted = sorted(pick.sample(keys, pick.choice((10, 50))))
            expected = [one for one in mvcc.garbage(engine, b"", b"\xff", horizon).keys if mvcc.key_of(one) in wanted]
            assert garbage_of(engine, wanted, horizon) == expected


def test_a_tombstone_goes_with_a_version_behind_many_removed_ones(tmp_path: Path) -> None:
    with closing(RocksEngine(tmp_path / "data", SHARED)) as engine:
        versions = [mvcc.put_version(KEYS[0], at, None if at == 100 else b"row") for at in range(100, 0, -1)]
        engine.write(versions)
        engine.write([(key, None) for key, _ in versions[1:-1]])
        assert garbage_of(engine, KEYS[:1], 100) == [versions[0][0], versions[-1][0]]


def test_intents_and_records_are_found_by_span() -> None:
    engine = MemoryEngine()
    engine.write(
        [
            mvcc.put_intent(KEYS[2], b"one"),
            mvcc.put_intent(KEYS[4], b"two"),
            mvcc.put_record(KEYS[2], 9, b"committed"),
            mvcc.put_record(KEYS[2], 2**64 - 1, b"aborted"),
            mvcc.put_record(KEYS[3], 1, b""),
            mvcc.put_version(KEYS[2], 5, b"row"),
        ]
    )
    assert list(mvcc.intents(engine, b"", b"\xff")) == [(KEYS[2], b"one"), (KEYS[4], b"two")]
    assert list(mvcc.intents(engine, KEYS[2] + b"\x00", b"\xff")) == [(KEYS[4], b"two")]
    assert mvcc.intent(engine, KEYS[4]) == b"two"
    assert mvcc.intent(engine, KEYS[3]) is None
    assert mvcc.record(engine, KEYS[2], 9) == b"committed"
    assert mvcc.record(engine, KEYS[2], 8) is None
    assert list(mvcc.records(engine, KEYS[2], KEYS[2] + b"\x00")) == [
        (KEYS[2], 9, b"committed"),
        (KEYS[2], 2**64 - 1, b"aborted"),
    ]
    assert list(mvcc.records(engine, KEYS[2] + b"\x00", b"\xff")) == [(KEYS[3], 1, b"")]
    engine.write([mvcc.put_intent(KEYS[2], None), mvcc.put_record(KEYS[3], 1, None)])
    assert [intent.key for intent in mvcc.intents(engine, b"", b"\xff")] == [KEYS[4]]
    assert mvcc.record(engine, KEYS[3], 1) is None


@pytest.mark.parametrize("timestamp", [0, INFINITY, -1])
def test_a_version_needs_a_drawn_timestamp(timestamp: int) -> None:
    with pytest.raises(AssertionError):
        mvcc.put_version(b"k", timestamp, b"")


INDEXED = [b"r" + index.to_bytes(8) + key for index in range(3) for key in KEYS[:2]]
CACHE_STEPS = st.lists(
    st.tuples(
        st.sampled_from(["write", "write many", "read", "stale read", "clear", "split"]),
        st.sampled_from(INDEXED),
        st.integers(1, 20),
        st.none() | st.binary(max_size=40),
    ),
    max_size=40,
)


@settings(max_examples=150)
@given(steps=CACHE_STEPS, capacity=st.sampled_from([0, 500, 1500, 100_000]))
def test_a_cached_version_is_the_newest_one(steps: list[tuple[str, bytes, int, bytes | None]], capacity: int) -> None:
    engine, memory = MemoryEngine(), CacheMemory(capacity)
    cache = NewestCache(memory)

    def from_engine(key: bytes) -> tuple[int, bytes | None]:
        version = mvcc.version_at(engine, key, INFINITY)
        return ABSENT if version is None else (version.timestamp, version.value)

    taken: dict[bytes, tuple[tuple[int, bytes | None], int]] = {}
    used: set[tuple[bytes, int]] = set()
    for kind, key, timestamp, value in steps:
        if kind == "write" and (key, timestamp) not in used:
            used.add((key, timestamp))
            known = cache.get(key) if timestamp % 2 else None  # sometimes not in the young half
            assert known is None or known == from_engine(key)
            if timestamp < from_engine(key)[0] and known is None:
                continue  # the replica applies in commit order unless the key is known
            engine.write([mvcc.put_version(key, timestamp, value)])
            cache.wrote(Versions([(key, value)], timestamp), adds=True)
        elif kind == "write many" and timestamp > from_engine(key)[0]:
            used.add((key, timestamp))
            engine.write([mvcc.put_version(key, timestamp, value)])
            cache.wrote(Versions([(key, value)], timestamp), adds=False)
        elif kind == "read":
            cache.fill(key, from_engine(key), cache.writes)
            taken[key] = from_engine(key), cache.writes
        elif kind == "stale read" and key in taken:
            cache.fill(key, *taken[key])
        elif kind == "clear":
            cache.clear()
        elif kind == "split":
            parent, cache = cache, NewestCache(memory)
            parent.share_with(cache)
            taken.clear()
        for other in INDEXED:
            entry = cache.young.get(other) or cache.old.get(other)
            assert entry is None or entry == from_engine(other)


def cached(cache: NewestCache, key: bytes, timestamp: int, value: bytes) -> None:
    """Read a key and then write it, as an UPDATE does."""
    cache.fill(key, ABSENT, cache.writes)
    cache.wrote(Versions([(key, value)], timestamp), adds=True)


def test_the_cache_takes_only_keys_of_indexes_that_were_read() -> None:
    cache = NewestCache(CacheMemory(100_000))
    read, unread = b"r" + bytes(8), b"r" + bytes(7) + b"\x01"
    cache.fill(read + b"a", ABSENT, cache.writes)
    cache.wrote(Versions([(read + b"b", b"row"), (unread + b"b", b"entry")], 1), adds=True)
    assert (cache.get(read + b"b"), cache.get(unread + b"b")) == ((1, b"row"), None)


def test_a_write_reaches_a_key_of_the_old_generation() -> None:
    memory = CacheMemory(100_000)
    cache = NewestCache(memory)
    cached(cache, INDEXED[0], 1, b"old")
    memory.turn()
    cache.wrote(Versions([(INDEXED[0], b"new")], 2), adds=False)
    assert cache.get(INDEXED[0]) == (2, b"new")


def test_the_cache_is_bounded_and_keeps_what_is_used() -> None:
    cache = NewestCache(CacheMemory(100_000))
    cached(cache, b"hot", 1, b"row")
    for n in range(1, 5000):
        cached(cache, b"cold%d" % n, n, bytes(50))
        cached(cache, b"often", n, bytes(50))
        assert cache.get(b"hot") == (1, b"row")
    assert len(cache) < 500
    assert cache.get(b"cold1") is None
    assert cache.get(b"often") == (4999, bytes(50))


def test_a_busy_cache_takes_what_others_leave() -> None:
    memory = CacheMemory(100_000)
    idle, busy = NewestCache(memory), NewestCache(memory)
    cached(idle, b"idle", 1, b"row")
    for n in range(200):
        cached(busy, b"%d" % n, n + 1, bytes(50))
    assert len(busy) == 200  # of about 250 bytes each, as much as one that is alone may keep for sure
    assert idle.get(b"idle") == (1, b"row")
    for n in range(5000):
        cached(busy, b"more%d" % n, n + 1, bytes(50))
        assert len(busy) + len(idle) < 500
    assert idle.get(b"idle") is None  # and an idle one gives way
    memory.leave(busy)
    assert len(busy) == 0


def test_a_split_cache_keeps_its_entries() -> None:
    memory = CacheMemory(100_000)
    parent, child = NewestCache(memory), NewestCache(memory)
    for n in range(300):
        cached(parent, b"%03d" % n, n + 1, bytes(50))
    before = {key: parent.get(key) for key in (b"%03d" % n for n in range(300))}
    parent.share_with(child)
    for key, entry in before.items():
        assert (child if key >= b"200" else parent).get(key) == entry


def test_each_half_of_a_split_cache_forgets_and_learns_by_itself() -> None:
    memory = CacheMemory(20_000)
    parent, child = NewestCache(memory), NewestCache(memory)
    for n in range(60):
        cached(parent, b"%03d" % n, 1, b"old")
    parent.share_with(child)
    child.clear()
    assert child.get(b"059") is None
    for n in range(200):  # the shared tables are freed meanwhile, and generations turn
        cached(parent, b"%03d" % (n % 30), n + 2, b"new")
        cached(child, b"5%03d" % n, n + 2, b"new")
        assert parent.get(b"%03d" % (n % 30)) in (None, (n + 2, b"new"))
