"""Retries idempotent cluster calls, so that a backup or a restore survives the loss of a node."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from shardforge.rpc.retry import Backoff, retry

PATIENCE_SECONDS: Final = 120.0
BACKOFF: Final = Backoff(0.2, 2.0)


async def patient[T](call: Callable[[], Awaitable[T]]) -> T:
    """Retry a call until it succeeds. Raises DatabaseError for a permanent error, or after `PATIENCE_SECONDS`."""
    return await retry(call, BACKOFF, seconds=PATIENCE_SECONDS)
