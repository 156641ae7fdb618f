"""Provides helpers that await cleanup after work has finished or failed.

Code that mypyc compiles must not await while it handles an exception. mypyc stores the current exception in state that
all coroutines share, so a later re-raise may raise another coroutine's exception, or find no exception at all. Compiled
code calls these helpers instead, which are not compiled.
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
    """Await `work`. On a DatabaseError or cancellation, but no other exception, await `undo` and re-raise."""
    try:
        return await work
    except DatabaseError, asyncio.CancelledError:
        await undo()
        raise


async def outlast[T](work: asyncio.Future[T]) -> None:
    """Wait for `work` to finish even if the caller is cancelled, and only then raise the cancellation.

    Use this for work that must not be abandoned halfway, such as a thread that uses something the caller is about to
    close.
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
