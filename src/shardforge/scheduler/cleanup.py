"""Cleanup that is awaited when work has ended or failed.

Compiled code must not wait where it handles an exception: mypyc keeps that exception in a place that all coroutines
share, so what is raised afterwards may be another one's, or none. There it calls these, which are interpreted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from shardforge.errors import DatabaseError


async def followed_by[T](work: Awaitable[T], end: Callable[[], Awaitable[object]]) -> T:
    """Await `work` and then `end`, whether `work` returns or raises."""
    try:
        return await work
    finally:
        await end()


async def undone_by[T](work: Awaitable[T], undo: Callable[[], Awaitable[object]]) -> T:
    """Await `work`; after a DatabaseError or cancellation, but no other exception, await `undo` and raise again."""
    try:
        return await work
    except DatabaseError, asyncio.CancelledError:
        await undo()
        raise


async def outlast[T](work: asyncio.Future[T]) -> None:
    """Return when work has ended, however often the caller is cancelled meanwhile. It then raises the cancellation.

    This is for work that must not be left half done, such as a thread that uses what the caller is about to close.
    """
    cancellation = None
    while not work.done():
        try:
            await asyncio.wait([work])
        except asyncio.CancelledError as error:
            cancellation = error
    _ = work.cancelled() or work.exception()
    if cancellation is not None:
        raise cancellation
