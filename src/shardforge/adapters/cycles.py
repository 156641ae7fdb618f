"""Frees reference cycles among frozen objects, in time slices (`docs/internals/scheduling.md`).

*Frozen* objects are those that `gc.freeze` has excluded from regular collections. `collector` decides when to search
them. A search marks all objects that are reachable from its roots. It then passes the other frozen objects to Python's
collector, a few thousand at a time. Other work runs concurrently and changes the object graph, so any mark can be
wrong. That is harmless: the collector frees only unreachable objects, and the next search finds what this one missed.
"""

from __future__ import annotations

import gc
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Final

from shardforge.adapters import frozen
from shardforge.scheduler.yielding import unbroken, yield_point

BATCH: Final = 2_000
"""The number of objects passed to the collector at once. A strongly connected component is never split."""
_STEP: Final = 64
"""The number of objects visited between yield points."""
_PAGE_BITS: Final = 16
_PAGE_MASK: Final = (1 << _PAGE_BITS) - 1
_OBJECT_BITS: Final = 5
"""An object that the collector tracks occupies at least 32 bytes."""


class Marks:
    """A set of objects that does not keep them alive: one flag per address, in fixed-size pages.

    A `set` of addresses would cause long pauses when it resizes.
    """

    def __init__(self) -> None:
        self._pages: dict[int, bytearray] = defaultdict(partial(bytearray, 1 << _PAGE_BITS - _OBJECT_BITS))

    def __contains__(self, one: object) -> bool:
        address = id(one)
        return self._pages[address >> _PAGE_BITS][(address & _PAGE_MASK) >> _OBJECT_BITS] == 1

    def add(self, objects: Iterable[object]) -> list[object]:
        """Mark objects, and return those that were not marked before."""
        pages, added = self._pages, []
        for one in objects:
            address = id(one)
            page, slot = pages[address >> _PAGE_BITS], (address & _PAGE_MASK) >> _OBJECT_BITS
            if not page[slot]:
                page[slot] = 1
                added.append(one)
        return added


def free_frozen_cycles(roots: Iterable[object]) -> int:
    """Freeze all objects, and free those that are garbage. Returns the number freed, as counted by the collector.

    Live objects that are not reachable from `roots` only make the search slower.
    """
    if not frozen.HAS_RINGS:
        gc.unfreeze()
        return gc.collect()
    chunks = frozen.freeze_and_list()
    batches = _batches(chunks, mark_reachable(roots))
    freed = 0
    while batches:
        freed += unbroken(_collect, batches.pop())
        yield_point()
    return freed


def mark_reachable(roots: Iterable[object]) -> Marks:
    """All tracked objects that can be reached from the roots."""
    marks, pending = Marks(), list(roots)
    while pending:
        batch = pending[-_STEP:]
        del pending[-_STEP:]
        pending += _referents(*marks.add(batch))
        yield_point()
    return marks


def components(start: object, marks: Marks) -> Iterator[list[object]]:
    """Mark everything reachable from `start` through unmarked objects, and yield its strongly connected components.

    A component is yielded after all components that it refers to. Source: Gabow's path-based strong component
    algorithm.
    """
    stack: list[object] = []
    positions: dict[int, int] = {}
    boundaries: list[int] = []
    """The positions in `stack` at which a component may start."""
    path: list[tuple[int, Iterator[object]]] = [(-1, iter((start,)))]
    while path:
        yield_point()
        position, neighbours = path[-1]
        for one in neighbours:
            if id(one) in positions:
                while boundaries[-1] > positions[id(one)]:
                    boundaries.pop()
            elif marks.add((one,)):
                positions[id(one)] = len(stack)
                boundaries.append(len(stack))
                path.append((len(stack), _referents(one)))
                stack.append(one)
                break
        else:
            path.pop()
            if path and boundaries[-1] == position:
                component = stack[boundaries.pop() :]
                del stack[position:]
                for member in component:
                    del positions[id(member)]
                yield component


def _referents(*objects: object) -> Iterator[object]:
    return filter(gc.is_tracked, gc.get_referents(*objects))


def _batches(chunks: Iterable[list[object]], marks: Marks) -> list[list[object]]:
    """Group the unmarked objects, and the unmarked objects that they reach, into batches.

    No batch refers to a later one. The last batch can therefore be freed first, while the earlier batches keep the
    objects that it refers to from being freed in the same step.
    """
    batches: list[list[object]] = [[]]
    for chunk in chunks:
        for start in [one for one in chunk if one not in marks]:
            for component in components(start, marks):
                if len(batches[-1]) >= BATCH:
                    batches.append([])
                batches[-1] += component
        yield_point()
    return batches


def _collect(batch: list[object]) -> int:
    frozen.thaw(batch)
    batch.clear()
    return gc.collect(0)
