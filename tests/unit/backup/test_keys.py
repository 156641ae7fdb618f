"""The key of a place can be changed, and each key file of an earlier release keeps its meaning."""

from __future__ import annotations

import asyncio
import base64
import hashlib
from codecs import BOM_UTF8
from functools import partial
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from shardforge.backup import creation, header, upkeep
from shardforge.backup.archive import Archive, chain
from shardforge.backup.destination import StoredDestination
from shardforge.backup.local import LocalCluster
from shardforge.backup.schedule import series
from shardforge.backup.schedule.rules import Terms
from shardforge.backup.standby.record import read_record
from shardforge.backup.standby.roles import Roles
from shardforge.backup.standby.source import open_source
from shardforge.backup.state import State
from shardforge.errors import QueryError, StorageError
from shardforge.scheduler.waiting import cancel_all
from tests.inprocess import run, running_node, session_of
from tests.unit.backup.test_each_call import NEW, OLD, Site
from tests.unit.backup.test_merging import Counted, CrashError, rows_in, small
from tests.unit.backup.test_series import crash_at, rounds
from tests.unit.backup.test_standby_columns import applied

__all__ = ["small"]
pytestmark = pytest.mark.usefixtures("small")

NEW_ID = hashlib.sha256(NEW).hexdigest()[:8]
EARLIER_FILES = {
    "usual": OLD,
    "no line end": OLD.strip(),
    "two lines": OLD + b"2" * 64 + b"\n",
    "comment": b"# the key of the shop's backups, made in 2026\n" + OLD,
    "binary": bytes(range(10, 60)),
    "binary with a last carriage return": bytes(range(60, 12, -1)),
    "windows": BOM_UTF8 + OLD.strip() + b"\r\n",
    "blank lines": b"\n" + OLD + b"\n\n",
    "wrapped": base64.encodebytes(bytes(range(200))),
}


async def lines_of(site: Site) -> list[str]:
    archive = await site.open()
    return upkeep.key_lines(await archive.survey(), archive.codec.keys)


@pytest.mark.parametrize("old", EARLIER_FILES.values(), ids=EARLIER_FILES)
async def test_a_whole_file_stays_one_key_and_another_can_be_put_before_it(old: bytes) -> None:
    site = Site(old)
    with patch.object(header, "first_secret", lambda contents: contents):  # as release 0.5.0 begins a place
        await site.rounds(1)
    await site.check()
    for site.keys in (old + NEW, old + b"\n" + NEW, NEW + old):
        await site.rounds(1)
    assert [(one.full, one.key) for one in await site.check()] == [
        (True, ""),
        (False, ""),
        (False, ""),
        (True, NEW_ID),
        (False, NEW_ID),
    ]
    site.keys = old + NEW
    await site.check()


@pytest.mark.parametrize("old", ["usual", "windows"])
async def test_an_editor_may_put_a_byte_order_mark_before_the_new_key(old: str) -> None:
    await (site := Site(EARLIER_FILES[old])).rounds(1)
    site.keys = BOM_UTF8 + (NEW + OLD).replace(b"\n", b"\r\n")
    await site.rounds(1)
    assert (await site.check())[-1].key == NEW_ID


@pytest.mark.parametrize("mark", [b"", BOM_UTF8])
async def test_a_new_place_needs_only_the_first_key(mark: bytes) -> None:
    await (site := Site(mark + NEW + EARLIER_FILES["binary"])).rounds(1)
    site.keys = NEW
    await site.check()


@pytest.mark.parametrize(("keys", "sqlstate"), [(NEW, "28P01"), (b"a phrase that is meant as a key\n" + OLD, "22023")])
async def test_a_wrong_file_changes_no_key(keys: bytes, sqlstate: str) -> None:
    await (site := Site()).rounds(1)
    with pytest.raises(QueryError) as raised:
        await Archive.open(site.place, keys, create=True)
    assert raised.value.sqlstate == sqlstate


async def test_the_listing_says_when_the_old_key_can_go() -> None:
    await (site := Site()).rounds(3)
    site.keys = NEW + OLD
    last = await creation.create(site, await site.open(), keep_seconds=60, in_series=True)
    writes, old = f"key {NEW_ID}, in line 1 of the key file, writes", "the original key, in line 2 of the key file, is"
    assert await lines_of(site) == [writes, f"{old} needed up to backup {last.id}"]
    await site.rounds(5)
    assert await lines_of(site) == [writes, f"{old} needed up to backup {site.promised[2].id}"]
    site.keys = NEW
    assert (await lines_of(site))[1].endswith(f"is not in the key file: up to backup {site.promised[2].id}")
    assert await upkeep.prune(await site.open(), site.promised[2].until) == []
    site.kept_from = last.until
    await site.prune(await site.open())
    await site.rounds(1)
    site.keys = NEW + OLD
    assert await lines_of(site) == [writes, f"{old} not needed here"]
    await site.check()


