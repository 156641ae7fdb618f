"""Repeats work that has failed, with pauses that grow. The work must bear being done twice."""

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
    """Pauses in seconds, which double from the first to the longest."""

    first: float
    longest: float

    def after(self, pause: float) -> float:
        """The next pause."""
        return min(2 * pause, self.longest)


def is_transient(error: DatabaseError) -> bool:
    """Whether waiting may help. A lack of resources (53) or an object's state (55) needs somebody to act."""
    return error.reaction not in (Reaction.FIX_STATEMENT, Reaction.INTERNAL) and error.sqlstate[:2] not in ("53", "55")


def is_unanswered(error: DatabaseError) -> bool:
    """Whether the callee was not reached or not ready. Any other error is its answer."""
    return isinstance(error, NetworkError) or error.sqlstate == "57P03"


def any_error(meaning: str) -> Callable[[DatabaseError], bool]:
    """The condition for work in the background, which has nobody to give an error to. It logs each one."""

    def logged(error: DatabaseError) -> bool:
        log.debug("%s: %s", meaning, error)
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
    """The result of the first attempt that succeeds. A node's work pauses by the node's `clock`.

    Raises: the first DatabaseError for which `when` does not hold, or which comes after `seconds`.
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
