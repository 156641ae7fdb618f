"""Whoever stops tasks returns only when they have ended."""

import asyncio
from contextlib import suppress

from shardforge.scheduler.cleanup import outlast
from shardforge.scheduler.waiting import Tasks, cancel_all, finished, shielded, spawn


async def swallowing(cancellations):
    for _ in range(cancellations):
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
    await asyncio.Event().wait()


async def test_a_task_that_swallows_a_cancellation_is_stopped():
    tasks = Tasks()
    task = tasks.spawn(swallowing(1))
    await asyncio.sleep(0)
    await tasks.stop()
    assert task.cancelled()


async def test_a_stop_that_is_cancelled_leaves_no_task_behind():
    task = asyncio.create_task(swallowing(1))
    stopping = asyncio.create_task(cancel_all([task, None]))
    for _ in range(2):
        await asyncio.sleep(0)
    await cancel_all([stopping])
    assert task.cancelled()
    assert stopping.cancelled()


async def test_work_outlasts_all_cancellations_of_its_waiter():
    work = asyncio.get_running_loop().create_future()
    waiter = asyncio.create_task(outlast(work))
    for _ in range(3):
        await asyncio.sleep(0)
        assert waiter.cancel()
    work.set_result(None)
    await finished([waiter])
    assert waiter.cancelled()


async def test_the_crash_of_a_task_that_is_only_stopped_later_is_logged(caplog):
    task = spawn(swallowing("no number"))
    await asyncio.sleep(0)
    await cancel_all([task])
    await asyncio.sleep(0)  # Python 3.14 does not wait a turn for a task that has ended, so its callback comes now
    assert "TypeError" in caplog.text


async def test_an_error_that_follows_the_cancellation_of_its_waiter_is_not_logged():
    loop, logged = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _, context: logged.append(context))
    work = loop.create_future()

    async def wait():
        await shielded(work)

    waiter = spawn(wait())
    await asyncio.sleep(0)
    await cancel_all([waiter])
    work.set_exception(error := ValueError("a row's value"))
    await asyncio.sleep(0)
    assert (work.exception(), logged) == (error, [])
