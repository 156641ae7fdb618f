"""Foreign objects, users and processes at a place: we delete nothing of theirs, and they stop no schedule."""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from shardforge.backup import creation, upkeep
from shardforge.backup.archive import Archive, chain
from shardforge.backup.cluster import Held
from shardforge.backup.destination import StoredDestination
from shardforge.backup.ownership import Claim, owner_of
from shardforge.backup.process import Process
from shardforge.backup.schedule.rules import Terms
from shardforge.backup.state import State
from shardforge.errors import QueryError, StorageError
from tests.unit.backup.test_merging import Counted, CrashError, merge_and_remove, opened, rows_in, small, unmerged
from tests.unit.backup.test_series import Ticking, crash_at, rounds, series_at

__all__ = ["small"]
pytestmark = pytest.mark.usefixtures("small")


@pytest.mark.parametrize("is_folder", [False, True])
async def test_merges_and_pruning_leave_foreign_objects_alone(tmp_path: Path, is_folder: bool) -> None:
    history, archive, made = await unmerged(place := StoredDestination(str(tmp_path)) if is_folder else Counted(), 4)
    first, part = made[0].id, made[1].id
    foreign = [
        *(f"{folder}/manifest" for folder in ("2024", f"2025-kept/{first}", f"{first}.kept", f"{first}/kept/{first}")),
        *(f"{part}/{file}" for file in ("notes", "manifest.old", "kept.sfb")),
        "20200101T000000.000000Z/dump",
    ]
    for name in foreign:
        await place.put(name, b"theirs")
    assert (await archive.survey()).unusable == {}
    await merge_and_remove(history, archive)
    full = await history.back_up(archive, full=True)
    await upkeep.prune(archive, full.until)
    assert ({await place.get(name) for name in foreign}, await archive.backups()) == ({b"theirs"}, [full])


async def test_of_a_backup_that_is_linked_into_the_place_only_the_link_is_removed(tmp_path: Path) -> None:
    place, aside = tmp_path / "place", tmp_path / "aside"
    history, archive, made = await unmerged(StoredDestination(str(place), create=True), 4)
    kept = StoredDestination(str(aside), create=True)
    for backup in made:
        (place / backup.id).symlink_to((place / backup.id).rename(aside / backup.id))
    before = await kept.names()
    await merge_and_remove(history, archive)
    assert await rows_in(await State.find(archive, made[2].until)) == history.rows_at(made[2].until)
    full = await history.back_up(archive, full=True)
    await upkeep.prune(archive, full.until)
    assert before.items() <= (await kept.names()).items()
    assert list((await archive.survey()).folders) == [full.id]


async def test_the_files_of_a_lost_manifest_stay_while_other_backups_need_them() -> None:
    history, _, made = await unmerged(place := Counted(), 2)
    manifest = await place.get(name := f"{made[0].id}/manifest")
    await place.delete([name])
    made.append(await history.back_up(opened(place)))
    await upkeep.prune(opened(place), 0)
    await place.put(name, manifest)
    assert await opened(place).backups() == made


async def test_the_last_claim_counts_when_earlier_ones_have_expired() -> None:
    history, archive, _ = await unmerged(place := Counted(), 1)
    await archive.write("cluster-000003", Claim("another"))
    await place.delete(["cluster-000001"])
    assert await owner_of(opened(place)) == "another"
    with pytest.raises(QueryError, match="another"):
        await history.back_up(archive)


# ---- users -----------------------------------------------------------------------------------------


async def test_folders_that_may_not_be_read_stop_no_backup(tmp_path: Path) -> None:
    closed, scandir = {"lost+found", "private"}, os.scandir

    def guarded(path):  # the tests may run as root, whom no mode keeps out
        if Path(path).name in closed:
            raise PermissionError(path)
        return scandir(path)

    for name in closed:
        (tmp_path / name).mkdir()
        shutil.copy(__file__, tmp_path / name)
    with patch.object(os, "scandir", guarded):
        history, archive = Ticking(), await Archive.open(StoredDestination(str(tmp_path)), create=True)
        first, second = [await history.back_up(archive) for _ in range(2)]
        closed.add(second.id)
        assert (await history.back_up(archive)).base == first.id
        assert list((await archive.survey()).unusable) == [second.id]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
