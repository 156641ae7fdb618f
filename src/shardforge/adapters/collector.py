"""When a server's garbage collector runs. Each collection holds the event loop, so each has to be short.

No collection looks at all objects. An object that has survived three is frozen, and only a search in time slices
(`cycles`) looks at it again. These settings hold for the whole process, so an embedded node does not use this module.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable
from math import inf
from typing import Final, NamedTuple

from shardforge import unpatched
from shardforge.adapters.cycles import free_frozen_cycles
from shardforge.adapters.frozen import HAS_RINGS
from shardforge.scheduler.heap import resident_bytes
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.yielding import run_preemptible
from shardforge.shard.host.rest import in_step

THRESHOLDS: Final = (5_000, 2, 1 << 30)
"""By itself the collector looks at the youngest 20,000 objects at most, which takes some six milliseconds."""
LOOK_SECONDS: Final = 0.1
WORK_SECONDS: Final = 0.02
"""Less work makes too few objects for a collection. An idle node takes a second for it."""
AGED_SECONDS: Final = 0.006
"""The old objects are collected and frozen once the collections that made them old have taken this long."""
AGED_SECONDS_MAX: Final = 0.015
"""Beyond this they are frozen without a collection, which may take four times as long as those did."""

SAMPLE_SECONDS: Final = 10.0
SAMPLES: Final = 3
GROWTH: Final = 1.5
"""A search is due when the memory in use has grown by this factor, in each of the last samples."""
PLAN_BLOCKS: Final = 800
PLAN_BYTES: Final = 64 << 10
"""What a cached plan of three tables takes. The growth that new plans explain is no garbage, and does not count."""
WORK_SECONDS_A_BLOCK: Final = 0.0005
"""It is also due after some hundred times the work that it costs, so that large work cannot put it off for ever."""

log = logging.getLogger("shardforge.node")


class CollectionTimes:
    """The processor time of a process's collections, whoever has asked for them. `note` belongs in `gc.callbacks`."""

    def __init__(self) -> None:
        self.total = 0.0
        self.longest = 0.0
        self.aging = 0.0
        """The time of the collections that have made the present old objects old. It is a measure of their size."""
        self.was_in_vain = False
        """Whether the old objects were last frozen after a full collection that found no garbage."""
        self._began = inf

    def note(self, phase: str, info: dict[str, int]) -> None:
        """A collection starts or stops."""
        if phase == "start":
            self._began = time.thread_time()
            return
        took, self._began = max(time.thread_time() - self._began, 0.0), inf
        self.total += took
        self.longest = max(self.longest, took)
        if info["generation"] > 0:
            self.aging += took


collection_times: Final = CollectionTimes()


def keep_collections_short() -> None:
    """Take charge of the process's collector, as long as the event loop runs."""
    if not HAS_RINGS:
        log.warning("this Python's collector has an unknown layout, so a search for garbage pauses the whole node")
    gc.freeze()
    gc.set_threshold(*THRESHOLDS)
    gc.callbacks.append(collection_times.note)
    keep_young_objects_few(collection_times)


def keep_young_objects_few(times: CollectionTimes, due: float = 0.0) -> None:
    """Have the collector look at the young objects by the clock too, and freeze the old ones.

    It counts objects that are made minus those that are freed. A large COMMIT frees as many as it makes, so all that it
    makes would still be young at its end. `due` is the thread's processor time from which a look is worth its cost.
    """
    if (worked := time.thread_time()) >= due:
        collect_some(times)
        due = worked + WORK_SECONDS
    wait = in_step(time.time_ns() // 1000, LOOK_SECONDS)
    asyncio.get_running_loop().call_later(wait, keep_young_objects_few, times, due)


def collect_some(times: CollectionTimes) -> None:
    """Collect the young objects. Freeze the old ones before they are too many for one collection."""
    if times.aging < AGED_SECONDS:
        gc.collect(1 if gc.get_count()[1] > gc.get_threshold()[1] else 0)  # the generation that it would choose itself
        return
    # A full collection is the longest pause, so one that has found nothing is left out the next time.
    is_full = times.aging <= AGED_SECONDS_MAX and not times.was_in_vain
    times.was_in_vain = not gc.collect(2 if is_full else 1) and is_full
    gc.freeze()
    times.aging = 0.0


class Use(NamedTuple):
    """What the process uses at one moment."""

    blocks: int
    """Python's small blocks of memory. Their number is near that of the objects."""
    resident: int
    worked: float
    """The processor time of the event loop so far."""
    plans: int = 0
    """The cached plans."""

    @classmethod
    def now(cls, plans: int) -> Use:
        """Measure it."""
        return cls(sys.getallocatedblocks(), resident_bytes(), time.thread_time(), plans)

    def has_outgrown(self, least: Use) -> bool:
        """Whether the memory has grown by `GROWTH`, beside that of new plans."""
        plans = self.plans - least.plans
        blocks, resident = self.blocks - plans * PLAN_BLOCKS, self.resident - plans * PLAN_BYTES
        return blocks > GROWTH * least.blocks or resident > GROWTH * least.resident


class Searches:
    """Decides when to search the frozen objects for garbage."""

    def __init__(self, use: Use) -> None:
        """`use` is as of the last search's end."""
        self._least = use
        self._samples = deque([use], maxlen=SAMPLES)

    def is_due(self, use: Use, *, busy: bool) -> bool:
        """Take a sample. `busy`: statements or transactions hold much memory, which explains any growth."""
        least = self._least = Use._make(map(min, self._least, use))
        self._samples.append(use)
        has_grown = all(one.has_outgrown(least) for one in self._samples)
        return (has_grown and not busy) or use.worked - least.worked > WORK_SECONDS_A_BLOCK * least.blocks


def frozen_garbage_job(roots: Iterable[object], is_busy: Callable[[], bool], plans: Callable[[], int] = int) -> Job:
    """The job that searches whenever it is due. The modules, the tasks and `roots` should reach most that lives.

    `plans` counts the process's cached plans.
    """
    searches = Searches(Use.now(plans()))

    async def wait() -> None:
        await unpatched.sleep(in_step(time.time_ns() // 1000, SAMPLE_SECONDS))

    async def search_if_due() -> None:
        nonlocal searches
        if searches.is_due(Use.now(plans()), busy=is_busy()):
            began = time.monotonic()
            freed = await run_preemptible(free_frozen_cycles, [sys.modules, *roots, *asyncio.all_tasks()])
            log.debug("a search of %.1f s has freed %d frozen objects", time.monotonic() - began, freed)
            searches = Searches(Use.now(plans()))

    return Job("frozen garbage", Lifetime.PROCESS, search_if_due, wait, backoff=(SAMPLE_SECONDS, 300.0))
