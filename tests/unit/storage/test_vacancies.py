"""Scans that skip vacant tenants give what a step over every version gives, at a cost that follows their own table."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from shardforge.encoding.colocated_indexes import colocated_index, shard_key_end
from shardforge.encoding.keys import colocated_boundary, colocated_prefix, prefix_end
from shardforge.encoding.storedtypes import KIND_OF
from shardforge.sql.catalog.keyspace import onward_function, owner_function
from shardforge.sql.types import oids
from shardforge.storage import index_changes, mvcc, vacancies, vacancy_search, version_scan
from shardforge.storage.engine import Engine, Pair, Walk
from shardforge.storage.gaps import Gaps
from shardforge.storage.index_changes import ChangeSearch
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.vacancies import Hashes, IndexVacancies, ShapeVacancies
from shardforge.storage.vacancy_search import VacancySearch
from shardforge.storage.version_scan import Interleaved, VersionScan
from tests.sim.mutation import mutated

type Index = tuple[int, int, tuple[int, ...]]

INT = (oids.INT4,)
TYPES = INT, INT, INT, (oids.TEXT,), (oids.UUID,), (oids.INT8, oids.TEXT)
HASHES = 0, 1, 2, 0xFF, 0x100, 0x101, 0x8000, 0xFFFE, 0xFFFF
TASK, OUTBOX, LATER = (1, 1, INT), (2, 1, INT), (3, 1, INT)


@pytest.fixture(params=["memory", "rocksdb"])
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Engine]:
    made = MemoryEngine() if request.param == "memory" else RocksEngine(tmp_path, SharedMemory(8 << 20, 8 << 20))
    yield made
    made.close()


def key_of(index: Index, tenant: int, row: int = 0) -> bytes:
    table, number, types = index
    values = {oids.TEXT: "t" * (tenant % 4), oids.UUID: tenant.to_bytes(16)}
    return colocated_prefix([values.get(oid, tenant) for oid in types], types, table, number) + row.to_bytes(2)


class Shard:
    """An engine with its caches."""

    def __init__(self, engine: Engine) -> None:
        self.engine, self.gaps = engine, Gaps()
        self.now = self.horizon = self.looked = 0

    def write(self, keys: Iterable[bytes], value: bytes | None) -> None:
        self.now += 1
        writes = [(key, value) for key in keys]
        self.engine.write([mvcc.put_version(key, self.now, value) for key, _ in writes])
        self.gaps.wrote(writes)

    def collect(self, horizon: int) -> None:
        self.horizon = horizon
        self.engine.write([(key, None) for key in mvcc.garbage(self.engine, b"g", b"h", horizon, 1 << 30).keys])

    def scan(
        self, index: Index, at: int, start: bytes = b"g", end: bytes = b"h", walk: Walk | None = None
    ) -> list[Pair]:
        scan, found = VersionScan(at, False, Interleaved(onward_function(*index), colocated_index(*index))), []
        scan.aim(start, end)
        self.looked, high = 0, mvcc.history_span(start, end)[1]
        while scan.start < scan.end:
            walk = walk or self.engine.walk(high, thorough=scan.stuck)
            found += scan.read(walk, self.gaps, 5)
            self.looked, scan.looked = self.looked + scan.looked, 0
            if scan.stuck:
                walk = None
        return found

    def search_changes(self, index: Index, after: int, start: bytes = b"g", end: bytes = b"h") -> ChangeSearch:
        search = ChangeSearch(self.engine, self.gaps, colocated_index(*index), (start, end), after, self.now)
        with closing(search):
            while search.step():
                pass
        return search

    def cost(self, index: Index, rows: int, at: int = 0) -> int:
        assert len(self.scan(index, at or self.now)) == rows
        return self.looked


def play(engine: Engine, seed: int) -> None:
    """Writes, collections and scans in any order. Tenants share hashes, and new tables appear over time."""
    draw, shard = Random(seed), Shard(engine)
    engine.write([(key, None) for key in engine.keys(b"v", b"w")])
    indexes = [(table, number, types) for table, types in enumerate(draw.choices(TYPES, k=9)) for number in (1, 2)]
    walks: list[tuple[Walk, int]] = []
    written: list[bytes] = []

    def any_key(index: Index) -> bytes:
        tenant = draw.randrange(20)
        return colocated_boundary(HASHES[tenant % len(HASHES)]) + key_of(index, tenant, draw.randrange(12))[3:]

    for turn in range(200):
        step, index = draw.random(), draw.choice(indexes[: 4 + turn // 14][-7:])
        if step < 0.2:
            index = draw.choice([index, index, draw.choice(indexes)])  # some tables have rows before their first scan
            keys = sorted({any_key(index) for _ in range(draw.choice([1, 1, 1, 3, 30]))})
            shard.write(keys, b"%d" % turn)
            written += keys
        elif step < 0.3:
            shard.write(set(written[-draw.choice([1, 5, 200]) :]), None)
        elif step < 0.33:
            shard.collect(draw.randint(shard.horizon, shard.now))
        elif step < 0.43:
            walks.append((engine.walk(b"w"), shard.now))
        else:
            walk, at = walks.pop(0) if walks and step < 0.55 else (None, shard.now)
            at = max(draw.randint(0, at), min(at, shard.horizon)) if step > 0.8 else at
            if at < shard.horizon:
                continue
            key = any_key(index)
            inner = [key, key + b"\x00", key[:2], key[:3], key[:5], prefix_end(key[:3])]
            start, end = draw.choice([(b"g", b"h"), (b"g", draw.choice(inner)), (draw.choice(inner), b"h")])
            owns = owner_function(*index)
            expected = [(key, value) for key, _, value in mvcc.scan(engine, start, end, at) if owns(key)]
            if turn % 2:  # a search for changes finds vacancies too, and may be the first to use them
                present = [(key, value) for key, _, value in mvcc.scan(engine, start, end, shard.now) if owns(key)]
                is_written = any(owns(one.key) for one in mvcc.versions_in(engine, start, end, at, shard.now))
                found = shard.search_changes(index, at, start, end).found
                assert (present != expected) <= found <= is_written, f"seed {seed}"
            assert shard.scan(index, at, start, end, walk) == expected, f"seed {seed}"


@pytest.mark.costly
def test_readers_see_the_same_when_they_skip_vacancies(engine: Engine) -> None:
    for seed in range(3):
        play(engine, seed)


@pytest.mark.costly
@pytest.mark.interpreted
def test_readers_see_the_same_when_searches_are_short_and_indexes_are_evicted(engine: Engine, monkeypatch) -> None:
    monkeypatch.setattr(version_scan, "LOOKED_MAX", 5)
    monkeypatch.setattr(version_scan, "PASSED_MIN", 2)
    monkeypatch.setattr(index_changes, "MOVES_MAX", 2)
    monkeypatch.setattr(vacancy_search, "MISSES_MIN", 1)
    monkeypatch.setattr(vacancy_search, "HASH_SEEKS_MAX", 6)
    monkeypatch.setattr(vacancies, "INDEXES_MAX", 3)
    monkeypatch.setattr(vacancies, "SHAPES_MAX", 2)
    for seed in range(3, 6):
        play(engine, seed)


MISTAKES = {
    "a write leaves the vacancy": (IndexVacancies.occupy, "self._emptied.remove(one)", "pass"),
    "a write leaves it for older readers": (IndexVacancies.occupy, "self._unused.remove(one)", "pass"),
    "a write leaves it for new tables": (ShapeVacancies.wrote, "self._newer.remove(hash_at(key))", "pass"),
    "an older table inherits": (ShapeVacancies.of, "IndexVacancies(Hashes(),", "IndexVacancies(self._newer.copy(),"),
    "a deletion hides older rows": (IndexVacancies.note, "max(self._since, timestamp)", "0"),
    "a later deletion counts": (VacancySearch._examine, " or not mvcc.seen_by(engine_key, self._timestamp)", ""),
    "later tables are overlooked": (VacancySearch._examine, "max(contents, OTHERS)", "contents"),
    "an outdated iterator searches": (VacancySearch.skip, " and walk.is_current()", ""),
    "a deleted row is no change": (ChangeSearch.__init__, "VacancySearch(index, after)", "VacancySearch(index, until)"),
}


@pytest.mark.mutant
@pytest.mark.parametrize("name", MISTAKES)
def test_a_wrong_vacancy_is_noticed(name: str) -> None:
    with mutated(*MISTAKES[name]), pytest.raises(AssertionError, match="seed"):
        any(play(MemoryEngine(), seed) for seed in range(60))


def test_a_set_of_hashes_agrees_with_a_plain_set() -> None:
    draw, hashes, plain = Random(1), Hashes(), set()
    for _ in range(1000):
        first = draw.randrange(30)
        if draw.random() < 0.3:
            stop = first + draw.randint(1, 5)
            hashes.add(first, stop)
            plain.update(range(first, stop))
        else:
            hashes.remove(first)
            plain.discard(first)
        first = draw.randrange(35)
        assert hashes.after(first) == min(set(range(first, 40)) - plain)


def test_each_shape_ends_where_the_encoded_shard_key_ends() -> None:
    samples = {"bool": True, "uuid": bytes(16), "bytea": b"\x00\xff\x00", "float4": 0.5, "float8": 0.5}
    samples |= dict.fromkeys(("text", "bpchar", "citext"), "Ab ")
    described = [oid for oid in KIND_OF if colocated_index(7, 1, (oid,)) is not None]
    assert {oids.INT2, oids.INT8, oids.TEXT, oids.UUID} < set(described)
    for oid in described:
        index, value = colocated_index(7, 1, (oid, oid)), samples.get(KIND_OF[oid], 1)
        for values in (value, value), (None, value), (value, None):
            prefix = colocated_prefix(values, (oid, oid), 7, 1)
            assert prefix[shard_key_end(prefix + b"\x02rest", index.shape) :] == index.numbers, oid


def test_a_scan_pays_for_other_tenants_once(engine: Engine) -> None:
    shard = Shard(engine)
    shard.write([key_of(TASK, tenant) for tenant in range(1500)], b"row")
    assert shard.cost(OUTBOX, 0) > 1000
    shard.write([key_of(TASK, tenant) for tenant in range(1500, 2000)], b"row")
    assert shard.cost(OUTBOX, 0) < 5
    shard.write([key_of(OUTBOX, tenant) for tenant in range(5)], b"row")
    assert shard.cost(OUTBOX, 5) < 50
    assert shard.cost(LATER, 0) < 5, "a new table inherits the vacancies"


def test_a_search_for_changes_pays_for_other_tenants_once(engine: Engine) -> None:
    shard = Shard(engine)
    shard.write([key_of(OUTBOX, tenant) for tenant in range(5)], b"row")
    shard.write([key_of(TASK, tenant, row) for tenant in range(200) for row in range(10)], b"row")
    first, second = (shard.search_changes(OUTBOX, 1) for _ in range(2))
    assert (first.found, second.found) == (False, False)
    assert second.moves < 50 < first.moves < 600


@pytest.mark.parametrize("is_collected", [False, True])
def test_a_queue_that_all_tenants_have_used_is_cheap_again(engine: Engine, is_collected: bool) -> None:
    shard, jobs = Shard(engine), [key_of(OUTBOX, tenant, row) for tenant in range(100) for row in range(20)]
    shard.write([key_of(TASK, tenant) for tenant in range(1000)], b"row")
    shard.write(jobs, b"job")
    shard.write(jobs, None)
    if is_collected:
        shard.collect(shard.now)
    assert [shard.cost(OUTBOX, 0) < 5 for _ in range(2)] == [False, True]
    assert is_collected or shard.cost(OUTBOX, len(jobs), shard.now - 1)


def test_a_table_with_rows_in_every_tenant_hardly_searches() -> None:
    with closing(MemoryEngine()) as engine:
        shard = Shard(engine)
        for index in TASK, OUTBOX, LATER:
            shard.write([key_of(index, tenant, row) for tenant in range(100) for row in range(6)], b"row")
        plain = VersionScan(shard.now, False, Interleaved(onward_function(*OUTBOX), None))
        plain.aim(b"g", b"h")
        looked = 0
        while plain.start < plain.end:
            plain.read(engine.walk(b"w"), Gaps(), 5)
            looked, plain.looked = looked + plain.looked, 0
        assert shard.cost(OUTBOX, 600) < 1.1 * looked
