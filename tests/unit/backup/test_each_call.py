"""Each call to the store goes wrong in turn, and each object is lost in turn. What is called restorable restores."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from copy import deepcopy
from itertools import count

import pytest

from shardforge.backup import creation, merging, upkeep
from shardforge.backup.archive import Archive, Backup, moments
from shardforge.backup.cluster import renewed
from shardforge.backup.destination import Destination, NoDestinationError
from shardforge.backup.process import Process
from shardforge.backup.state import State
from shardforge.errors import StorageError
from shardforge.ids import Timestamp
from shardforge.shard.timeline.horizon import ProtectedTimestamp
from shardforge.sim.workloads.backups import MemoryDestination, on_this_thread
from tests.faulty_place import Fault, FaultyPlace
from tests.sim.mutation import mutated
from tests.unit.backup.test_merging import rows_in, small
from tests.unit.backup.test_series import Paged, Ticking

__all__ = ["small"]
pytestmark = pytest.mark.usefixtures("small")

OLD, NEW = b"0" * 64 + b"\n", b"1" * 64 + b"\n"


class Site(Ticking, Paged):
    """A cluster, its encrypted place, and the moments that its successful backups have promised."""

    size = 5

    def __init__(self, keys: bytes = OLD) -> None:
        super().__init__()
        self.place, self.keys = MemoryDestination(), keys
        self.promised: list[Backup] = []
        self.kept_from = 0

    async def keep(
        self, name: str, timestamp: Timestamp, seconds: float, *, versions: bool, since: int = 0, **_: object
    ) -> None:
        old, new = (ProtectedTimestamp(at, 0, versions=versions) for at in (self.kept.get(name, timestamp), timestamp))
        self.kept[name] = renewed(name, since, old, new).timestamp

    async def open(self, place: Destination | None = None, host: str = "here", *, create: bool = True) -> Archive:
        archive = await Archive.open(place or self.place, self.keys, create=create)
        archive.run, archive.process = on_this_thread, Process(host, 1, lambda: self.now)
        return archive

    async def round(self, archive: Archive) -> None:
        """Make a backup as a series does, and the full one that may be due beside it."""
        self.promised.append(await creation.create(self, archive, keep_seconds=60, in_series=True))
        await creation.finish_full(self, archive, self.promised[-1])

    async def rounds(self, number: int, *, merges: bool = True) -> None:
        archive = await self.open()
        for _ in range(number):
            await self.round(archive)
            if merges:
                await merging.merge(archive)

    async def merge(self, archive: Archive) -> None:
        await merging.merge(archive)

    async def prune(self, archive: Archive) -> None:
        await upkeep.prune(archive, self.kept_from)

    async def work_elsewhere(self) -> None:
        archive = await self.open(host="elsewhere")
        for work in (self.round, self.merge, self.round, self.round, self.merge, self.prune):
            await work(archive)

    async def check(self) -> list[Backup]:
        """Each promised moment is listed, and each listed one has the right rows."""
        try:
            archive = await self.open(create=False)
        except NoDestinationError:
            assert not self.promised
            return []
        usable = await archive.backups()
        for backup in (one for one in self.promised if one.since >= self.kept_from):
            assert any(first <= backup.since and backup.until <= last for first, last in moments(usable))
        for moment in {at for one in usable for at in (one.since, (one.since + one.until) // 2, one.until)}:
            assert await rows_in(await State.find(archive, moment)) == self.rows_at(moment)
        return usable


Work = Callable[[Site, Archive], Awaitable[None]]


async def first_backup(site: Site) -> Work:
    site.write(8)
    return Site.round


async def next_backup(site: Site) -> Work:
    await site.rounds(2)
    site.write(5)
    return Site.round


async def full_backup_with_a_new_key(site: Site) -> Work:
    await site.rounds(2)
    site.keys = NEW + OLD
    return Site.round


async def merge_and_removal_of_parts(site: Site) -> Work:
    await site.rounds(4)
    await site.rounds(3, merges=False)
    return Site.merge


async def pruning(site: Site) -> Work:
    await site.rounds(4)
    site.keys = NEW + OLD
    await site.rounds(2, merges=False)
    site.kept_from = site.promised[-1].since
    return Site.prune


@pytest.fixture(autouse=True)
def a_file_for_each_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(creation, "FILE_BYTES", 1)


async def strike_each_call(scene: Callable[[Site], Awaitable[Work]], fault: Fault) -> None:
    work = await scene(prepared := Site())
    for spared in count():
        site, archive = deepcopy(prepared), None
        place = FaultyPlace(site.place)
        place.arm(fault, spared, site.work_elsewhere)
        with suppress(StorageError):
            await work(site, archive := await site.open(place))
        if not place.struck:
            break
        print(spared, place.struck)
        await site.check()
        await work(site, archive := archive or await site.open(place))
        await place.deliver()
        await site.round(archive)
        assert len(list(moments([one for one in await site.check() if one.until >= site.promised[0].until]))) == 1
    assert spared > 10


@pytest.mark.parametrize(
    "fault", [pytest.param(one, id=one.name, marks=() if one is Fault.LOSE else pytest.mark.slow) for one in Fault]
)
@pytest.mark.parametrize(
    "scene", [first_backup, next_backup, full_backup_with_a_new_key, merge_and_removal_of_parts, pruning]
)
async def test_no_fault_of_a_call_costs_a_moment_and_the_work_can_be_repeated(scene, fault: Fault) -> None:
    await strike_each_call(scene, fault)


@pytest.mark.mutant
async def test_a_backup_that_goes_on_at_the_wrong_row_is_noticed() -> None:
    with mutated(creation._resumed, "started, files, cursor,", 'started, files, b"",'), pytest.raises(AssertionError):
        await strike_each_call(next_backup, Fault.FAIL)


@pytest.mark.parametrize("is_cut_short", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_a_lost_object_costs_only_the_moments_that_need_it_and_backups_go_on(is_cut_short: bool) -> None:
    await pruning(prepared := Site())
    [_, full] = [backup.id for backup in await prepared.check() if backup.full]
    for name in await prepared.place.names():
        print(name)
        site = deepcopy(prepared)
        await (site.place.put(name, b"cut") if is_cut_short else site.place.delete([name]))
        site.kept_from = 0
        if name.endswith((".sfb", "/manifest")):
            site.promised = [one for one in site.promised if one.id < name.partition("/")[0] or name < full < one.id]
        await site.check()
        await site.rounds(1)
        await site.check()


@pytest.mark.parametrize("is_of_an_earlier_release", [False, True])
async def test_a_full_backup_and_what_follows_it_need_nothing_else(is_of_an_earlier_release: bool) -> None:
    await pruning(site := Site())
    if is_of_an_earlier_release:
        await site.place.delete([name for name in await site.place.names() if name.endswith("/header")])
        await site.rounds(1)
    [_, full] = [backup for backup in await site.check() if backup.full]
    header = await site.place.get("shardforge-backup.json")
    await site.place.delete([name for name in await site.place.names() if name < full.id or "/" not in name])
    site.keys, site.kept_from = NEW, full.since
    await site.check()
    await site.rounds(1)
    assert [backup for backup in await site.check() if backup.full] == [full]
    assert await site.place.get("shardforge-backup.json") == header
