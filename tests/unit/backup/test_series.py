"""A series goes on beside its full backups, lists little, and builds on nothing that is damaged."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock, patch

import msgspec
import pytest

from shardforge.backup import creation, decisions, levels, merging, upkeep
from shardforge.backup.archive import Archive, Backup, moments
from shardforge.backup.cluster import Held, Page
from shardforge.backup.destination import NoDestinationError, StoredDestination
from shardforge.backup.layout import HEADER
from shardforge.backup.listing import Listing, Scope
from shardforge.backup.schedule import chores, rules
from shardforge.backup.schedule.job import open_stored
from shardforge.backup.schedule.series import Series
from shardforge.backup.standby.offer import Offer
from shardforge.backup.standby.record import Record
from shardforge.backup.standby.steps import next_step
from shardforge.backup.state import State
from shardforge.errors import QueryError, StorageError
from shardforge.ids import Timestamp
from shardforge.scheduler.waiting import cancel_all
from shardforge.txn.feeds.history import Wanted
from tests.sim.mutation import mutated
from tests.unit.backup.test_merging import (
    Counted,
    CrashError,
    History,
    merge_and_remove,
    opened,
    rows_in,
    rows_in_blocks,
    small,
    unmerged,
)

__all__ = ["small"]
pytestmark = pytest.mark.usefixtures("small")


class Ticking(History):
    """Each hold has a moment of its own, with changes before it."""

    async def hold(self, name: str) -> Held:
        self.write()
        return await super().hold(name)


class Paged(History):
    """A page has `size` versions."""

    size = 2

    async def read(self, wanted: Wanted, cursor: bytes) -> Page:
        pairs = [pair for pair in msgspec.msgpack.decode((await super().read(wanted, b"")).data) if pair[0] >= cursor]
        page, rest = pairs[: self.size], pairs[self.size :]
        return Page(msgspec.msgpack.encode(page), len(page), page[0][0], page[-1][0], rest[0][0] if rest else b"", 0.5)


def crash_at(place: Counted, part: str) -> None:
    async def crash(name: str) -> None:
        if part in name:
            place.before = None
            raise CrashError

    place.before = crash


# ---- full backups ----------------------------------------------------------------------------------


async def follow_a_series(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Full backups take some rounds, and the series is now and then replaced. A standby looks after each step."""
    history, place = Ticking(seed), Counted()
    chance, archive, standby = history.chance, opened(place), opened(place)
    monkeypatch.setattr(creation, "FULL_SECONDS", 105)
    first = await creation.create(history, archive, keep_seconds=60, in_series=True)
    applied, kept_from, fulls = first.until, first.until, 0

    async def look() -> None:
        nonlocal applied
        usable = (await standby.recent()).usable
        while (step := next_step(Offer(usable, {}), Record("place", applied=applied, witness=applied), 0)) is not None:
            assert (step.backup.full, step.backup.after, step.doubt) == (False, applied, None)
            applied = step.at

    for _ in range(40):
        newest = await creation.create(history, archive, keep_seconds=60, in_series=True)
        await look()
        await merging.merge(archive)
        if chance.random() < 0.25:
            fulls += await creation.finish_full(history, archive, newest) is not None
            await look()
        if chance.random() < 0.2:
            await upkeep.prune(archive, kept_from := max(kept_from, newest.until - 50_000_000))
        if chance.random() < 0.1:
            archive = opened(place)
        survey = await opened(place).survey()
        [(oldest, last)] = moments(survey.usable)
        assert (oldest <= kept_from, last, survey.unusable) == (True, applied, {})
        moment = chance.choice([last, *(at for at, _, _ in history.commits if at >= oldest)])
        read = chance.choice([rows_in, rows_in_blocks])
        assert await read(await State.find(archive, Timestamp(moment))) == history.rows_at(moment)
    assert fulls > 1
    assert oldest > first.until


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 12))])
async def test_full_backups_leave_no_hole_in_the_changes(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    await follow_a_series(seed, monkeypatch)


@pytest.mark.mutant
async def test_a_merge_across_a_full_backup_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    with mutated(levels._runs, "for cut in cuts", "for cut in ()"), pytest.raises(AssertionError):
        await follow_a_series(0, monkeypatch)


class Forgetful(Ticking):
    """It refuses to keep the versions of a hold that has ended, and notes for how long each is kept."""

    def __init__(self) -> None:
        super().__init__()
        self.ended: set[str] = set()
        self.seconds: dict[str, float] = {}

    async def keep(self, name: str, timestamp: Timestamp, seconds: float, **options: object) -> None:
        if name in self.ended:
            raise QueryError("the versions are gone", "55000")
        self.seconds[name] = seconds
        await super().keep(name, timestamp, seconds, **options)


async def with_a_full_backup_begun(history: History, archive: Archive, keep_seconds: float = 60) -> tuple[Backup, str]:
    """Make two backups, and return the second one and the hold of a full one that begins beside it."""
    await creation.create(history, archive, keep_seconds=keep_seconds, in_series=True)
    with patch.object(creation, "FULL_SECONDS", 0):
        newest = await creation.create(history, archive, keep_seconds=keep_seconds, in_series=True)
    [started] = (await archive.unfinished()).values()
    return newest, started.hold


async def test_a_full_backup_is_protected_until_after_the_next_backup() -> None:
    _, hold = await with_a_full_backup_begun(history := Forgetful(), opened(Counted()), 3 * 86400)
    assert history.seconds[hold] == 3 * 86400


async def test_a_dead_full_backup_that_cannot_be_deleted_holds_up_no_later_one() -> None:
    history, archive, begun = Forgetful(), opened(place := Counted()), Mock()
    place.may_delete = False
    _, hold = await with_a_full_backup_begun(history, archive)
    history.ended.add(hold)
    with patch.object(creation, "FULL_SECONDS", 0):
        for _ in range(2):
            newest = await creation.create(history, archive, keep_seconds=60, in_series=True, on_full=begun)
    assert (begun.call_count, (await creation.finish_full(history, archive, newest)).full) == (1, True)


async def test_a_new_full_backup_does_not_give_way_for_the_failures_of_the_last() -> None:
    history, place = Forgetful(), Counted()
    async with series_at(place, history) as (series, _):
        await rounds(series, 1)
        with patch.object(creation, "FULL_SECONDS", 0):
            with patch.object(creation, "finish_full", side_effect=StorageError("away")):
                await rounds(series, 1)
            assert series.full_stuck_seconds is not None
            history.ended.update(started.hold for started in (await opened(place).unfinished()).values())
            await series.now()
            assert series.full_stuck_seconds is None


async def test_the_cluster_hears_of_a_full_backup_whose_attempt_ended_at_its_manifest() -> None:
    history, archive = Ticking(), opened(Counted())
    newest, _ = await with_a_full_backup_begun(history, archive)
    with patch.object(history, "keep", side_effect=[None, CrashError]), pytest.raises(CrashError):
        await creation.finish_full(history, archive, newest)
    await creation.create(history, archive, keep_seconds=60, in_series=True)
    [_, full] = [backup for backup in await archive.backups() if backup.full]
    assert (await history.hold("place")).full == full.until


async def test_a_late_file_of_an_earlier_attempt_costs_no_row(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(creation, "FILE_BYTES", 1)
    history, place = Paged(), Counted()
    crash_at(place, "/000003")
    with pytest.raises(CrashError):
        await history.back_up(opened(place), changes=60)
    [second] = [name for name in await place.names() if "/000002" in name]
    late = await place.get(second)
    await place.delete([second])
    history.size = 5
    crash_at(place, "/000004")
    with pytest.raises(CrashError):
        await creation.create(history, opened(place))
    await place.put(second, late)
    await creation.create(history, opened(place))
    assert await rows_in(await State.find(opened(place), None)) == history.rows_at(history.now)


# ---- listings --------------------------------------------------------------------------------------


async def test_a_folder_is_listed_from_a_backup_on_and_whole_when_that_is_gone(tmp_path: Path) -> None:
    history, archive, made = await unmerged(place := StoredDestination(str(tmp_path)), 3)
    listed = {name.partition("/")[0] for name in await place.names(start=made[1].id)}
    assert listed == {made[1].id, made[2].id, "cluster-000001", HEADER}
    reader = opened(place)
    await reader.survey()
    made.append(await history.back_up(archive))
    assert (await reader.survey(made[2].id)).usable == made
    await place.delete(await place.names())
    assert (await reader.survey(made[3].id)).usable == []


async def test_a_slow_listing_does_not_undo_a_later_one() -> None:
    listing, answer = Listing[str](), asyncio.Future[dict[str, str]]()
    slow = asyncio.create_task(listing.renew(Scope(), lambda: answer))
    await asyncio.sleep(0)
    await listing.renew(Scope("b"), lambda: asyncio.sleep(0, {"c": "new"}))
    answer.set_result({"a": "old", "b": "old"})
    await slow
    assert listing.folders == {"a": "old", "c": "new"}


async def test_only_a_destination_that_has_never_answered_is_made(tmp_path: Path) -> None:
    for folder in (tmp_path, tmp_path / "unmounted"):
        with pytest.raises(NoDestinationError):
            await open_stored(str(folder), "", create=False)
    assert await StoredDestination(str(tmp_path)).get(HEADER) is None
    assert not (tmp_path / "unmounted").exists()


# ---- damage ----------------------------------------------------------------------------------------


@asynccontextmanager
async def series_at(place: Counted, history: History) -> AsyncIterator[tuple[Series, Mock]]:
    archive, listener = opened(place), Mock()
    await place.put(HEADER, msgspec.json.encode(archive.header))
    series = Series(history, lambda: asyncio.sleep(0, archive), rules.Terms(3600, 0, 0), listener, lambda: history.now)
    running = asyncio.create_task(series.run(0))
    try:
        yield series, listener
    finally:
        await cancel_all([running])


async def rounds(series: Series, number: int) -> list[Backup]:
    made = []
    for _ in range(number):
        made.append(await series.now())
        await asyncio.gather(*(chore.task for chore in series._chores if chore.task))
    return made


def told(listener: Mock, chore: str) -> list[str]:
    calls = [call.args for call in listener.chore_ended.call_args_list]
    return [error.sqlstate if error else "" for name, error in calls if name == chore]


async def test_a_series_tells_of_a_damaged_backup_and_makes_a_full_one() -> None:
    history, place = Ticking(), Counted()
    async with series_at(place, history) as (series, listener):
        _, _, damaged = await rounds(series, 3)
        await place.put(f"{damaged.id}/000001.sfb", bytes(damaged.size))
        await rounds(series, 3)
    assert told(listener, chores.CHAIN)[-2:] == ["XX001", ""]
    (_, before), (after, _) = listener.made.call_args.args[1]
    assert before < damaged.until < after
    assert await rows_in(await State.find(opened(place), None)) == history.rows_at(history.now)


async def test_no_backup_continues_one_that_has_lost_a_file() -> None:
    history, place = Ticking(), Counted()
    async with series_at(place, history) as (series, listener):
        _, damaged = await rounds(series, 2)
        await place.delete([f"{damaged.id}/000001.sfb"])
        await rounds(series, 1)
    assert "XX001" in told(listener, chores.CHAIN)
    assert await rows_in(await State.find(opened(place), None)) == history.rows_at(history.now)


async def test_a_backup_after_a_long_interval_continues_no_chain_that_has_lost_its_first_file() -> None:
    history, archive = Ticking(), opened(place := Counted())
    first, *_ = [await creation.create(history, archive, keep_seconds=60, in_series=True) for _ in range(3)]
    await place.delete([f"{first.id}/000001.sfb"])
    history.now += 86400_000_000
    assert (await creation.create(history, archive, keep_seconds=60, in_series=True)).full


async def test_a_merge_that_cannot_be_read_back_replaces_nothing_and_rests() -> None:
    class Garbling(Counted):
        async def put(self, name: str, data: bytes) -> None:
            await super().put(name, b"\0" + data[1:] if "merged" in name else data)

    async with series_at(place := Garbling(), Ticking()) as (series, listener):
        made = await rounds(series, 7)
    assert [state for state in told(listener, chores.MERGING) if state] == ["58030"]
    assert await opened(place).backups() == made


async def test_a_merge_in_a_node_rests_for_a_multiple_of_its_sorting(monkeypatch: pytest.MonkeyPatch) -> None:
    _, archive, _ = await unmerged(Counted(), 4)
    sleep = AsyncMock()
    clock = SimpleNamespace(time=count().__next__)
    monkeypatch.setattr(merging, "asyncio", SimpleNamespace(get_running_loop=lambda: clock))
    monkeypatch.setattr(merging, "unpatched", SimpleNamespace(sleep=sleep))
    assert await merging.merge(archive, 6.0)
    assert {call.args for call in sleep.call_args_list} == {(6.0,)}


# ---- what is left over -----------------------------------------------------------------------------


async def test_a_merge_keeps_the_files_of_one_that_ends_the_run_before() -> None:
    history, archive, made = await unmerged(place := Counted(), 3)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(decisions, "base_in", lambda needed: needed[0])
        await history.back_up(archive)
    for _ in range(2):
        await history.back_up(archive)
    await place.put(under_way := f"{made[2].id}/merged-01-other-{made[2].id}/000001.sfb", b"rows")
    archive.unmergeable[made[1].id] = StorageError("archived", "42501")
    await archive.survey()
    await merge_and_remove(history, archive)
    assert await place.get(under_way) == b"rows"


async def test_an_interrupted_pruning_leaves_nothing_behind() -> None:
    history, archive, _ = await unmerged(place := Counted(), 4)
    await merge_and_remove(history, archive)
    full = await history.back_up(archive, full=True)
    merged = next(backup for backup in await archive.backups() if backup.level)
    await place.delete([f"{merged.folder}/manifest"])  # the first step of its removal
    await upkeep.prune(opened(place), full.time_us)
    assert {name.partition("/")[0] for name in await place.names() if "/" in name} == {full.id}
