"""A bucket's rule of expiry takes the oldest objects. The backups go on, and the place keeps its header."""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import count
from unittest.mock import Mock, patch

import pytest

from shardforge.backup import creation
from shardforge.backup.layout import HEADER
from shardforge.backup.schedule import rules
from shardforge.backup.schedule.series import Series
from shardforge.scheduler.waiting import cancel_all
from tests.unit.backup.test_each_call import NEW, OLD, Site
from tests.unit.backup.test_merging import CrashError, small
from tests.unit.backup.test_series import rounds

__all__ = ["small"]
pytestmark = pytest.mark.usefixtures("small")


async def test_a_series_goes_on_while_any_of_its_backups_is_left(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rules, "_SMALL_RELIST_SECONDS", 0)
    for expired in count(1):
        await (site := Site()).rounds(2)
        site.keys = NEW + OLD
        series = Series(site, partial(site.open, create=False), rules.Terms(3600, 0, 0), Mock(), int)
        running = asyncio.create_task(series.run(0))
        try:
            await rounds(series, 2)
            oldest_first = list(await site.place.names())
            await site.place.delete(oldest_first[:expired])
            site.promised = await rounds(series, 1)
        finally:
            await cancel_all([running])
        await site.check()
        assert await site.place.get(HEADER)
        if expired == len(oldest_first) - 1:
            break


async def test_the_last_copy_of_the_header_is_not_discarded_with_its_folder() -> None:
    await (site := Site()).rounds(1)
    await site.place.delete([name for name in await site.place.names() if not name.endswith("/header")])
    with patch.object(site, "read", side_effect=CrashError), pytest.raises(CrashError):
        await creation.create(site, await site.open(create=False))
    site.promised = [await creation.create(site, await site.open())]
    await site.check()
