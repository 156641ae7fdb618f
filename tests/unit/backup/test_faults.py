"""Damaged files, other processes and missing rights at a place cost no good backup, and no restore."""

from __future__ import annotations

import asyncio
import os
import stat
import tempfile
from collections.abc import Iterable
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from shardforge.backup import creation, holds, recovery, upkeep
from shardforge.backup.archive import Archive, Backup
from shardforge.backup.destination import StoredDestination
from shardforge.backup.layout import HEADER
from shardforge.backup.local import LocalCluster
from shardforge.backup.plan import Selection
from shardforge.backup.state import moment_of
from shardforge.errors import DatabaseError, StorageError
from shardforge.losses import LossError
from shardforge.node import Node
from tests.asynchronous import async_fixture
from tests.inprocess import run, session_of

KEY = b"k" * 64 + b"\n"


class Site:
    """A node with a counter that each backup raises, and a folder for the backups."""

    def __init__(self, node: Node, folder: Path) -> None:
        assert node.instance is not None, "running"
        self.cluster = LocalCluster(node.instance)
        self.session = session_of(node)
        self.folder = folder

    async def archive(self, place: type[StoredDestination] = StoredDestination) -> Archive:
        return await Archive.open(place(str(self.folder), create=True), create=True)

    async def back_up(self, place: type[StoredDestination] = StoredDestination, *, full: bool = False) -> Backup:
        await run(self.session, "UPDATE counter SET n = n + 1")
        return await creation.create(self.cluster, await self.archive(place), full=full)

    async def restored(self, *accept: str) -> tuple[int, list[str]]:
        """The counter that a restore brings, and its notices."""
        wanted = Selection("shardforge", "counter", "back")
        found = await recovery.restore(self.cluster, await self.archive(), wanted=wanted, accept=accept)
        [(number,)] = await run(self.session, "SELECT n FROM back")
        await run(self.session, "DROP TABLE back")
        return number, found.notices

    async def problems(self, only: str = "") -> list[str]:
        return [one.backup for one in await upkeep.verify(await self.archive(), only) if one.problem]


@async_fixture
async def site(node):
    await run(session_of(node), "CREATE TABLE counter AS SELECT 0 AS n")
    with tempfile.TemporaryDirectory() as folder:
        yield Site(node, Path(folder, "backups"))


async def test_a_damaged_manifest_costs_only_the_backups_that_need_it(site):
    first, second, third = await site.back_up(), await site.back_up(full=True), await site.back_up()
    manifest = site.folder / second.id / "manifest"
    whole = manifest.read_bytes()
    for damaged in (b"", whole.replace(b'"until": 1', b'"until": 2'), whole.replace(b'"id": "2', b'"id": "\xff')):
        manifest.write_bytes(damaged)
        assert await (await site.archive()).backups() == [first]
    assert await site.problems() == [second.id, third.id]
    assert await site.problems(first.id) == []
    with pytest.raises(LossError):
        await site.restored()
    number, notices = await site.restored("backups")
    assert number == 1
    assert [second.id in notices[0], third.id in notices[1]] == [True, True]
    assert await upkeep.prune(await site.archive(), third.until) == []
    fourth = await site.back_up()
    assert fourth.full
    assert await site.restored() == (4, [])
    assert await upkeep.prune(await site.archive(), fourth.until) == [third.id, second.id, first.id]


class CutOff(StoredDestination):
    """Fails before a backup's manifest is written."""

    async def put(self, name: str, data: bytes) -> None:
        if name.endswith("/manifest"):
            raise StorageError("the line is cut")
        await super().put(name, data)


async def test_an_interrupted_backup_that_is_damaged_begins_anew(site):
    for count, file in enumerate(("started", "000001.sfb"), 1):
        with pytest.raises(StorageError, match="cut"):
            await site.back_up(CutOff)
        [name] = await (await site.archive()).unfinished()
        (site.folder / name / file).write_bytes(b"")
        (site.folder / name / "000002.sfb#17").touch()
        assert (await site.back_up()).id != name
        assert not (site.folder / name).exists()
        assert await site.restored() == (2 * count, [])


async def test_a_backup_that_a_living_process_has_given_up_goes_on_in_another(site):
    class Full(StoredDestination):
        async def put(self, name: str, data: bytes) -> None:
            if name.endswith(".sfb"):
                raise StorageError("the place is full")
            await super().put(name, data)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("shardforge.backup.process.os", SimpleNamespace(getpid=os.getppid, kill=os.kill))
        with pytest.raises(StorageError, match="full"):
            await site.back_up(Full)
    [name] = await (await site.archive()).unfinished()
    assert (await site.back_up()).id == name


