"""Calls that outlive the loss of a node: each may be made again without harm."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from shardforge.errors import DatabaseError

PATIENCE_SECONDS: Final = 120.0
PAUSE_SECONDS: Final = 0.2

T = TypeVar("T")


async def patient(call: Callable[[], Awaitable[T]], seconds: float = PATIENCE_SECONDS) -> T:
    """The call's result, as soon as a node gives one. Raises DatabaseError after so long, or for what will not pass."""
    loop = asyncio.get_running_loop()
    end, pause = loop.time() + seconds, PAUSE_SECONDS
    while True:
        try:
            return await call()
        except DatabaseError as error:
            if error.sqlstate[:2] not in ("08", "40", "57") or loop.time() > end:
                raise
        await asyncio.sleep(pause)
        pause = min(2 * pause, 2.0)
