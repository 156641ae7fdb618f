"""Scans that seek and jump over gaps give what a step over every version gives, whatever is written meanwhile."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from shardforge.storage import gaps, mvcc, version_scan
from shardforge.storage.engine import Engine, Pair, Walk
from shardforge.storage.gaps import Gaps
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.version_scan import VersionScan


@pytest.fixture(params=["memory", "rocksdb"])
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Engine]:
    made = MemoryEngine() if request.param == "memory" else RocksEngine(tmp_path, SharedMemory(8 << 20, 8 << 20))
    yield made
    made.close()


class Shard:
    """An engine and its gaps, under the keys that begin with one number."""

    def __init__(self, engine: Engine, number: int = 0) -> None:
        self.engine, self.gaps, self.prefix = engine, Gaps(), b"h" + number.to_bytes(2)
        self.now = self.horizon = self.looked = self.thorough = 0

    def key(self, number: int) -> bytes:
        return self.prefix + number.to_bytes(2)

    def write(self, numbers: list[int] | range, value: bytes | None) -> None:
        self.now += 1
        versions = [(self.key(number), self.now, value) for number in numbers]
        self.engine.write([mvcc.put_version(*version) for version in versions])
        self.gaps.wrote([(key, value) for key, _, value in versions])

    def collect(self, horizon: int) -> None:
        self.horizon = horizon
        found = mvcc.garbage(self.engine, self.key(0), self.key(65_535), horizon, 1 << 30)
        self.engine.write([(key, None) for key in found.keys])

    def scan(
        self, start: bytes, end: bytes, at: int, count: int, *, reverse: bool, walk: Walk | None = None
    ) -> list[Pair]:
        scan, found = VersionScan(at, reverse), []
        scan.aim(start, end)
        high = mvcc.history_span(start, end)[1]
        walk = walk or self.engine.walk(high)
        while len(found) < count and scan.start < scan.end:
            found += scan.read(walk, self.gaps, min(count - len(found), 3))
            self.looked += scan.looked
            scan.looked = 0
            if scan.stuck:
                self.thorough += 1
                walk = self.engine.walk(high, thorough=True)
        return found


def play(engine: Engine, seed: int) -> int:
    """Writes, collections and scans in any order; how many gaps were left."""
    choice, shard = random.Random(seed), Shard(engine, seed)
    walks: list[tuple[Walk, int]] = []
    for _ in range(150):
        step, first = choice.random(), choice.randrange(200, 320)
        if step < 0.25:
            shard.write(range(first, first + choice.randrange(1, 80)), None if step < 0.18 else b"%d" % shard.now)
        elif step < 0.3:
            for _ in range(choice.randrange(1, 25)):
                shard.write(range(first, first + (6 if step < 0.27 else 1)), choice.choice([None, b"%d" % shard.now]))
        elif step < 0.33:
            shard.collect(choice.randint(shard.horizon, shard.now))
        elif step < 0.4:
            walks.append((engine.walk(b"w"), shard.now))
        else:
            walk, at = walks.pop() if walks and step < 0.5 else (None, shard.now)
            at = max(choice.randint(0, at) if step > 0.85 else at, shard.horizon)
            if at > shard.now or (walk is not None and at == shard.horizon):
                continue
            edges = [
                shard.key(choice.choice([0, 256, 500, first + 30 * n])) + choice.choice([b"", b"\x00"]) for n in (0, 1)
            ]
            start, end = sorted(edges)
            reverse, count = choice.random() < 0.5, choice.choice([1, 4, 1000])
            expected = [(key, value) for key, _, value in mvcc.scan(engine, start, end, at)][:: -1 if reverse else 1]
            assert shard.scan(start, end, at, count, reverse=reverse, walk=walk) == expected[:count], f"seed {seed}"
    return len(shard.gaps._gaps)


def test_readers_see_the_same_with_gaps_and_seeks(engine: Engine) -> None:
    assert sum(play(engine, seed) for seed in range(12)) > 12


@pytest.mark.interpreted
def test_readers_see_the_same_when_reads_are_short_and_every_gap_is_noted(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(version_scan, "PASSED_MIN", 1)
    monkeypatch.setattr(version_scan, "LOOKED_MAX", 5)
    monkeypatch.setattr(gaps, "GAPS_MAX", 16)
    assert sum(play(engine, seed) for seed in range(8)) > 8


@pytest.mark.interpreted
@pytest.mark.parametrize("broken", ["wrote", "past"])
def test_gaps_that_are_wrong_are_noticed(broken: str, monkeypatch: pytest.MonkeyPatch) -> None:
    note = Gaps.note
    if broken == "wrote":
        monkeypatch.setattr(Gaps, "wrote", lambda _gaps, _versions: None)
    else:
        monkeypatch.setattr(Gaps, "note", lambda gaps, start, end, _: note(gaps, start, end, 0))
    with pytest.raises(AssertionError):
        sum(play(MemoryEngine(), seed) for seed in range(12))


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("stuck_jobs", [0, 2])
def test_the_next_job_costs_the_same_however_many_are_finished(engine: Engine, reverse: bool, stuck_jobs: int) -> None:
    """Also behind jobs that stay at the head, and after the collection of the finished ones."""
    shard, jobs = Shard(engine), list(range(1, 1000))[:: -1 if reverse else 1]
    shard.write(jobs, b"job")
    costs = []
    for done, job in enumerate(jobs[stuck_jobs:900]):
        shard.looked = 0
        found = shard.scan(shard.key(0), shard.key(2000), shard.now, stuck_jobs + 1, reverse=reverse)
        assert found[-1][0] == shard.key(job)
        costs.append(shard.looked)
        shard.write([job], None)
        if done % 200 == 199:
            shard.collect(shard.now - 100)
    assert max(costs) < 100
    assert shard.thorough < 5


def cost_behind_deleted(engine: Engine, rows: int, versions: int, *, reverse: bool, collected: int = 0) -> int:
    """The versions that a scan looks at for the first row behind deleted ones, when one scan has passed them."""
    shard, head = Shard(engine), 0 if reverse else rows + 1
    if collected:
        shard.write([number for number in range(1, rows + 1) if number % collected >= collected - 20], None)
        shard.collect(shard.now)
    for value in [*[b"job"] * (versions - 1), None]:
        shard.write([n for n in range(1, rows + 1) if not collected or n % collected < collected - 20], value)
    shard.write([head], b"job")
    for _ in range(2):
        shard.looked = 0
        assert shard.scan(shard.key(0), shard.key(60_000), shard.now, 1, reverse=reverse) == [(shard.key(head), b"job")]
    return shard.looked


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("versions", [1, 2, 3, 4, 12])
def test_rows_that_were_deleted_in_bulk_are_passed_once(engine: Engine, reverse: bool, versions: int) -> None:
    assert cost_behind_deleted(engine, 1500, versions, reverse=reverse) < 400


@pytest.mark.parametrize("reverse", [False, True])
def test_deleted_rows_between_collected_ones_are_passed_once(engine: Engine, reverse: bool) -> None:
    assert cost_behind_deleted(engine, 1770, 2, reverse=reverse, collected=300) < 400


@pytest.mark.interpreted
@pytest.mark.parametrize("reverse", [False, True])
def test_a_scan_that_notes_more_gaps_than_are_kept_keeps_its_first_ones(
    reverse: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(version_scan, "LOOKED_MAX", 100)
    monkeypatch.setattr(gaps, "GAPS_MAX", 16)
    assert cost_behind_deleted(MemoryEngine(), 3000, 2, reverse=reverse) < 100


@pytest.mark.parametrize("reverse", [False, True])
def test_old_versions_of_a_row_are_not_stepped_over(engine: Engine, reverse: bool) -> None:
    shard = Shard(engine)
    for _ in range(400):
        shard.write([1, 2], b"%d" % (shard.now + 1))
    found = shard.scan(shard.key(0), shard.key(9), 200, 9, reverse=reverse)
    assert sorted(found) == [(shard.key(1), b"200"), (shard.key(2), b"200")]
    assert shard.looked < 60


def test_rows_that_all_have_many_old_versions_are_passed_by_seeks(engine: Engine) -> None:
    shard, rows = Shard(engine), 200
    for _ in range(12):
        shard.write(range(rows), b"%d" % (shard.now + 1))
    found = shard.scan(shard.key(0), shard.key(rows), shard.now, rows, reverse=False)
    assert found == [(shard.key(number), b"12") for number in range(rows)]
    assert shard.looked < 3 * rows


def test_a_backward_scan_learns_not_to_pass_the_collected_versions_of_hot_rows(engine: Engine) -> None:
    shard, rows = Shard(engine), 40
    for _ in range(100):
        shard.write(range(rows), b"%d" % (shard.now + 1))
    shard.collect(60)
    for _ in range(3):  # the second may begin at a gap that the first has noted
        shard.looked = shard.thorough = 0
        found = shard.scan(shard.key(0), shard.key(rows), shard.now, rows, reverse=True)
    assert found == [(shard.key(number), b"100") for number in reversed(range(rows))]
    assert (shard.thorough, shard.looked) == (0, 2 * rows)


def test_a_backward_scan_sees_what_has_happened_between_hot_rows(engine: Engine) -> None:
    choice, shard = random.Random(1), Shard(engine)
    for _ in range(300):
        shard.write(range(0, 20, 2), b"%d" % shard.now)
        shard.write([choice.randrange(20)], choice.choice([None, None, b"between"]))
        if choice.random() < 0.2:
            shard.collect(max(shard.horizon, shard.now - choice.choice([5, 30])))
        for at in (shard.now, choice.randint(shard.horizon, shard.now)):
            start, end = (shard.key(number) + choice.choice([b"", b"\x00"]) for number in (choice.randrange(5), 19))
            expected = [(key, value) for key, _, value in mvcc.scan(engine, start, end, at)][::-1]
            assert shard.scan(start, end, at, 99, reverse=True) == expected


@pytest.mark.parametrize("removes", [False, True])
def test_scans_that_lose_time_among_removed_keys_have_the_memtable_flushed(tmp_path, removes: bool) -> None:
    with closing(RocksEngine(tmp_path / "data", SharedMemory(8 << 20, 64 << 20))) as engine:
        shard = Shard(engine)
        for _ in range(200):
            shard.write(range(50), b"row")
        if removes:
            shard.collect(shard.now)
        unflushed = engine.memtable_bytes()
        for _ in range(100):  # each takes milliseconds among the removed keys, and a flush is worth fifty
            assert len(shard.scan(shard.key(0), shard.key(50), shard.now, 50, reverse=True)) == 50
        assert (engine.memtable_bytes() < unflushed) == removes
