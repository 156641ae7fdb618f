"""Work beside transactions that goes on for as long as a leader term."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

from shardforge.ports import Clock
from shardforge.storage.damage import DamageError

AGAIN_SECONDS = 0.5

logger = logging.getLogger("shardforge.store")


async def endless(work: Callable[[], Awaitable[None]], clock: Clock) -> None:
    """Do the work, and begin it again when it met damaged files: another node is about to lead their shard."""
    while True:
        try:
            await work()
        except DamageError as error:
            logger.debug("work in the background begins again: %s", error)
            await clock.sleep(AGAIN_SECONDS)
        else:
            return
