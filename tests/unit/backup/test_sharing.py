"""Several commands, and several clusters, meet at one place. No moment is lost, and no cluster's backups are mixed."""

from __future__ import annotations

import asyncio
import json
import random
import shutil
from collections.abc import Awaitable, Callable
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from shardforge.backup import creation, levels, process, upkeep
from shardforge.backup.archive import Archive, Backup, moments
from shardforge.backup.cluster import backups_in, newest_protection
from shardforge.backup.destination import StoredDestination
from shardforge.backup.local import LocalCluster
from shardforge.backup.ownership import ForeignDestinationError
from shardforge.backup.plan import Selection
from shardforge.backup.recovery import restore
from shardforge.errors import StorageError
from shardforge.ids import Timestamp
from shardforge.node import Node
from tests.inprocess import run, running_node, session_of

RUN = {"keep_seconds": 600.0}
"""What `backup run` asks for."""

Hook = Callable[[], Awaitable[object]]


class Busy(StoredDestination):
    """Lets something happen before the file with a given ending is written."""

    def __init__(self, folder: Path, ending: str, hook: Hook | None) -> None:
        super().__init__(str(folder), create=True)
        self._ending, self._hook = ending, hook

    async def put(self, name: str, data: bytes) -> None:
        if self._hook is not None and name.endswith(self._ending):
            hook, self._hook = self._hook, None
            await hook()
        await super().put(name, data)


async def cut_off() -> None:
    raise StorageError("the line is cut")


class Site:
    """A node with a counter that is raised before each backup, and the moments at which it had each value."""

    def __init__(self, node: Node, folder: Path) -> None:
        assert node.instance is not None, "running"
        self.instance, self.cluster, self.session = node.instance, LocalCluster(node.instance), session_of(node)
        self.folder = folder
        self.values: dict[Timestamp, int] = {}

    async def archive(self) -> Archive:
        return await Archive.open(StoredDestination(str(self.folder)))

    async def back_up(self, at: str = "", hook: Hook | None = None, to: Path | None = None, **options) -> Backup:
        await run(self.session, "CREATE TABLE IF NOT EXISTS counter AS SELECT 0 AS n")
        [(value,)] = await run(self.session, "UPDATE counter SET n = n + 1 RETURNING n")
        self.values[await self.instance.store.coordinator.oracle.next()] = value
        archive = await Archive.open(Busy(to or self.folder, at, hook), create=True)
        return await creation.create(self.cluster, archive, **options)

    async def value_at(self, moment: Timestamp | None) -> int:
        await restore(self.cluster, await self.archive(), moment, 0, Selection("shardforge", "counter", "back"))
        [(value,)] = await run(self.session, "SELECT n FROM back")
        await run(self.session, "DROP TABLE back")
        return value

    async def check_moments(self, since: Timestamp) -> None:
        wanted = {moment: value for moment, value in self.values.items() if moment >= since}
        assert {moment: await self.value_at(moment) for moment in wanted} == wanted

    async def protected(self) -> dict:
        return await self.instance.store.protected_timestamps.rows()


