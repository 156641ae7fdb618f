"""When a server's garbage collector runs. Each of its looks holds the event loop, so each has to be short."""

from __future__ import annotations

import asyncio
import gc
from typing import Final

LOOK_SECONDS: Final = 0.1


def relax_collector() -> None:
    """Catalogs and caches live as long as the node: looking through them for cycles again and again costs a tenth.

    A look through everything while a large transaction is in memory takes half a second, in which heartbeats do not
    leave; cycles are made by errors and die young, so it is left to memory's real growth. The tree of a long statement
    has hundreds of thousands of objects. A look through 300,000 takes 90 ms, one through the youngest 20,000 some six.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(5_000, 2, 300_000)


def keep_young_objects_few() -> None:
    """Have the collector look through the young objects by the clock too, as long as the event loop runs.

    It counts objects that are made minus those that are freed. A large COMMIT frees as many as it makes, so all that it
    makes would still be young at its end.
    """
    gc.collect(1 if gc.get_count()[1] > gc.get_threshold()[1] else 0)  # the generation that it would choose itself
    asyncio.get_running_loop().call_later(LOOK_SECONDS, keep_young_objects_few)
