"""The pool of workers: their folder, and how long they stay."""

from __future__ import annotations

import asyncio
import errno
import shutil
import threading
from collections import Counter
from collections.abc import Callable
from io import BytesIO
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from shardforge.errors import StorageError
from shardforge.scheduler.budget import Budget
from shardforge.sql.bulk.choice import Chooser
from shardforge.sql.bulk.workers import InPlace, Launcher, Workers, _read, call_worker


class Threads:
    async def run(self, call: Callable[[], Any]) -> Any:
        return await asyncio.to_thread(call)


def pool(folder: Path) -> Workers:
    return Workers(Threads(), folder, Budget(1 << 32), "auto", Counter(), Launcher(InPlace))


async def test_no_job_makes_its_folder_while_those_of_an_earlier_start_are_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "earlier").mkdir()
    workers, remove, made = pool(tmp_path), shutil.rmtree, threading.Event()

    def slowly(path: Path, **options: Any) -> None:
        if path == tmp_path:
            made.wait(0.1)  # the other job gets its folder in this time, unless it has to wait
        remove(path, **options)

    async def take() -> Any:
        work = await workers.take()
        made.set()
        return work

    monkeypatch.setattr(shutil, "rmtree", slowly)
    jobs = await asyncio.gather(take(), take())
    assert await asyncio.to_thread(lambda: set(tmp_path.iterdir())) == {work.folder for work in jobs}


async def test_a_worker_waits_its_whole_time_after_each_job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    workers, loop, timers = pool(tmp_path), asyncio.get_running_loop(), []
    later = loop.call_later
    monkeypatch.setattr(loop, "call_later", lambda *call: timers.append(later(*call)) or timers[-1])
    for _ in range(3):
        await (await workers.take()).close()
    assert [timer.cancelled() for timer in timers] == [True, True, False]
    workers.close()


async def test_the_small_jobs_of_one_session_add_up_and_a_warm_worker_changes_nothing(tmp_path: Path) -> None:
    workers = pool(tmp_path)
    one, other = Chooser(workers), Chooser(workers)
    await (await workers.take()).close()
    assert [bool(one.choose("index", rows)) for rows in (9000, 9000, 9000, 999)] == [False, False, True, False]
    assert not other.choose("index", 9000)
    workers.close()
    assert one.choose("check", 1000)


def test_a_job_in_place_is_closed_only_after_the_call_that_is_under_way() -> None:
    worker, events = InPlace(), []

    class Job:
        def step(self) -> None:
            worker.stop()
            events.append("stepped")

        def close(self) -> None:
            events.append("closed")

    worker.job = Job()
    call_worker(worker, "step")
    assert events == ["stepped", "closed"]


async def test_a_worker_that_has_died_between_two_jobs_is_replaced(tmp_path: Path) -> None:
    workers = pool(tmp_path)
    await (await workers.take()).close()
    next(iter(workers._idle)).stop()
    async with await workers.take() as work:
        await work.call("warm")


def test_half_an_answer_is_a_death() -> None:
    assert _read(BytesIO(b"\x09\0\0\0+half")) == b""


@pytest.mark.parametrize(("number", "sqlstate"), [(errno.EIO, "58030"), (errno.EDQUOT, "53100")])
def test_a_failing_disk_is_no_bug_of_the_worker(number: int, sqlstate: str) -> None:
    """A backup goes on by rows then, while a bug would end it."""
    worker = InPlace()
    worker.job = Mock(page=Mock(side_effect=OSError(number, "refused")))
    with pytest.raises(StorageError) as raised:
        call_worker(worker, "page")
    assert raised.value.sqlstate == sqlstate
