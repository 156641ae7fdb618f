"""fdatasync beside the loop: on libuv's threads under uvloop, on one of ours under asyncio, with the same results."""

import asyncio
import ctypes
import errno
import gc
import os
import random
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any

import pytest

from shardforge.adapters import datasync
from shardforge.adapters.blocking import ThreadBlocking
from shardforge.adapters.datasync import LoopDatasync
from shardforge.errors import StorageError
from shardforge.storage.wal.log import RaftLog
from tests.peers import LOOPS

NOT_OPEN = 1 << 20
Body = Callable[[ThreadBlocking], Coroutine[Any, Any, None]]


@pytest.fixture
def descriptor(tmp_path: Path) -> Iterator[int]:
    found = os.open(tmp_path / "file", os.O_RDWR | os.O_CREAT)
    yield found
    os.close(found)


def run(loop: str, body: Body) -> None:
    async def bounded() -> None:
        blocking = ThreadBlocking(2)
        try:
            await asyncio.wait_for(body(blocking), 20)
        finally:
            blocking.close()

    with asyncio.Runner(loop_factory=LOOPS[loop]) as runner:
        runner.run(bounded())


def synced(blocking: ThreadBlocking, *files: int) -> asyncio.Future[dict[int, OSError]]:
    errors = asyncio.get_running_loop().create_future()
    blocking.sync_files(files, errors.set_result)
    return errors


@pytest.mark.parametrize("loop", LOOPS)
def test_of_many_hand_overs_at_a_time_each_gets_the_errors_of_its_own_files(loop: str, descriptor: int) -> None:
    device = os.open("/dev/null", os.O_RDWR)
    numbers = {NOT_OPEN: errno.EBADF, device: errno.EINVAL}

    async def body(blocking: ThreadBlocking) -> None:
        chance = random.Random(1)
        for _ in range(3):  # later rounds use the memory of earlier requests
            os.pwrite(descriptor, b"x" * 5000, 0)
            groups = [chance.sample([descriptor, *numbers], chance.randint(1, 3)) for _ in range(12)]
            results = await asyncio.gather(*(synced(blocking, *files) for files in groups))
            assert [{file: error.errno for file, error in errors.items()} for errors in results] == [
                {file: numbers[file] for file in files if file in numbers} for files in groups
            ]
            assert not datasync._under_way

    run(loop, body)
    os.close(device)


def test_a_loop_that_is_closed_meanwhile_ends_what_nobody_knows_of_any_more(descriptor: int) -> None:
    async def give_up() -> None:
        blocking = ThreadBlocking(1)
        for _ in range(8):
            blocking.sync_files([descriptor], lambda _: None)
        blocking.close()

    for _ in range(5):
        os.pwrite(descriptor, b"x" * 50_000, 0)
        loop = LOOPS["uvloop"]()
        loop.run_until_complete(give_up())
        gc.collect()
        loop.close()
        assert not datasync._under_way


def test_only_uvloop_has_threads_of_its_own() -> None:
    for name, made in LOOPS.items():
        loop = made()
        try:
            assert (LoopDatasync.of(loop) is not None) is (name == "uvloop")
        finally:
            loop.close()


class OtherRequest(ctypes.Structure):
    """Not how libuv lays a request out."""

    _fields_ = (("loop", ctypes.c_void_p), ("type", ctypes.c_int), ("result", ctypes.c_ssize_t))


def test_a_library_that_answers_otherwise_is_not_used(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shardforge.adapters.datasync._Request", OtherRequest)
    loop = LOOPS["uvloop"]()
    try:
        assert LoopDatasync.of(loop) is None
    finally:
        loop.close()


@pytest.mark.parametrize("loop", LOOPS)
def test_a_log_is_made_durable_on_either(loop: str, tmp_path: Path) -> None:
    entries = [(index, 1, b"entry %d" % index) for index in range(1, 40)]
    entries[20] = (21, 1, bytes(100_000))

    async def body(blocking: ThreadBlocking) -> None:
        log = RaftLog.open(tmp_path, segment_size=2000)
        for entry in entries:
            log.append([entry])
            if (file := log.try_write()) is None:
                log.sync()
            else:
                assert log.durable_index < entry[0]
                log.synced((await synced(blocking, file)).get(file))
            assert log.durable_index == entry[0]
        assert log.sync_count == len(entries)
        assert log.segment_count > 1
        log.close()
        log = RaftLog.open(tmp_path)
        assert log.read(1, log.last_index + 1) == entries
        log.close()

    run(loop, body)


def test_a_log_that_is_closed_meanwhile_says_so(tmp_path: Path) -> None:
    log = RaftLog.open(tmp_path)
    log.take_room(100)
    log.append([(1, 1, b"entry")])
    assert log.try_write() is not None
    log.close()
    with pytest.raises(StorageError) as caught:
        log.synced(None)
    assert caught.value.sqlstate == "58030"
