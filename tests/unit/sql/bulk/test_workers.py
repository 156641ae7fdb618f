"""The pool of workers: their folder, and how long they stay."""

from __future__ import annotations

import asyncio
import shutil
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from shardforge.scheduler.budget import Budget
from shardforge.sql.bulk.workers import InPlace, Workers


class Threads:
    async def run(self, call: Callable[[], Any]) -> Any:
        return await asyncio.to_thread(call)


def pool(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Workers:
    monkeypatch.setattr(Workers, "_started", lambda _: InPlace())
    return Workers(Threads(), folder, Budget(1 << 32))


async def test_no_job_makes_its_folder_while_those_of_an_earlier_start_are_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "earlier").mkdir()
    workers, remove, made = pool(tmp_path, monkeypatch), shutil.rmtree, threading.Event()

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
    workers, loop, timers = pool(tmp_path, monkeypatch), asyncio.get_running_loop(), []
    later = loop.call_later
    monkeypatch.setattr(loop, "call_later", lambda *call: timers.append(later(*call)) or timers[-1])
    for _ in range(3):
        await (await workers.take()).close()
    assert [timer.cancelled() for timer in timers] == [True, True, False]
    workers.close()


async def test_small_jobs_add_up_to_a_start_and_then_find_a_worker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    workers = pool(tmp_path, monkeypatch)
    assert [workers.is_worth(4, 10) for _ in range(3)] == [False, False, True]
    await (await workers.take()).close()
    assert workers.is_worth(1, 10)
    workers.close()
    assert not workers.is_worth(4, 10)


def test_a_job_in_place_is_closed_only_after_the_call_that_is_under_way(monkeypatch: pytest.MonkeyPatch) -> None:
    worker, events = InPlace(), []

    class Job:
        def step(self) -> None:
            worker.stop()
            events.append("stepped")

        def close(self) -> None:
            events.append("closed")

    monkeypatch.setattr("shardforge.sql.bulk.workers._job_of", lambda _: Job())
    worker.begin(None)
    worker.call("step", (), None)
    assert events == ["stepped", "closed"]
