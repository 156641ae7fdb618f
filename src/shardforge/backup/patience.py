"""Calls that outlive the loss of a node: each may be made again without harm."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from shardforge.rpc.retry import Backoff, retry

PATIENCE_SECONDS: Final = 120.0
BACKOFF: Final = Backoff(0.2, 2.0)


async def patient[T](call: Callable[[], Awaitable[T]]) -> T:
    """The call's result, as soon as a node gives one. Raises DatabaseError in the end, or for what will not pass."""
    return await retry(call, BACKOFF, seconds=PATIENCE_SECONDS)
