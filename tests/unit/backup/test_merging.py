"""Merges keep every moment and keep a place small, also when they are cut off or meet readers and each other."""

from __future__ import annotations

import asyncio
import random
from bisect import bisect_left
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest

from shardforge.backup import creation, levels, merging, upkeep
from shardforge.backup.archive import Archive, Backup, chain, id_of, moments
from shardforge.backup.blocks import Codec
from shardforge.backup.cluster import Held, Page
from shardforge.backup.destination import Destination, StoredDestination
from shardforge.backup.header import FORMAT, Header
from shardforge.backup.layout import HEADER
from shardforge.backup.schedule.rules import Terms
from shardforge.backup.schedule.series import Series
from shardforge.backup.state import State
from shardforge.errors import StorageError
from shardforge.ids import Timestamp
from shardforge.scheduler.waiting import cancel_all
from shardforge.sim.workloads.backups import MemoryDestination
from shardforge.sql.bulk.restored_pages import rows_of
from shardforge.storage import mvcc
from shardforge.txn.feeds.history import Wanted
from tests.sim.mutation import mutated

INTERVAL = 10_000_000
EVERYTHING = [(b"a", b"z")]
KEYS = [b"k%03d" % number for number in range(40)]
_tokens = count()


class History:
    """The versions of some keys, of which backups are made as of a cluster's."""

    def __init__(self, seed: int = 0) -> None:
        self.chance = random.Random(seed)
        self.now = Timestamp(1_800_000_000_000_000)
        self.commits: list[tuple[int, bytes, bytes | None]] = []
        self.kept: dict[str, Timestamp] = {}
        self.pairs_read = 0

    def write(self, changes: int = 3) -> None:
        for offset in sorted(self.chance.sample(range(1, INTERVAL), changes)):
            value = self.chance.randbytes(8) if self.chance.random() < 0.7 else None
            self.commits.append((self.now + offset, self.chance.choice(KEYS), value))
        self.now = Timestamp(self.now + INTERVAL)

    def rows_at(self, moment: int) -> dict[bytes, bytes]:
        newest = {key: value for at, key, value in self.commits if at <= moment}
        return {key: value for key, value in newest.items() if value is not None}

    async def back_up(
        self, archive: Archive, *, full: bool = False, keep_seconds: float = 60, changes: int = 3
    ) -> Backup:
        self.write(changes)
        return await creation.create(self, archive, full=full, keep_seconds=keep_seconds)

    async def hold(self, name: str) -> Held:
        last, full, newest = (self.kept.get(name.partition("+")[0] + end, 0) for end in ("", "=full", "=newest"))
        return Held(self.now, last, full, 0, (), "one", newest)

    async def keep(self, name: str, timestamp: Timestamp, seconds: float, **_: object) -> None:
        self.kept[name] = timestamp

    async def release(self, name: str) -> None:
        self.kept.pop(name, None)

    async def read(self, wanted: Wanted, cursor: bytes) -> Page:
        after, since, until = wanted
        late = self.commits[bisect_left(self.commits, (after + 1,)) : bisect_left(self.commits, (until + 1,))]
        pairs = sorted(mvcc.put_version(key, at, value) for at, key, value in late)
        pairs = sorted(mvcc.newest_pairs(pairs, after, since) + mvcc.all_pairs(pairs, since, until))
        self.pairs_read += len(pairs)
        if not pairs:
            return Page(b"", 0, b"", b"", b"", 1.0)
        return Page(msgspec.msgpack.encode(pairs), len(pairs), pairs[0][0], pairs[-1][0], b"", 1.0)


class CrashError(Exception):
    """The process is gone, and tidies nothing up."""


