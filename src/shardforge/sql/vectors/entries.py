"""Maps each vector in an index's graph to its row key.

Each vector has a *slot*, its number in the graph. A new vector is *linked* into the graph later, and only linked
vectors are saved to the index's file.

A vector cannot be removed from a graph. When a row's vector changes or the row is deleted, its slot is marked *dead*:
searches still traverse it, but do not return it. A digest of each vector shows whether a reread row's vector has
changed.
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
"""The approximate memory of a row key, with its slot and its digest."""
DEAD_MIN: Final = 1000
"""A graph with fewer dead slots than this is not worth rebuilding."""
_SQUARE_MAX: Final = 1e36
"""The maximum squared length of a vector. Distances between longer vectors can overflow."""
_ZEROS_LAST: Final = (COSINE, JACCARD)
"""Under these measures a zero vector is the farthest of all. The graph cannot compare it, and omits it."""


class Entries:
    """The entries of one index, modified on the event loop.

    `nearest` can run on a thread while they are not modified.
    """

    def __init__(self, definition: Definition) -> None:
        self.definition = definition
        self.metric = metric_of_class(definition.operator_class)
        self.graph: Graph | None = None
        """Created with the dimensions of the first vector."""
        self.keys: list[bytes | None] = Pile()
        """The row key of each slot, or None if the slot is dead."""
        self.digests = array("Q")
        self.slots: KeyTable[int] = KeyTable()
        self.odd: KeyTable[None] = KeyTable()
        """Rows whose vectors the graph cannot hold, due to their dimensions or magnitude.

        Every search proposes them.
        """
        self.saved = 0
        """The number of slots at the last attempt to write the index's file."""
        self.outdated: list[bytes] = Pile()
        """The keys of the saved slots that have become dead since then."""
        self.checksum = b""
        """The checksum of the file, or empty if there is no file."""

    @property
    def memory(self) -> int:
        """The approximate total memory in bytes."""
        return (0 if self.graph is None else self.graph.memory) + (len(self.keys) + len(self.odd)) * KEY_BYTES

    @property
    def needs_rebuild(self) -> bool:
        """Whether a rebuild is due: a third of the slots are dead, or only vectors that do not fit the graph remain."""
        live = len(self.slots)
        return len(self.keys) - live > max(live // 2, DEAD_MIN) or (bool(self.keys) and not live and bool(self.odd))

    @property
    def needs_saving(self) -> bool:
        """Whether the linked vectors differ from the saved ones by more than a tenth."""
        return self.graph is not None and 10 * max(self.graph.linked - self.saved, len(self.outdated)) > self.saved

    def unsaved(self) -> Iterator[bytes]:
        """Yield the keys whose entries differ from the file. There can be duplicates."""
        yield from self.outdated
        yield from (key for slot in range(self.saved, len(self.keys)) if (key := self.keys[slot]) is not None)
        yield from self.odd

    def begin_saving(self) -> None:
        """Mark the linked vectors as saved in advance, so that a failed save is not retried immediately."""
        assert self.graph is not None, "something is linked"
        self.saved, self.outdated, self.checksum = self.graph.linked, Pile(), b""

    def put(self, keys: Sequence[bytes], vectors: Sequence[bytes | str | None]) -> None:
        """Set the vector of each row, or remove it if None. The keys must be distinct."""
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
        added = []
        for number, ((key, _, digest), square) in enumerate(zip(new, squares, strict=True)):
            if square > _SQUARE_MAX:
                self.odd[key] = None
            elif square or self.metric.measure not in _ZEROS_LAST:
                self.slots[key] = len(self.keys)
                self.keys.append(key)
                self.digests.append(digest)
                added.append(number)
        self.graph.add(rows if len(added) == len(new) else rows[added])

    def _prepared(self, vectors: Sequence[Any], graph: Graph) -> tuple[Any, list[float]]:
        """Return the vectors in the form that the graph needs, and their squared lengths."""
        rows = self.metric.kind.matrix_of(vectors, graph.dimensions)
        with np.errstate(all="ignore"):
            squares = np.vecdot(rows, rows)
            return rows / np.sqrt(squares)[:, None] if self.metric.measure is COSINE else rows, squares.tolist()

    def drop_graph(self) -> None:
        """Free the vectors. This is slow for a large graph."""
        self.graph = None

    def _slots_to_search(self, count: int) -> int:
        """Estimate how many slots must be searched to find `count` live ones."""
        return count * len(self.keys) // max(len(self.slots), 1)

    def is_quick(self, count: int, breadth: int) -> bool:
        """Whether `nearest` is fast enough to run on the event loop."""
        return self.graph is None or self.graph.is_quick(self._slots_to_search(count), breadth)

    def nearest(self, around: bytes | str, count: int, breadth: int) -> tuple[list[bytes], float] | None:
        """Return the keys of about `count` nearest vectors, and a distance below which there are no others.

        Returns None if the graph cannot compare its vectors with the query vector `around`.
        """
        graph = self.graph
        if graph is None or len(around) != self.metric.kind.width * graph.dimensions:
            return None
        (query,), (square,) = self._prepared([around], graph)
        if square > _SQUARE_MAX or (not square and self.metric.measure in _ZEROS_LAST):
            return None
        search_count = self._slots_to_search(count)
        while count < len(self.slots):
            slots, last_distance = graph.nearest(query, search_count, breadth)
            keys = [key for slot in slots if (key := self.keys[slot]) is not None]
            if 4 * len(keys) >= 3 * count:
                return keys, last_distance - self.metric.error_at(last_distance)
            search_count *= 2
        return list(self.slots), 1.0 if self.metric.measure is JACCARD else math.inf