async def test_no_key_is_called_needless_while_a_manifest_is_in_cold_storage() -> None:
    await (site := Site()).rounds(1)
    site.keys, cold, get = NEW + OLD, site.promised[0].id, site.place.get
    await site.rounds(1)

    async def get_unless_cold(name: str) -> bytes | None:
        if name.startswith(cold):
            raise StorageError("InvalidObjectState", "42501")
        return await get(name)

    site.place.get = get_unless_cold
    assert (await lines_of(site))[1].endswith(f"may be needed up to backup {cold}, which cannot be read")


async def test_a_key_that_goes_before_the_next_full_backup_has_ended_costs_only_its_moments() -> None:
    await (site := Site()).rounds(3)
    site.keys = NEW + OLD
    await creation.create(site, await site.open(), keep_seconds=60, in_series=True)
    site.keys, site.kept_from = NEW, site.now
    await site.rounds(5)
    await upkeep.prune(await site.open(), site.promised[0].until)
    await site.check()
    site.keys, site.kept_from = NEW + OLD, 0
    await site.check()


async def test_the_old_key_alone_restores_its_own_moments_and_changes_nothing() -> None:
    await (site := Site()).rounds(3)
    site.keys, moment = NEW + OLD, site.now
    await creation.create(site, await site.open(), keep_seconds=60, in_series=True)
    archive, before = await Archive.open(site.place, OLD), await site.place.names()
    assert await rows_in(await State.find(archive, moment)) == site.rows_at(moment)
    for work in (partial(State.find, archive, None), partial(creation.create, site, archive)):
        with pytest.raises(QueryError, match=f"key {NEW_ID} is needed"):
            await work()
    await upkeep.prune(archive, site.now)
    assert await site.place.names() == before


async def test_an_interrupted_backup_does_not_go_on_with_another_key() -> None:
    site = Site()
    site.place = Counted()
    crash_at(site.place, "manifest")
    with pytest.raises(CrashError):
        await site.rounds(1)
    site.keys = NEW + OLD
    await site.rounds(1)
    site.keys = NEW
    await site.check()


async def test_a_series_notices_a_changed_file_between_its_backups(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(series, "KEY_FILE_SECONDS", 0.01)
    site, file, told = Site(), tmp_path / "key", asyncio.Queue()
    file.write_bytes(OLD)
    opening, listener = partial(Archive.open, site.place, file, create=True), Mock()
    backups = series.Series(site, opening, Terms(3600, 0, 0), listener, lambda: site.now)
    running = asyncio.create_task(backups.run(0))

    async def outcome_of(keys: bytes):
        (tmp_path / "next").write_bytes(keys)
        (tmp_path / "next").replace(file)
        return await asyncio.wait_for(told.get(), 60)

    try:
        await rounds(backups, 1)
        listener.made = listener.failed = lambda outcome, _: told.put_nowait(outcome)
        assert (await outcome_of(NEW + OLD)).key == NEW_ID
        assert (await asyncio.wait_for(told.get(), 60)).full
        assert (await outcome_of(b"3" * 64)).sqlstate == "28P01"
    finally:
        await cancel_all([running])
    usable = await (await Archive.open(site.place, NEW)).backups()
    assert len(chain(usable, usable[-1])) == 2


@pytest.mark.slow
async def test_a_standby_names_a_missing_key_and_goes_on_when_its_file_has_it(tmp_path: Path) -> None:
    place, file = str(tmp_path / "place"), tmp_path / "key"
    file.write_bytes(OLD)
    async with running_node() as primary, running_node() as standby:
        writer, reader = session_of(primary), session_of(standby)

        async def back_up(keys: bytes, statement: str):
            await run(writer, statement)
            archive = await Archive.open(StoredDestination(place, create=True), keys, create=True)
            return await creation.create(LocalCluster(primary.instance), archive, keep_seconds=600)

        first = await back_up(OLD, "CREATE TABLE t AS SELECT 1 AS n")
        await Roles(standby.instance, open_source).follow(place, str(file), 0.0)
        await applied(reader, first)
        second = await back_up(NEW + OLD, "UPDATE t SET n = 2")
        async with asyncio.timeout(30):
            while NEW_ID not in (await read_record(reader.coordinator)).error:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        file.write_bytes(NEW + OLD)
        await applied(reader, second)
        file.write_bytes(NEW)
        await applied(reader, await back_up(NEW, "UPDATE t SET n = 3"))
        assert await run(reader, "SELECT n FROM t") == [(3,)]
        assert not (await read_record(reader.coordinator)).compared, "a new key is no new history"