class Counted(MemoryDestination):
    """Counts requests and listed names, and lets something happen before each change."""

    def __init__(self) -> None:
        super().__init__()
        self.counts: Counter[str] = Counter()
        self.before: Callable[[str], Awaitable[None]] | None = None
        self.may_delete = True

    async def put(self, name: str, data: bytes) -> None:
        if self.before is not None:
            await self.before(name)
        self.counts["requests"] += 1
        if name.endswith(".sfb"):
            self.counts["merged bytes" if "merged" in name else "bytes"] += len(data)
        await super().put(name, data)

    async def get(self, name: str) -> bytes | None:
        self.counts["requests"] += 1
        return await super().get(name)

    async def names(self, prefix: str = "", start: str = "") -> dict[str, int]:
        found = await super().names(prefix, start)
        self.counts.update(requests=1, listed=len(found))
        return found

    async def delete(self, names: Iterable[str]) -> None:
        if not self.may_delete:
            raise StorageError("access denied", "42501")
        for name in names:
            if self.before is not None:
                await self.before(name)
            self.counts["requests"] += 1
            await super().delete([name])


async def _here(call):
    return call()


def opened(place: Destination) -> Archive:
    return Archive(place, Header(FORMAT, "place"), Codec(), _here, lambda: str(next(_tokens)))


async def rows_in(state: State) -> dict[bytes, bytes]:
    return {key: value async for rows in state.rows(EVERYTHING) for key, value in rows}


async def rows_in_blocks(state: State) -> dict[bytes, bytes]:
    pages = [msgspec.msgpack.encode(page) async for page, _ in state.blocks(EVERYTHING, b"", 100)]
    return {key: value for page in pages for key, value in rows_of(page).items()}


async def chain_of_release_0_4(archive: Archive, moment: Timestamp) -> list[Backup]:
    """The backups that the previous release reads for a moment. It knows nothing of merges."""
    usable: dict[str, Backup] = {}
    for name in sorted(name for name in await archive.place.names() if name.endswith("/manifest")):
        found = await archive.document(name, Backup)
        assert name.endswith(f"{id_of(found.until)}/manifest")
        assert not found.base or found.base in usable
        usable[found.id] = found
    return chain(list(usable.values()), next(backup for backup in usable.values() if backup.has(moment)))


