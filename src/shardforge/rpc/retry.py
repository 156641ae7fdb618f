"""Retries failed work with exponential backoff. The work must be idempotent."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from math import inf
from typing import NamedTuple

from shardforge import unpatched
from shardforge.errors import DatabaseError, NetworkError, Reaction
from shardforge.ports import Clock

log = logging.getLogger("shardforge.cluster")


class Backoff(NamedTuple):
    """Delays in seconds, which double from `first` up to `longest`."""

    first: float
    longest: float

    def after(self, pause: float) -> float:
        """The delay that follows `pause`."""
        return min(2 * pause, self.longest)


def is_transient(error: DatabaseError) -> bool:
    """Whether a retry may succeed. Classes 53 (resources) and 55 (object state) need intervention instead."""
    return error.reaction not in (Reaction.FIX_STATEMENT, Reaction.INTERNAL) and error.sqlstate[:2] not in ("53", "55")


def is_unanswered(error: DatabaseError) -> bool:
    """Whether the callee was unreachable or not ready. Any other error is the callee's response."""
    return isinstance(error, NetworkError) or error.sqlstate == "57P03"


def any_error(description: str) -> Callable[[DatabaseError], bool]:
    """Return a predicate that logs and retries every error, for background work that has no caller to report to."""

    def logged(error: DatabaseError) -> bool:
        log.debug("%s: %s", description, error)
        return True

    return logged


async def retry[T](
    work: Callable[[], Awaitable[T]],
    backoff: Backoff,
    clock: Clock | None = None,
    *,
    when: Callable[[DatabaseError], bool] = is_transient,
    seconds: float = inf,
) -> T:
    """Return the result of the first successful attempt. Work on a node should pass the node's `clock`.

    Raises: the first DatabaseError that `when` rejects, or that occurs after `seconds` have elapsed.
    """
    now, sleep = asyncio.get_running_loop().time, unpatched.sleep if clock is None else clock.sleep
    end, pause = now() + seconds, backoff.first
    while True:
        try:
            return await work()
        except DatabaseError as error:
            if not when(error) or now() > end:
                raise
        await sleep(pause)
        pause = backoff.after(pause)
