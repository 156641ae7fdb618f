"""A server's garbage collector never has many young objects to look through."""

from __future__ import annotations

import asyncio
import gc

from shardforge.adapters.collector import keep_young_objects_few


async def test_objects_that_replace_others_do_not_stay_young():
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
