"""Schedules a server's garbage collections. Each one blocks the event loop, so each must be short.

No collection scans all objects. An object that has survived three collections is *frozen* (`gc.freeze`), which excludes
it from later collections. Frozen objects are scanned again only by a time-sliced *search* (`cycles`), which runs when
memory use has grown or after much CPU time. These settings affect the whole process, so an embedded node does not use
this module.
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
from shardforge.shard.host.idle import aligned_delay

THRESHOLDS: Final = (5_000, 2, 1 << 30)
"""An automatic collection scans at most the youngest 20,000 objects, which takes about 6 ms."""
LOOK_SECONDS: Final = 0.1
WORK_SECONDS: Final = 0.02
"""The minimum CPU time between timed collections. Less work creates too few objects to be worth collecting.

An idle node takes about a second to use this much.
"""
AGED_SECONDS: Final = 0.006
"""The old generation is collected and frozen once the collections that filled it have taken this total time."""
AGED_SECONDS_MAX: Final = 0.015
"""Above this total, the old generation is frozen uncollected, because collecting it can take four times longer."""

SAMPLE_SECONDS: Final = 10.0
SAMPLES: Final = 3
GROWTH: Final = 1.5
"""A search is due when each of the last SAMPLES samples shows that memory use has grown by this factor."""
PLAN_BLOCKS: Final = 800
PLAN_BYTES: Final = 64 << 10
"""The size of a cached plan over three tables. Growth caused by new plans is not garbage, so it is discounted."""
CPU_SECONDS_PER_BLOCK: Final = 0.0005
"""A search is also due after this CPU time per allocated block, about a hundred times the search's own cost.

This keeps memory-intensive work from postponing it forever.
"""

log = logging.getLogger("shardforge.node")


class CollectionTimes:
    """Tracks the CPU time of all garbage collections in the process. Add `note` to `gc.callbacks`."""

    def __init__(self) -> None:
        self.total = 0.0
        self.longest = 0.0
        self.aging = 0.0
        """The time spent in the collections that filled the current old generation.

        It estimates that generation's size.
        """
        self.was_in_vain = False
        """Whether the last freeze followed a full collection that found no garbage."""
        self._began = inf

    def note(self, phase: str, info: dict[str, int]) -> None:
        """Record the start or end of a collection."""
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
    """Configure the process's garbage collector, and schedule collections for as long as the event loop runs."""
    if not HAS_RINGS:
        log.warning("this Python's garbage collector has an unknown layout, so full collections pause the whole node")
    gc.freeze()
    gc.set_threshold(*THRESHOLDS)
    gc.callbacks.append(collection_times.note)
    schedule_young_collections(collection_times)


def schedule_young_collections(times: CollectionTimes, due: float = 0.0) -> None:
    """Collect young objects on a timer as well, and freeze old ones.

    Python triggers a collection on allocations minus deallocations. A large COMMIT frees as many objects as it
    allocates, so all its new objects would still be young when it ends. `due` is the thread's CPU time at which the
    next collection becomes worthwhile.
    """
    if (cpu_time := time.thread_time()) >= due:
        collect_step(times)
        due = cpu_time + WORK_SECONDS
    wait = aligned_delay(time.time_ns() // 1000, LOOK_SECONDS)
    asyncio.get_running_loop().call_later(wait, schedule_young_collections, times, due)


def collect_step(times: CollectionTimes) -> None:
    """Collect the young objects. Freeze the old ones before there are too many for one collection."""
    if times.aging < AGED_SECONDS:
        gc.collect(1 if gc.get_count()[1] > gc.get_threshold()[1] else 0)  # the generation that Python would choose
        return
    # A full collection causes the longest pause, so skip it if the previous full collection found nothing.
    is_full = times.aging <= AGED_SECONDS_MAX and not times.was_in_vain
    times.was_in_vain = not gc.collect(2 if is_full else 1) and is_full
    gc.freeze()
    times.aging = 0.0


class Use(NamedTuple):
    """A sample of the process's resource usage."""

    blocks: int
    """The number of small blocks that Python has allocated, which approximates the number of objects."""
    resident: int
    worked: float
    """The event loop's CPU time so far."""
    plans: int = 0
    """The number of cached plans."""

    @classmethod
    def now(cls, plans: int) -> Use:
        """Sample the current usage."""
        return cls(sys.getallocatedblocks(), resident_bytes(), time.thread_time(), plans)

    def has_outgrown(self, least: Use) -> bool:
        """Whether memory use has grown by a factor of `GROWTH`, not counting new plans."""
        plans = self.plans - least.plans
        blocks, resident = self.blocks - plans * PLAN_BLOCKS, self.resident - plans * PLAN_BYTES
        return blocks > GROWTH * least.blocks or resident > GROWTH * least.resident


class Searches:
    """Decides when to search the frozen objects for garbage."""

    def __init__(self, use: Use) -> None:
        """`use` is the usage at the end of the last search."""
        self._baseline = use
        self._samples = deque([use], maxlen=SAMPLES)

    def is_due(self, use: Use, *, busy: bool) -> bool:
        """Record a sample, and return whether a search is due.

        `busy` means that statements or transactions hold a lot of memory, which explains any growth.
        """
        baseline = self._baseline = Use._make(map(min, self._baseline, use))
        self._samples.append(use)
        has_grown = all(one.has_outgrown(baseline) for one in self._samples)
        return (has_grown and not busy) or use.worked - baseline.worked > CPU_SECONDS_PER_BLOCK * baseline.blocks


def frozen_garbage_job(roots: Iterable[object], is_busy: Callable[[], bool], plans: Callable[[], int] = int) -> Job:
    """Return the job that searches frozen objects for garbage when a search is due.

    Most live objects should be reachable from the modules, the tasks and `roots`. `plans` returns the number of cached
    plans in the process.
    """
    searches = Searches(Use.now(plans()))

    async def wait() -> None:
        await unpatched.sleep(aligned_delay(time.time_ns() // 1000, SAMPLE_SECONDS))

    async def search_if_due() -> None:
        nonlocal searches
        if searches.is_due(Use.now(plans()), busy=is_busy()):
            began = time.monotonic()
            freed = await run_preemptible(free_frozen_cycles, [sys.modules, *roots, *asyncio.all_tasks()])
            log.debug("garbage search took %.1f s and freed %d frozen objects", time.monotonic() - began, freed)
            searches = Searches(Use.now(plans()))

    return Job("frozen garbage", Lifetime.PROCESS, search_if_due, wait, backoff=(SAMPLE_SECONDS, 300.0))
