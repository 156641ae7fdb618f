"""What is awaited when work has ended or failed.

Compiled code must not wait where it handles an exception: mypyc keeps that exception in a place that all coroutines
share, so what is raised afterwards may be another one's, or none. There it calls these, which are interpreted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from shardforge.errors import DatabaseError

T = TypeVar("T")


async def followed_by(work: Awaitable[T], end: Callable[[], Awaitable[object]]) -> T:
    """What `work` returns or raises, after `end`."""
    try:
        return await work
    finally:
        await end()


async def undone_by(work: Awaitable[T], undo: Callable[[], Awaitable[object]]) -> T:
    """What `work` returns; an error of it, or its cancellation, after `undo`. Other exceptions say no such thing."""
    try:
        return await work
    except (DatabaseError, asyncio.CancelledError):
        await undo()
        raise
