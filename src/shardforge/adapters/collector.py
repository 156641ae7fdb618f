"""When a server's garbage collector runs. Each of its looks holds the event loop, so each has to be short."""

from __future__ import annotations

import asyncio
import gc
import sys
import time
from collections import deque
from typing import Final

from shardforge.shard.rest import in_step

LOOK_SECONDS: Final = 0.1
WORK_SECONDS: Final = 0.02
"""Less work makes too few objects for a look. An idle node takes a second for it."""
OLD_SECONDS: Final = 30.0
OLD_GARBAGE: Final = 50_000
"""So many objects a look through everything should find: some megabytes, which are freed in 20 ms."""
YOUNG_GARBAGE_MIN: Final = 500_000
MEMORY_SAMPLES: Final = 20
SWOLLEN: Final = 1.5
"""Memory that has grown so much within the samples holds large work, through which a look would take long."""


def relax_collector() -> None:
    """Catalogs and caches live as long as the node: looking through them for cycles again and again costs a tenth.

    A look through everything while a large transaction is in memory takes half a second, in which heartbeats do not
    leave; cycles are made by errors and die young, so it is left to `OldGarbage`. The tree of a long statement
    has hundreds of thousands of objects. A look through 300,000 takes 90 ms, one through the youngest 20,000 some six.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(5_000, 2, 300_000)


def keep_young_objects_few(due: float = 0.0) -> None:
    """Have the collector look through the young objects by the clock too, as long as the event loop runs.

    It counts objects that are made minus those that are freed. A large COMMIT frees as many as it makes, so all that it
    makes would still be young at its end. `due` is the thread's processor time from which a look is worth its cost.
    """
    if (worked := time.thread_time()) >= due:
        gc.collect(1 if gc.get_count()[1] > gc.get_threshold()[1] else 0)  # the generation that it would choose itself
        due = worked + WORK_SECONDS
    asyncio.get_running_loop().call_later(in_step(time.time_ns() // 1000, LOOK_SECONDS), keep_young_objects_few, due)


class OldGarbage:
    """Has the collector look through everything now and then.

    A cycle that is in use during two looks counts as old, and no young look frees it. Such cycles are a share of those
    that die young, so the young ones say when a look is due. Each look measures that share anew.
    """

    def __init__(self) -> None:
        self._young_before = _young_garbage()
        self._young_due = YOUNG_GARBAGE_MIN
        self._blocks: deque[int] = deque(maxlen=MEMORY_SAMPLES)

    def watch(self) -> None:
        """Look whenever it is due, as long as the event loop runs."""
        self.look_if_due()
        asyncio.get_running_loop().call_later(OLD_SECONDS, self.watch)

    def look_if_due(self) -> None:
        """Look, unless little garbage was made, or large work is in memory."""
        self._blocks.append(sys.getallocatedblocks())
        young = _young_garbage() - self._young_before
        if young < self._young_due or self._blocks[-1] > SWOLLEN * min(self._blocks):
            return
        found = max(gc.collect(), OLD_GARBAGE // 4)
        self._young_before += young
        self._young_due = max(YOUNG_GARBAGE_MIN, young * OLD_GARBAGE // found)


def _young_garbage() -> int:
    """How many objects the looks through young ones have freed so far."""
    return sum(generation["collected"] for generation in gc.get_stats()[:2])
