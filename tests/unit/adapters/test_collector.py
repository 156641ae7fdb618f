"""A server's garbage collector never has many young objects to look through, and frees old cycles too."""

from __future__ import annotations

import asyncio
import gc
import sys
import weakref
from collections.abc import Iterator

import pytest

from shardforge.adapters import collector
from shardforge.adapters.collector import OldGarbage, keep_young_objects_few


async def test_objects_that_replace_others_do_not_stay_young(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(collector, "WORK_SECONDS", 0.0001)
    rows = [[n] for n in range(50_000)]
    keep_young_objects_few()
    for at in range(len(rows)):
        rows[at] = [at]
    assert len(gc.get_objects(0)) > len(rows) // 2, "the collector's own count has not noticed them"
    looked = asyncio.Event()
    gc.callbacks.append(lambda phase, _: phase == "stop" and looked.set())
    try:
        await asyncio.wait_for(looked.wait(), 10)
    finally:
        gc.callbacks.pop()
    assert len(gc.get_objects(0)) < len(rows) // 10


class Cycle:
    def __init__(self) -> None:
        self.itself = self


@pytest.fixture
def by_hand(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """The collector looks only when it is told to."""
    monkeypatch.setattr(collector, "YOUNG_GARBAGE_MIN", 1000)
    gc.collect()
    gc.disable()
    yield
    gc.enable()


def old_cycle() -> weakref.ref[Cycle]:
    cycle = Cycle()
    gc.collect(1)
    return weakref.ref(cycle)


def die_young(count: int) -> None:
    for _ in range(count):
        Cycle()
    gc.collect(1)


def test_an_old_cycle_is_freed_once_many_have_died_young(by_hand):
    garbage, old = OldGarbage(), old_cycle()
    die_young(100)
    garbage.look_if_due()
    assert old() is not None
    die_young(1000)
    garbage.look_if_due()
    assert old() is None


def test_looks_become_rare_when_they_find_little(by_hand):
    garbage = OldGarbage()
    die_young(1000)
    garbage.look_if_due()
    old = old_cycle()
    die_young(1500)
    garbage.look_if_due()
    assert old() is not None


def test_no_look_goes_through_large_work(by_hand):
    garbage, old = OldGarbage(), old_cycle()
    garbage.look_if_due()
    die_young(1000)
    work = [float(n) for n in range(sys.getallocatedblocks())]
    garbage.look_if_due()
    assert old() is not None
    del work
    garbage.look_if_due()
    assert old() is None