async def test_a_backup_that_ends_while_another_begins_stays(site):
    first = await site.back_up()

    class Late(StoredDestination):
        """Its listings of the whole place are from before the other backup was finished."""

        listed = False

        async def names(self, prefix: str = "", start: str = "") -> dict[str, int]:
            found = await super().names(prefix, start)
            self.listed = self.listed or bool(prefix)
            if not self.listed:
                found[f"{first.id}/started"] = found.pop(f"{first.id}/manifest")
            return found

    second = await site.back_up(Late)
    assert await (await site.archive()).backups() == [first, second]


async def test_backups_need_no_right_to_delete(site):
    class Locked(StoredDestination):
        async def delete(self, names: Iterable[str]) -> None:
            raise StorageError("access denied", "42501")

    with pytest.raises(StorageError, match="cut"):
        await site.back_up(CutOff)
    next(site.folder.glob("*/started")).write_bytes(b"")
    assert [(await site.back_up(Locked)).full for _ in range(2)] == [True, False]
    assert await site.restored() == (3, [])


async def test_old_versions_are_kept_while_a_file_is_on_its_way(site):
    renewed = asyncio.Event()
    keep = site.cluster.keep

    async def noted(*arguments, **options):
        await keep(*arguments, **options)
        renewed.set()

    class Slow(StoredDestination):
        async def put(self, name: str, data: bytes) -> None:
            if name.endswith(".sfb"):
                renewed.clear()
                await asyncio.wait_for(renewed.wait(), 60)
            await super().put(name, data)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(holds, "PROTECTION_SECONDS", 1.0)
        patch.setattr(site.cluster, "keep", noted)
        assert (await site.back_up(Slow)).full


async def test_only_the_owner_reads_backups(site):
    await site.back_up()
    modes = {(path.is_dir(), stat.S_IMODE(path.stat().st_mode)) for path in (site.folder, *site.folder.rglob("*"))}
    assert modes == {(True, 0o700), (False, 0o600)}


async def test_two_first_backups_agree_on_one_header(tmp_path: Path) -> None:
    both_have_looked = asyncio.Barrier(2)

    class Racing(StoredDestination):
        async def put_new(self, name: str, data: bytes) -> None:
            await both_have_looked.wait()
            await super().put_new(name, data)

    one, other = await asyncio.gather(*(Archive.open(Racing(str(tmp_path)), KEY, create=True) for _ in range(2)))
    assert one.header == other.header
    (tmp_path / HEADER).unlink()
    await Archive.open(StoredDestination(str(tmp_path)), KEY, create=True)
    with pytest.raises(StorageError, match="initialized the destination first"):
        await one.ensure_header_copies()


@pytest.mark.parametrize("made_with", [KEY, KEY.strip()])
async def test_the_line_end_of_a_key_file_does_not_matter(tmp_path: Path, made_with: bytes) -> None:
    place = StoredDestination(str(tmp_path))
    sealed = (await Archive.open(place, made_with, create=True)).codec.seal(b"rows", "here")
    for end in (b"", b"\n", b"\r\n", b"\n\n"):
        assert (await Archive.open(place, KEY.strip() + end)).codec.open(sealed, "here") == b"rows"
    with pytest.raises(DatabaseError, match="does not match"):
        await Archive.open(place, KEY[1:])


async def test_an_interrupted_restore_says_how_to_go_on_after_a_newer_backup(site):
    await site.back_up()
    archive, wanted = await site.archive(), Selection("shardforge", "counter", "back")
    with (
        patch.object(site.cluster, "begin_restore", wraps=site.cluster.begin_restore) as begun,
        patch.object(recovery.log, "warning") as warned,
    ):
        with patch.object(site.cluster, "write", side_effect=StorageError("cut")), pytest.raises(StorageError):
            await recovery.restore(site.cluster, archive, wanted=wanted)
        await site.back_up()
        moment = await moment_of(archive, datetime.fromisoformat(warned.call_args.args[1].removeprefix("--to ")))
        await recovery.restore(site.cluster, archive, *moment, wanted)
    [interrupted, again] = [call.args[0] for call in begun.call_args_list]
    assert again == interrupted
    assert await run(site.session, "SELECT n FROM back") == [(1,)]