async def test_the_backups_of_root_belong_to_the_user_of_the_place(tmp_path: Path) -> None:
    os.chown(tmp_path, 4711, 4711)
    await unmerged(StoredDestination(str(tmp_path)), 1)
    paths = [Path(folder, name) for folder, folders, files in os.walk(tmp_path) for name in folders + files]
    assert {path.stat().st_uid for path in paths} == {4711}


# ---- processes -------------------------------------------------------------------------------------


class Kept(Ticking):
    """It keeps every change, as a cluster with a schedule does."""

    async def hold(self, name: str) -> Held:
        held = await super().hold(name)
        return replace(held, keep_seconds=60 if held.last else 0)


@pytest.mark.parametrize("is_interrupted", [False, True])
async def test_a_series_goes_on_beside_the_full_backup_of_a_command_and_continues_it(is_interrupted: bool) -> None:
    history, place, made = Kept(), Counted(), []

    async def meanwhile(name: str) -> None:
        if name.endswith(".sfb"):
            place.before = None
            made.extend(await rounds(series, 4))
            with pytest.raises(QueryError, match="is making a backup"):
                await creation.create(history, opened(place), full=True)
            if is_interrupted:
                raise CrashError

    async with series_at(place, history) as (series, _):
        first, _ = await rounds(series, 2)
        place.before = meanwhile
        try:
            await creation.create(history, opened(place), full=True)
        except CrashError:
            made.extend(await rounds(series, 1))
    usable = await opened(place).backups()
    assert not any(backup.full for backup in made)
    assert first.id < chain(usable, usable[-1])[0].id < made[0].id


@pytest.mark.parametrize(
    ("signature", "is_resumed"),
    [
        ({"process": os.getppid(), "birth": "earlier"}, True),
        ({"process": os.getppid(), "birth": "", "namespace": ""}, False),
        ({"namespace": "another container"}, False),
    ],
)
@pytest.mark.skipif(not Path("/proc/self/stat").exists(), reason="the system does not tell when a process has started")
async def test_a_host_name_and_a_process_id_prove_nothing(signature: dict, is_resumed: bool) -> None:
    history, archive = Ticking(), opened(place := Counted())
    history.now = archive.process.wall_us()
    crash_at(place, "manifest")
    with pytest.raises(CrashError):
        await history.back_up(archive)
    [(name, started)] = (await archive.unfinished()).items()
    await archive.write(f"{name}/started", replace(started, **signature))
    assert ((await history.back_up(archive)).id == name) == is_resumed
    assert await place.get(f"{name}/000001.sfb")


async def test_a_process_that_outlives_its_attempt_stops_commands_only_while_that_could_be_finished() -> None:
    history, program, command = Ticking(), opened(place := Counted()), opened(place)
    program.process, command.process = (Process("here", pid, lambda: history.now, lambda _: "once") for pid in (1, 2))
    crash_at(place, "manifest")
    with pytest.raises(CrashError):
        await history.back_up(program)
    horizon, keep, kept = history.now, history.keep, dict(history.kept)
    with pytest.raises(QueryError, match="process 1 is making a backup"):
        await history.back_up(command)
    assert history.kept == kept

    async def keep_unless_collected(name: str, timestamp: int, seconds: float, **options: object) -> None:
        if timestamp <= horizon:
            raise QueryError("the versions are gone", "55000")
        await keep(name, timestamp, seconds, **options)

    history.keep = keep_unless_collected
    assert [await history.back_up(command)] == await command.backups()


async def test_a_full_backup_that_is_asked_for_is_no_interrupted_incremental_one() -> None:
    history, archive, _ = await unmerged(place := Counted(), 1)
    crash_at(place, "manifest")
    with pytest.raises(CrashError):
        await history.back_up(archive)
    assert (await history.back_up(archive, full=True)).full


@pytest.mark.parametrize("is_taken_over", [False, True])
async def test_a_place_that_takes_no_backup_is_pruned_only_by_its_owner(is_taken_over: bool) -> None:
    history, archive = Ticking(), opened(place := Counted())
    async with series_at(place, history) as (series, _):
        made = [*await rounds(series, 1), await history.back_up(archive, full=True)]
        if is_taken_over:
            await archive.write("cluster-000002", Claim("another"))
        series.change(Terms(3600, 1, 0))
        with patch.object(creation, "create", side_effect=StorageError("over quota")), pytest.raises(StorageError):
            await series.now()
        await series._pruning.task
    assert await archive.backups() == (made if is_taken_over else made[1:])
