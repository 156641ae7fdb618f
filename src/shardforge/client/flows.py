"""Runs a *flow*, either synchronously or under asyncio. A flow is a generator that yields whatever it must wait for.

Flows let the synchronous and the asyncio client share all their logic. They also let each call have a deadline, which
psycopg's cursors lack.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Generator
from concurrent.futures import Future
from random import SystemRandom
from typing import Any

from shardforge.scheduler.readiness import becomes_ready, is_ready
from shardforge.unpatched import perf_counter, sleep

type Wait = tuple[int, bool, float | None] | float | Future[Any] | Callable[[], Any]
"""What a flow yields: `is_ready` arguments, seconds to sleep, a future, or a blocking function.

The runner waits for it, and resumes the flow with the result.
"""
type Flow[T] = Generator[Wait, Any, T]


def deadline_in(seconds: float | None) -> float | None:
    """Convert a timeout to a deadline."""
    return None if seconds is None else perf_counter() + seconds


def seconds_until(deadline: float | None) -> float | None:
    """Return the seconds until a deadline, capped at what poll(2) accepts."""
    return None if deadline is None else min(max(deadline - perf_counter(), 0.0), 2e6)


def back_off(failures: int, seconds_max: float) -> Flow[None]:
    """Sleep for a random time whose upper bound doubles with each failure."""
    yield SystemRandom().uniform(0, max(min(2 ** min(failures, 20) / 1000, seconds_max), 0.0))


def run[T](flow: Flow[T]) -> T:
    """Run a flow synchronously, and return its result."""
    value: Any = None
    try:
        while True:
            wait = flow.send(value)
            if isinstance(wait, tuple):
                value = is_ready(*wait)
            elif isinstance(wait, float):
                time.sleep(wait)
            else:
                value = wait.result() if isinstance(wait, Future) else wait()
    except StopIteration as end:
        result: T = end.value
        return result
    finally:
        flow.close()


async def run_async[T](flow: Flow[T]) -> T:
    """Run a flow under asyncio, and return its result. Cancellation closes the flow."""
    value: Any = None
    try:
        while True:
            wait = flow.send(value)
            if isinstance(wait, tuple):
                value = await becomes_ready(*wait)
            elif isinstance(wait, float):
                await sleep(wait)
            else:
                value = await (asyncio.wrap_future(wait) if isinstance(wait, Future) else asyncio.to_thread(wait))
    except StopIteration as end:
        result: T = end.value
        return result
    finally:
        flow.close()
