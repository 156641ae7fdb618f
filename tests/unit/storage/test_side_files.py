"""What a side file's thread has opened is closed if its caller no longer waits for it."""

import asyncio
import threading

import pytest

from shardforge.errors import StorageError
from shardforge.storage import side_files
from shardforge.storage.side_files import read_side_file


@pytest.mark.parametrize("ending", [asyncio.CancelledError, StorageError])
async def test_an_abandoned_result_is_released(ending, monkeypatch):
    started, may_finish, released = threading.Event(), threading.Event(), threading.Event()

    def opened():
        started.set()
        may_finish.wait(60)
        return released

    monkeypatch.setattr(side_files, "READ_SECONDS", 0.01 if ending is StorageError else 60)
    reading = asyncio.create_task(read_side_file("a test's file", opened, release=threading.Event.set))
    await asyncio.sleep(0)
    assert started.wait(60)
    if ending is asyncio.CancelledError:
        reading.cancel()
    with pytest.raises(ending):
        await reading
    may_finish.set()
    assert released.wait(60)


async def test_a_delivered_result_is_not_released():
    released = []
    assert await read_side_file("a test's file", lambda: 7, release=released.append) == 7
    side_files._pools["a test's file"].linger(60)
    assert not released