@pytest.fixture
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Few backups make several levels, and few rows several blocks and files."""
    monkeypatch.setattr(levels, "FAN_IN", 3)
    for name, value in {"GRACE_SECONDS": 20, "PAGE_BYTES": 60, "FILE_BYTES": 400, "_STEP_PAIRS": 2}.items():
        monkeypatch.setattr(merging, name, value)


async def compare_moments(seed: int, *, crashes: bool) -> None:
    history, place = History(seed), Counted()
    chance, archive = history.chance, opened(place)

    async def disturb(_: str) -> None:
        if chance.random() < 0.08:
            raise CrashError
        if chance.random() < 0.05:
            place.before = None
            await merging.merge(opened(place))

    made = []
    for _ in range(45):
        options = chance.choice([{"full": True}, {"keep_seconds": 0}, {"changes": 0}, *[{}] * 37])
        made.append(await history.back_up(archive, **options))
        place.before = disturb if crashes else None
        try:
            await merging.merge(archive)
        except CrashError:
            archive = opened(place)
        place.before = None
        survey = await archive.survey()
        assert (list(moments(survey.usable)), survey.unusable) == (list(moments(made)), {})
        moment = chance.choice(made).until
        assert await rows_in(await State.find(archive, moment)) == history.rows_at(moment)
    await merging.merge(archive)
    assert len(await archive.backups()) < len(made) / 2
    assert not any(one.problem for one in await upkeep.verify(archive))
    for moment in (at for at, _, _ in history.commits if any(backup.has(at) for backup in made)):
        read = chance.choice([rows_in, rows_in_blocks])
        assert await read(await State.find(archive, moment)) == history.rows_at(moment)
    for backup in made[::4]:
        previous = State(archive, await chain_of_release_0_4(archive, backup.until), backup.until)
        assert await rows_in(previous) == history.rows_at(backup.until)


@pytest.mark.usefixtures("small")
@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 12))])
async def test_every_moment_has_the_same_rows_after_merges(seed: int, crashes: bool) -> None:
    await compare_moments(seed, crashes=crashes)


BROKEN = {
    "it drops tombstones": mutated(merging._Sorter.sort_into, "key != self.last", "key[-1] & 1"),
    "it keeps one version of a key": mutated(
        merging._Sorter.sort_into, "key != self.last", "key[:-8] != self.last[:-8]"
    ),
    "it sorts past the blocks at hand": mutated(merging._Sorter._step, "high = min(", "high = max("),
}


@pytest.mark.mutant
@pytest.mark.usefixtures("small")
@pytest.mark.parametrize("name", BROKEN)
async def test_a_merge_that_loses_a_moment_is_noticed(name: str) -> None:
    with BROKEN[name], pytest.raises(AssertionError):
        await compare_moments(0, crashes=False)


@pytest.mark.parametrize("backups", [100, pytest.param(2200, marks=pytest.mark.slow)])
async def test_a_backup_costs_no_more_at_an_old_place(backups: int) -> None:
    history, place = History(), Counted()
    archive, longest, costs = opened(place), 0, []
    await place.put(HEADER, msgspec.json.encode(archive.header))
    for _ in range(backups):
        before = place.counts.copy()
        await history.back_up(archive)
        costs.append(place.counts - before)
        await merging.merge(archive)
        longest = max(longest, len(usable := await archive.backups()))
    assert len(chain(usable, usable[-1])) == len(usable)
    assert longest <= 1 + 15 * (1 + max(backup.level for backup in usable))
    assert max(cost["requests"] for cost in costs[1:]) <= 13
    assert max(cost["listed"] for cost in costs) <= 3 * 2 * 4
    assert place.counts["requests"] <= 19 * backups
    assert place.counts["merged bytes"] <= 2 * place.counts["bytes"]
    assert history.pairs_read <= len(history.commits)
    assert await rows_in(await State.find(opened(place), None)) == history.rows_at(history.now)


async def test_without_the_right_to_delete_nothing_is_merged_and_chains_stay_short() -> None:
    history, place = History(), Counted()
    archive, place.may_delete = opened(place), False
    for _ in range(100):
        await history.back_up(archive)
        assert await merging.merge(archive) == []
    backups = await archive.backups()
    assert max(len(chain(backups, backup)) for backup in backups) <= levels.CHAIN_MAX
    assert (place.counts["merged bytes"], history.pairs_read < 2 * len(history.commits)) == (0, True)


async def test_a_chain_ends_when_its_changes_outweigh_its_full_backup(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(levels, "CHANGES_BYTES_MIN", 1000)
    history, archive = History(), opened(Counted())
    made = [await history.back_up(archive, changes=changes) for changes in (3, 3, 200, 3)]
    assert [backup.full for backup in made] == [True, False, False, True]


async def unmerged(place: Destination, backups: int = 7) -> tuple[History, Archive, list[Backup]]:
    history, archive = History(), opened(place)
    return history, archive, [await history.back_up(archive, changes=20) for _ in range(backups)]


async def merge_and_remove(history: History, archive: Archive) -> None:
    for _ in range(3):
        await merging.merge(archive)
        await history.back_up(archive)
    await merging.merge(archive)


@pytest.mark.usefixtures("small")
@pytest.mark.parametrize("read", [rows_in, rows_in_blocks])
async def test_a_reader_goes_on_in_the_merged_backup(read) -> None:
    history, archive, made = await unmerged(place := Counted())
    state = await State.find(opened(place), Timestamp(made[5].until - INTERVAL // 2))
    await merge_and_remove(history, archive)
    assert not await place.names(made[1].id)
    assert await read(state) == history.rows_at(state.at)


@pytest.mark.usefixtures("small")
async def test_verify_reads_the_merged_backup_in_place_of_removed_parts() -> None:
    class Overtaken(Counted):
        is_due = False

        async def part(self, name: str, start: int, length: int) -> bytes:
            if self.is_due:
                self.is_due = False
                await merge_and_remove(history, archive)
            return await super().part(name, start, length)

    history, archive, _ = await unmerged(place := Overtaken())
    place.is_due = True
    assert await upkeep.verify(opened(place)) == [(backup.id, "") for backup in await archive.backups()]


@pytest.mark.usefixtures("small")
async def test_a_backup_whose_base_was_merged_away_continues_the_merged_one() -> None:
    history, archive, made = await unmerged(place := Counted(), 4)
    history.kept["place"] = history.kept["place=newest"] = made[2].until
    with pytest.MonkeyPatch.context() as patch:  # it has begun before the last one was finished
        patch.setattr(creation, "admit", lambda *_, **__: asyncio.sleep(0, (1, made[0].lineage)))
        late = await history.back_up(archive)
    assert late.base == made[2].id
    manifest = await place.get(f"{late.id}/manifest")
    await place.delete([f"{late.id}/manifest"])
    [merged] = await merging.merge(archive)
    await place.put(f"{late.id}/manifest", manifest)
    assert [backup.base for backup in await archive.backups()] == ["", made[0].id, merged.id]
    await merge_and_remove(history, archive)
    for moment, _, _ in history.commits[20::3]:
        assert await rows_in(await State.find(archive, moment)) == history.rows_at(moment)


@pytest.mark.usefixtures("small")
@pytest.mark.slow
async def test_the_previous_release_finds_the_base_of_a_backup_that_has_shortened_its_chain() -> None:
    history, archive = History(), opened(Counted())
    made = [await history.back_up(archive) for _ in range(3 * levels.CHAIN_MAX + 2)]
    assert any(backup.since > backup.after > made[0].until for backup in made)
    await merge_and_remove(history, archive)
    previous = State(archive, await chain_of_release_0_4(archive, history.now), history.now)
    assert await rows_in(previous) == history.rows_at(history.now)


@pytest.mark.usefixtures("small")
async def test_a_damaged_backup_stays_as_it_is_and_the_others_are_merged() -> None:
    _, archive, made = await unmerged(place := Counted(), 6)
    await place.put(f"{made[2].id}/000001.sfb", bytes(made[2].size))
    assert [backup.after for backup in await merging.merge(archive)] == [made[2].until]
    assert [one.backup for one in await upkeep.verify(archive) if one.problem] == [made[2].id]


@pytest.mark.usefixtures("small")
async def test_an_encrypted_folder_is_merged_and_pruned_without_a_trace(tmp_path: Path) -> None:
    history, archive = History(), await Archive.open(StoredDestination(str(tmp_path)), b"k" * 32, create=True)
    made = [await history.back_up(archive) for _ in range(4)]
    [merged] = await merging.merge(archive)
    again = await Archive.open(StoredDestination(str(tmp_path)), b"k" * 32)
    assert await rows_in(await State.find(again, made[2].until)) == history.rows_at(made[2].until)
    full = await history.back_up(archive, full=True)
    assert await upkeep.prune(archive, full.time_us) == [merged.id, made[0].id]
    assert await asyncio.to_thread(lambda: {path.name for path in tmp_path.iterdir()}) == {
        full.id,
        "cluster-000001",
        HEADER,
    }


@pytest.mark.usefixtures("small")
async def test_a_series_merges_its_backups() -> None:
    history, place, merged = History(), Counted(), asyncio.Event()
    archive, listener = await Archive.open(place, create=True), Mock()

    async def notice(name: str) -> None:
        if name.endswith("/manifest") and "merged" in name:
            merged.set()

    place.before = notice
    series = Series(history, lambda: asyncio.sleep(0, archive), Terms(3600, 0, 0), listener, lambda: history.now)
    running = asyncio.create_task(series.run(0))
    try:
        for _ in range(4):
            history.write()
            await series.now()
        await asyncio.wait_for(merged.wait(), 60)
    finally:
        await cancel_all([running])
    assert any(backup.level for backup in await archive.backups())
    assert {call.args[1] for call in listener.chore_ended.call_args_list} == {None}
