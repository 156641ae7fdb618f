"""Scenes that change the collector of their whole process, or go through all its objects. Each runs in a new one."""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys
import threading
import weakref
from collections.abc import Callable

from shardforge.adapters import collector, cycles, frozen
from shardforge.adapters.clock import SystemClock
from shardforge.scheduler.jobs import Runner
from shardforge.scheduler.waiting import Tasks
from shardforge.scheduler.yielding import run_preemptible


def alone(scene: Callable[[], None]) -> None:
    """Run a scene of this module in a new interpreter."""
    ended = subprocess.run([sys.executable, __file__, scene.__name__], capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr


class Cycle:
    def __init__(self, *holds: object) -> None:
        self.ring = (self, holds)


def sizes_of_collections() -> list[int]:
    """From now on, the list gets the number of objects that each collection looks at."""
    sizes: list[int] = []

    def note(phase: str, info: dict[str, int]) -> None:
        if phase == "start":
            sizes.append(sum(len(gc.get_objects(one)) for one in range(info["generation"] + 1)))

    gc.freeze()
    gc.set_threshold(*collector.THRESHOLDS)
    gc.callbacks.append(note)
    return sizes


def no_collection_grows_with_what_is_kept() -> None:
    sizes, times, kept = sizes_of_collections(), collector.CollectionTimes(), []
    for _ in range(30):
        kept.append([[n] for n in range(10_000)])
        times.aging += collector.AGED_SECONDS / 2.5
        collector.collect_step(times)
    assert 20_000 < max(sizes) < 40_000, max(sizes)

    kept.append([[n] for n in range(100_000)])  # as one long turn would, which loads a catalog
    times.aging += 2 * collector.AGED_SECONDS_MAX
    collector.collect_step(times)
    gc.collect()
    assert max(sizes) < 40_000, max(sizes)


def old_cycles_go_before_they_are_frozen() -> None:
    times, cycle = collector.CollectionTimes(), Cycle()
    gc.collect(1)
    old = weakref.ref(cycle)
    del cycle
    collector.collect_step(times)
    assert old() is not None
    times.aging = collector.AGED_SECONDS
    collector.collect_step(times)
    assert old() is None


def a_cache_of_plain_values_is_frozen() -> None:
    times, cache = collector.CollectionTimes(), {}
    gc.collect()
    for number in range(3):
        cache[number] = (number, b"row")
        gc.collect(0)  # it stops tracking the tuple
        times.aging = collector.AGED_SECONDS
        collector.collect_step(times)
    cache[3] = (number, b"row")
    assert not any(one is cache for one in gc.get_objects())


def frozen_cycles_go_in_small_collections() -> None:
    sizes = sizes_of_collections()
    living, unknown = Cycle(Cycle()), Cycle(Cycle())
    chain = Cycle()
    parts = [weakref.ref(chain)]
    for _ in range(5_000):  # each cycle holds the next one, through objects that lie on no cycle
        chain = Cycle([chain], living)
        parts.append(weakref.ref(chain))
    owner = Cycle([[n] for n in range(50_000)], chain)
    gc.freeze()
    owner.later = [owner]  # a cycle through frozen and young objects
    del chain, owner
    gc.collect()
    assert all(part() is not None for part in parts)

    sizes.clear()
    assert cycles.free_frozen_cycles([sys.modules, living, parts]) >= 10_000
    assert not any(part() is not None for part in parts)
    assert max(sizes) < 25_000, max(sizes)
    for one in (living, unknown):
        assert one.ring[0] is one
        assert one.ring[1][0].ring[0] is one.ring[1][0]


def frozen_cycles_go_without_rings() -> None:
    frozen.HAS_RINGS = False
    cycle = Cycle()
    gc.freeze()
    gone = weakref.ref(cycle)
    del cycle
    cycles.free_frozen_cycles([])
    assert gone() is None


def all_frozen_objects_are_listed() -> None:
    expected = {id(one) for one in gc.get_objects() if isinstance(one, type)}
    listed = [one for portion in frozen.freeze_and_list() for one in portion]
    assert expected <= set(map(id, listed))
    assert len(listed) == len(set(map(id, listed)))
    assert not any(isinstance(one, tuple) for one in listed)


def others_change_objects_amid_a_search() -> None:
    """A thread frees and changes frozen objects that the roots do not reach, and a task thaws all of them."""
    sys.setswitchinterval(1e-5)
    ended, changed = threading.Event(), [{"cycle": Cycle()} for _ in range(3_000)]

    def change() -> None:
        while not ended.is_set():
            for place, old in enumerate(changed):
                assert old["cycle"].ring[0] is old["cycle"]
                old["list"] = [old]
                changed[place] = {"cycle": Cycle(tuple(n for n in range(20)))}

    async def search(*, disturbed: bool) -> None:
        searching = asyncio.ensure_future(run_preemptible(cycles.free_frozen_cycles, [sys.modules]))
        while disturbed and not searching.done():
            gc.unfreeze()
            gc.collect(1)
            await asyncio.sleep(0)
        await searching

    thread = threading.Thread(target=change)
    thread.start()
    try:
        for disturbed in (False, True):
            asyncio.run(search(disturbed=disturbed))
        assert thread.is_alive()
    finally:
        ended.set()
        thread.join()


def growth_brings_a_search() -> None:
    async def scene() -> None:
        collector.SAMPLE_SECONDS = 0.001
        gone = asyncio.Event()
        searches = Runner(SystemClock()).start(collector.frozen_garbage_job([], lambda: False), Tasks())
        await asyncio.sleep(0)
        cycle = Cycle([float(n) for n in range(sys.getallocatedblocks())])
        weakref.finalize(cycle, gone.set)
        gc.freeze()
        del cycle
        await asyncio.wait_for(gone.wait(), 60)
        searches.cancel()

    asyncio.run(scene())


if __name__ == "__main__":
    globals()[sys.argv[1]]()