@pytest.fixture
def machines(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each backup is made on a machine of its own, so that they do not wait for each other."""
    numbers = count()
    monkeypatch.setattr(process, "socket", SimpleNamespace(gethostname=lambda: f"machine {next(numbers)}"))


# ---- moments ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("full", [False, True])
async def test_a_backup_beside_run_has_the_moments_at_once_and_the_next_goes_on_from_it(
    node: Node, tmp_path, full
) -> None:
    site = Site(node, tmp_path)
    first = await site.back_up(**RUN)
    beside = await site.back_up(full=full)
    await site.check_moments(first.until)
    [state] = backups_in(await site.protected(), site.instance.store.oracle.timeline)
    assert (state.continuous, state.last_us, state.running) == (True, beside.time_us, 0)
    last = await site.back_up(**RUN)
    assert (last.base, last.since) == (beside.id, beside.until)
    assert (await site.protected())[(await site.archive()).header.place].timestamp == last.until


async def test_backups_without_run_let_the_cluster_keep_no_versions(node: Node, tmp_path) -> None:
    site = Site(node, tmp_path / "daily")
    await site.back_up(to=tmp_path / "other", **RUN)
    made = [await site.back_up() for _ in range(2)]
    assert [backup.since for backup in made] == [backup.until for backup in made]
    assert sum(row.versions for row in (await site.protected()).values()) == 1


async def test_a_run_with_a_short_interval_does_not_shorten_what_is_kept_for_another(node: Node, tmp_path) -> None:
    site = Site(node, tmp_path)
    await site.back_up(keep_seconds=86400)
    await site.back_up(keep_seconds=10)
    assert (await site.cluster.hold(f"{(await site.archive()).header.place}+look")).keep_seconds > 86000


async def test_run_loses_nothing_while_it_waits_for_a_backup_that_outlasts_its_protection(node: Node, tmp_path) -> None:
    site = Site(node, tmp_path)
    first = await site.back_up(**RUN)
    name = (await site.archive()).header.place
    await site.back_up(".sfb", lambda: site.cluster.release(name))
    await site.back_up(**RUN)
    await site.check_moments(first.until)


async def test_whoever_finishes_the_first_backup_of_run_keeps_the_changes_after_it(node: Node, tmp_path) -> None:
    site = Site(node, tmp_path)
    with pytest.raises(StorageError, match="cut"):
        await site.back_up(".sfb", cut_off, **RUN)
    first = await site.back_up()
    await site.back_up(**RUN)
    await site.check_moments(first.until)


@pytest.mark.usefixtures("machines")
@pytest.mark.parametrize("inner", [{}, RUN], ids=["create", "run"])
@pytest.mark.parametrize("outer", [{}, RUN], ids=["create", "run"])
async def test_two_first_backups_at_once_leave_no_gap_after_that_of_run(node: Node, tmp_path, outer, inner) -> None:
    site = Site(node, tmp_path)
    await site.back_up("/manifest", lambda: site.back_up(**inner), **outer)
    last = await site.back_up(**RUN)
    older, newer, _ = await (await site.archive()).backups()
    await site.check_moments(older.until if outer else newer.until if inner else last.until)


async def test_a_backup_whose_base_is_removed_meanwhile_fails_and_costs_no_moment(node: Node, tmp_path) -> None:
    site = Site(node, tmp_path)
    first = await site.back_up(**RUN)
    archive = await site.archive()
    with pytest.raises(StorageError, match="removed or corrupted meanwhile"):
        await site.back_up("/manifest", lambda: archive.remove(first.id), **RUN)
    last = await site.back_up(**RUN)
    assert list(moments(await archive.backups())) == [(first.until, last.until)]
    await site.check_moments(first.until)


@pytest.mark.usefixtures("machines")
@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(3, 30))])
async def test_no_mix_of_commands_costs_a_moment(tmp_path, monkeypatch, seed) -> None:
    monkeypatch.setattr(levels, "CHAIN_MAX", 3)
    chance = random.Random(seed)
    async with running_node() as node:
        site = Site(node, tmp_path / "place")
        kept_from = (await site.back_up(**RUN)).until
        shutil.copytree(site.folder, tmp_path / "copy")

        async def command(depth: int = 0) -> None:
            options = chance.choice([RUN, RUN, {}, {"full": True}])
            places = [None, None, tmp_path / "other", *([] if options is RUN else [tmp_path / "copy"])]
            hook = chance.choice([None, cut_off, lambda: command(depth + 1), prune]) if depth < 2 else None
            try:
                await site.back_up(
                    chance.choice(["started", ".sfb", "manifest"]), hook, chance.choice(places), **options
                )
            except StorageError as error:
                if "is cut" not in error.message and "meanwhile" not in error.message:
                    raise

        async def prune() -> None:
            nonlocal kept_from
            kept_from = max(kept_from, chance.choice(list(site.values)))
            await upkeep.prune(await site.archive(), kept_from)

        for _ in range(8):
            await command()
        while (await site.back_up(**RUN)).until < max(site.values):
            pass  # it has only finished an interrupted one
        await site.check_moments(kept_from)


# ---- clusters --------------------------------------------------------------------------------------


async def test_a_place_refuses_another_cluster_until_that_takes_it_over(tmp_path) -> None:
    async with running_node() as one, running_node() as two:
        production, restored = Site(one, tmp_path), Site(two, tmp_path)
        await production.back_up()
        await restore(restored.cluster, await restored.archive())
        with pytest.raises(StorageError, match="cut"):
            await production.back_up("/manifest", cut_off)
        files = sorted(tmp_path.rglob("*"))
        with pytest.raises(ForeignDestinationError, match=one.cluster_id) as caught:
            await restored.back_up(**RUN)
        assert (caught.value.sqlstate, "--take-over" in caught.value.hint) == ("55000", True)
        assert (sorted(tmp_path.rglob("*")), await restored.protected()) == (files, {})

        taken, later = await restored.back_up(take_over=True), await restored.back_up()
        assert (taken.full, later.base, later.cluster) == (True, taken.id, two.cluster_id)
        with pytest.raises(ForeignDestinationError, match=two.cluster_id):
            await production.back_up()
        assert await production.value_at(None) == 4
        assert await production.value_at((await (await production.archive()).backups())[0].until) == 1


@pytest.mark.usefixtures("machines")
async def test_a_backup_that_is_under_way_at_a_takeover_is_not_finished(tmp_path) -> None:
    async with running_node() as one, running_node() as two:
        old, new = Site(one, tmp_path), Site(two, tmp_path)
        with pytest.raises(ForeignDestinationError, match="has taken over the destination"):
            await old.back_up(".sfb", lambda: new.back_up(take_over=True))
        assert [backup.cluster for backup in await (await new.archive()).backups()] == [two.cluster_id]


@pytest.mark.usefixtures("machines")
async def test_of_two_clusters_that_begin_at_once_only_one_gets_the_place(tmp_path) -> None:
    both_have_looked = asyncio.Barrier(2)

    class Racing(StoredDestination):
        async def put_new(self, name: str, data: bytes) -> None:
            await both_have_looked.wait()
            await super().put_new(name, data)

    async with running_node() as one, running_node() as two:
        archives = await asyncio.gather(*(Archive.open(Racing(str(tmp_path)), b"k" * 32, create=True) for _ in "12"))
        making = (
            creation.create(Site(node, tmp_path).cluster, at) for node, at in zip((one, two), archives, strict=True)
        )
        assert {type(made) for made in await asyncio.gather(*making, return_exceptions=True)} == {
            Backup,
            ForeignDestinationError,
        }


async def test_the_backups_name_the_owner_if_its_claim_is_damaged(tmp_path) -> None:
    async with running_node() as one, running_node() as two:
        await Site(one, tmp_path).back_up()
        (tmp_path / "cluster-000001").write_bytes(b"")
        with pytest.raises(ForeignDestinationError):
            await Site(two, tmp_path).back_up()
        assert not (await Site(one, tmp_path).back_up()).full


@pytest.mark.parametrize("is_stranger", [False, True])
async def test_a_place_of_an_earlier_release_goes_to_its_next_writer(tmp_path, caplog, is_stranger) -> None:
    async with running_node() as one, running_node() as two:
        manifest = tmp_path / (await Site(one, tmp_path).back_up()).id / "manifest"
        manifest.write_text(json.dumps({k: v for k, v in json.loads(manifest.read_text()).items() if k != "cluster"}))
        (tmp_path / "cluster-000001").unlink()
        writer, other = (two, one) if is_stranger else (one, two)
        assert (await Site(writer, tmp_path).back_up()).full == is_stranger
        assert ("claiming a destination" in caplog.text) == is_stranger
        with pytest.raises(ForeignDestinationError):
            await Site(other, tmp_path).back_up()


async def test_a_cluster_from_a_copy_of_the_disks_is_refused_once_the_original_has_gone_on(
    node: Node, tmp_path
) -> None:
    site = Site(node, tmp_path)
    first, _ = await site.back_up(), await site.back_up()
    name = newest_protection((await site.archive()).header.place)
    await site.instance.store.protected_timestamps.keep(name, first.until, 600, versions=False)
    with pytest.raises(ForeignDestinationError, match="a copy of its disks"):
        await site.back_up()
    await site.back_up(take_over=True)
    await site.back_up()


async def test_a_recovered_cluster_continues_no_backup_of_its_predecessor(node: Node, tmp_path) -> None:
    site = Site(node, tmp_path)
    await site.back_up()
    site.instance.cluster_id = "recovered"
    with pytest.raises(StorageError, match="cut"):
        await site.back_up("started", cut_off, take_over=True)
    assert (await site.back_up()).full
