"""The entries of a vector index: the row key of each vector in its graph.

A graph cannot give a vector up. When a row changes its vector or goes, its slot is *dead*: searches pass through it.
A digest of each vector tells whether a row that was read again has changed it.
"""

from __future__ import annotations

import math
from array import array
from collections.abc import Iterator, Sequence
from typing import Any, Final

import numpy as np
from xxhash import xxh3_64_intdigest

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.keytables import KeyTable
from shardforge.sql.types.contrib.vector_metrics import COSINE, JACCARD, metric_of_class
from shardforge.sql.vectors.definition import Definition
from shardforge.sql.vectors.graph import Graph

KEY_BYTES: Final = 200
"""About what a row key takes with its slot and its digest."""
DEAD_MIN: Final = 1000
"""Fewer dead slots are not worth a new graph."""
_SQUARE_MAX: Final = 1e36
"""The distances between longer vectors may overflow."""
_ZEROS_LAST: Final = (COSINE, JACCARD)
"""By these, no vector is farther than one of zeros. The graph cannot compare such a vector, and leaves it out."""


class Entries:
    """Changed on the event loop. `nearest` may run on a thread while nothing changes them."""

    def __init__(self, definition: Definition) -> None:
        self.definition = definition
        self.metric = metric_of_class(definition.operator_class)
        self.graph: Graph | None = None
        """Made for the dimensions of the first vector."""
        self.keys: list[bytes | None] = Pile()
        """By slot; None where it is dead."""
        self.digests = array("Q")
        self.slots: KeyTable[int] = KeyTable()
        self.odd: KeyTable[None] = KeyTable()
        """Rows whose vectors have other dimensions, or are too long. Every search proposes them."""
        self.saved = 0
        """The number of slots at the last attempt to write the index's file."""
        self.outdated: list[bytes] = Pile()
        """The keys of those slots that have died since."""
        self.checksum = b""
        """That of the file; empty if there is none."""

    @property
    def memory(self) -> int:
        """About the bytes of it all."""
        return (0 if self.graph is None else self.graph.memory) + (len(self.keys) + len(self.odd)) * KEY_BYTES

    @property
    def is_worn(self) -> bool:
        """Whether a third of the slots are dead, or the rows have other dimensions by now."""
        live = len(self.slots)
        return len(self.keys) - live > max(live // 2, DEAD_MIN) or (bool(self.keys) and not live and bool(self.odd))

    @property
    def needs_saving(self) -> bool:
        """Whether the linked vectors differ from the saved ones by a tenth."""
        return self.graph is not None and 10 * max(self.graph.linked - self.saved, len(self.outdated)) > self.saved

    def unsaved(self) -> Iterator[bytes]:
        """The keys whose entries are not as the file has them. Some come twice."""
        yield from self.outdated
        yield from (key for slot in range(self.saved, len(self.keys)) if (key := self.keys[slot]) is not None)
        yield from self.odd

    def begin_saving(self) -> None:
        """Count the linked vectors as saved, so that a failed attempt is not repeated at once."""
        assert self.graph is not None, "something is linked"
        self.saved, self.outdated, self.checksum = self.graph.linked, Pile(), b""

    def put(self, keys: Sequence[bytes], vectors: Sequence[bytes | str | None]) -> None:
        """Give each of some different rows this vector, or none."""
        new: list[tuple[bytes, bytes | str, int]] = []
        for key, vector in zip(keys, vectors, strict=True):
            digest = 0 if vector is None else xxh3_64_intdigest(vector.encode() if isinstance(vector, str) else vector)
            slot = self.slots.get(key)
            if slot is not None:
                if vector is not None and self.digests[slot] == digest:
                    continue
                del self.slots[key]
                self.keys[slot] = None
                if slot < self.saved:
                    self.outdated.append(key)
            elif self.odd:
                self.odd.pop(key)
            if vector is None:
                continue
            dimensions = len(vector) // self.metric.kind.width
            if self.graph is None and dimensions:
                self.graph = Graph.empty(self.metric, dimensions, self.definition.links, self.definition.breadth)
            if self.graph is not None and dimensions == self.graph.dimensions:
                new.append((key, vector, digest))
            else:
                self.odd[key] = None
        if new:
            self._add(new)

    def _add(self, new: Sequence[tuple[bytes, bytes | str, int]]) -> None:
        assert self.graph is not None, "the first vector has made it"
        rows, squares = self._prepared([vector for _, vector, _ in new], self.graph)
        kept = []
        for number, ((key, _, digest), square) in enumerate(zip(new, squares, strict=True)):
            if square > _SQUARE_MAX:
                self.odd[key] = None
            elif square or self.metric.measure not in _ZEROS_LAST:
                self.slots[key] = len(self.keys)
                self.keys.append(key)
                self.digests.append(digest)
                kept.append(number)
        self.graph.add(rows if len(kept) == len(new) else rows[kept])

    def _prepared(self, vectors: Sequence[Any], graph: Graph) -> tuple[Any, list[float]]:
        """The vectors as the graph takes them, and the squares of their lengths."""
        rows = self.metric.kind.matrix_of(vectors, graph.dimensions)
        with np.errstate(all="ignore"):
            squares = np.vecdot(rows, rows)
            return rows / np.sqrt(squares)[:, None] if self.metric.measure is COSINE else rows, squares.tolist()

    def drop_graph(self) -> None:
        """Free the vectors, which takes long where they are many."""
        self.graph = None

    def _with_dead(self, count: int) -> int:
        """How many slots have `count` live ones among them."""
        return count * len(self.keys) // max(len(self.slots), 1)

    def is_quick(self, count: int, breadth: int) -> bool:
        """Whether `nearest` may run on the event loop."""
        return self.graph is None or self.graph.is_quick(self._with_dead(count), breadth)

    def nearest(self, around: bytes | str, count: int, breadth: int) -> tuple[list[bytes], float] | None:
        """The keys of the `count` nearest vectors, and a distance below which there is no other one.

        None: the graph cannot compare its vectors with this one.
        """
        graph = self.graph
        if graph is None or len(around) != self.metric.kind.width * graph.dimensions:
            return None
        (query,), (square,) = self._prepared([around], graph)
        if square > _SQUARE_MAX or (not square and self.metric.measure in _ZEROS_LAST):
            return None
        asked = self._with_dead(count)
        while count < len(self.slots):
            slots, last = graph.nearest(query, asked, breadth)
            keys = [key for slot in slots if (key := self.keys[slot]) is not None]
            if 4 * len(keys) >= 3 * count:
                return keys, last - self.metric.error_at(last)
            asked *= 2
        return list(self.slots), 1.0 if self.metric.measure is JACCARD else math.inf
