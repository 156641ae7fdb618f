"""Runs a flow, blocking or under asyncio. A flow is a generator that yields what it waits for.

So both clients share all their logic, and each call can have a deadline, which psycopg's cursors do not offer.
"""

from __future__ import annotations

import asyncio
import select
from collections.abc import Callable, Generator
from typing import Any, TypeAlias, TypeVar

T = TypeVar("T")

Wait: TypeAlias = tuple[int, bool, float | None] | Callable[[], Any]
"""A function that may block, or a socket, whether to write too, and a time limit. The answer is whether it is ready."""
Flow: TypeAlias = Generator[Wait, Any, T]


def is_ready(socket: int, writes: bool, seconds: float | None) -> bool:
    """Wait until a socket is readable, or also writable."""
    poll = select.poll()
    poll.register(socket, select.POLLIN | select.POLLOUT if writes else select.POLLIN)
    return bool(poll.poll(None if seconds is None else seconds * 1000))


def run(flow: Flow[T]) -> T:
    """The result of a flow."""
    answer = None
    try:
        while True:
            wait = flow.send(answer)
            answer = is_ready(*wait) if isinstance(wait, tuple) else wait()
    except StopIteration as end:
        result: T = end.value
        return result
    finally:
        flow.close()


async def run_async(flow: Flow[T]) -> T:
    """The result of a flow. A cancellation closes it."""
    answer = None
    try:
        while True:
            wait = flow.send(answer)
            answer = await (_ready(*wait) if isinstance(wait, tuple) else asyncio.to_thread(wait))
    except StopIteration as end:
        result: T = end.value
        return result
    finally:
        flow.close()


async def _ready(socket: int, writes: bool, seconds: float | None) -> bool:
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(socket, ready.set)
    if writes:
        loop.add_writer(socket, ready.set)
    try:
        async with asyncio.timeout(seconds):
            return await ready.wait()
    except TimeoutError:
        return False
    finally:
        loop.remove_reader(socket)
        loop.remove_writer(socket)
