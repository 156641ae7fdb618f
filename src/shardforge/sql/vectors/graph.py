"""Stores the vectors of one vector index, and finds those nearest to a query vector.

Vectors have *slots*, numbered from 0. The older vectors are *linked*, which means inserted into a Faiss HNSW graph, and
the rest form the *tail*. Linking a vector takes a hundred times as long as reading it. A new vector is therefore
appended to the tail, which searches scan exhaustively, and is linked later.

Faiss releases the GIL in every slow call. The caller must ensure that a graph is not modified while it is searched or
saved.
"""

from __future__ import annotations

import math
from collections import deque
from typing import Any, Final

import faiss
import numpy as np

from shardforge.sql.types.contrib.vector_metrics import COSINE, INNER_PRODUCT, JACCARD, L1, L2, Metric

SMALL_NUMBERS: Final = 2_000_000
"""The number of vector components that can be compared in under a millisecond.

An index with no more components than this is searched exhaustively, and builds no graph.
"""
TAIL_ROWS: Final = 256
"""This many of the newest vectors stay in the tail, where a search cannot miss them."""
BLOCK_NUMBERS: Final = 2_000_000
"""The number of vector components in each of the blocks that hold the tail."""
_LINK_STEP_COMPONENTS: Final = 12_000
"""The number of vector components linked in one step at the default options. A step blocks searches for about 10 ms."""
COMPARED: Final = 30
"""A graph search costs about this many comparisons per unit of its breadth."""
_KINDS: Final = {
    L2: faiss.METRIC_L2,
    INNER_PRODUCT: faiss.METRIC_INNER_PRODUCT,
    COSINE: faiss.METRIC_INNER_PRODUCT,  # of unit vectors
    L1: faiss.METRIC_L1,
    JACCARD: faiss.METRIC_Jaccard,
}


class Graph:
    """The vectors of one index. For cosine distance, they are normalized to length 1."""

    def __init__(self, metric: Metric, linked: Any) -> None:
        """`linked` is an IndexHNSWFlat."""
        self.dimensions: int = linked.d
        self.size: int = linked.ntotal
        self.linked: int = linked.ntotal
        self._measure = metric.measure
        self._hnsw = linked
        self._links: int = linked.hnsw.nb_neighbors(1)
        self._blocks: deque[Any] = deque()
        self._block_rows = max(BLOCK_NUMBERS // (self.dimensions + 16), 1)
        self._first = self.size
        """The slot at which the first block begins."""

    @classmethod
    def empty(cls, metric: Metric, dimensions: int, links: int, breadth: int) -> Graph:
        """Create an empty graph in which each vector gets `links` neighbours, chosen among `breadth` candidates."""
        linked = faiss.IndexHNSWFlat(dimensions, links, _KINDS[metric.measure])
        linked.hnsw.efConstruction = breadth
        return cls(metric, linked)

    @classmethod
    def read(cls, metric: Metric, path: str) -> Graph:
        """Read the graph at the start of a file. Can raise RuntimeError."""
        return cls(metric, faiss.read_index(path))

    def write(self, path: str) -> None:
        """Write the linked vectors. Raises RuntimeError."""
        faiss.write_index(self._hnsw, path)

    @property
    def memory(self) -> int:
        """The memory in bytes that all vectors will use once they are linked."""
        return self.size * (4 * self.dimensions + 8 * self._links + 32)

    # ---- growing -----------------------------------------------------------------------------------

    def add(self, rows: Any) -> None:
        """Append the rows of a matrix to the tail, in the next slots."""
        while len(rows):
            number, offset = divmod(self.size - self._first, self._block_rows)
            if number == len(self._blocks):
                self._blocks.append(np.empty((self._block_rows, self.dimensions), "f4"))
            count = min(len(rows), self._block_rows - offset)
            self._blocks[number][offset : offset + count] = rows[:count]
            self.size += count
            rows = rows[count:]

    @property
    def needs_links(self) -> bool:
        """Whether `link` has work to do."""
        return self.size - self.linked > TAIL_ROWS and self._numbers(self.size) > SMALL_NUMBERS

    def link(self) -> None:
        """Move the oldest vectors of the tail into the graph."""
        faiss.omp_set_num_threads(1)  # this setting is per thread
        effort = self._numbers(1) * self._links * self._hnsw.hnsw.efConstruction / (16 * 64)
        count = min(max(int(_LINK_STEP_COMPONENTS / effort), 2), 128, self.size - self.linked)
        offset = self.linked - self._first
        rows = self._blocks[0][offset : offset + count]
        self._hnsw.add(rows)
        self.linked += len(rows)
        if self.linked - self._first == self._block_rows:
            self._blocks.popleft()
            self._first = self.linked

    # ---- searching ---------------------------------------------------------------------------------

    def _numbers(self, vectors: int) -> int:
        return vectors * (self.dimensions + 16)  # a comparison has a fixed cost too

    def _uses_graph(self, breadth: int) -> bool:
        return breadth * COMPARED < self.linked

    def is_quick(self, count: int, breadth: int) -> bool:
        """Whether a search takes at most about 2 ms."""
        compared = min(max(breadth, 2 * count) * COMPARED, self.linked) + self.size - self.linked
        return self._numbers(compared) <= 2 * SMALL_NUMBERS

    def nearest(self, around: Any, count: int, breadth: int) -> tuple[list[int], float]:
        """Return the slots of the `count` nearest vectors, and the distance of the last one as SQL computes it.

        The graph search keeps `breadth` candidates. If it would be no faster, all vectors are compared instead.
        """
        faiss.omp_set_num_threads(1)
        kind, query = _KINDS[self._measure], around.reshape(1, -1)
        found = [self._nearest_linked(query, min(count, self.linked), max(breadth, 2 * count))] if self.linked else []
        for number, block in enumerate(self._blocks):
            start = self._first + number * self._block_rows
            first = max(self.linked, start)
            rows = block[first - start : self.size - start]
            if len(rows):
                scores, slots = faiss.knn(query, rows, min(count, len(rows)), kind)
                found.append((scores, slots + first))
        scores, slots = (np.concatenate(part, axis=1)[0] for part in zip(*found, strict=True))
        if self._measure in (INNER_PRODUCT, COSINE, JACCARD):  # Faiss returns similarities for these
            scores = -scores
        best = np.argsort(scores, kind="stable")[:count]
        last = float(scores[best[-1]])
        if self._measure is L2:
            last = math.sqrt(max(last, 0.0))
        return slots[best].tolist(), last + 1 if self._measure in (COSINE, JACCARD) else last

    def _nearest_linked(self, query: Any, count: int, breadth: int) -> tuple[Any, Any]:
        if self._uses_graph(breadth):
            parameters = faiss.SearchParametersHNSW()  # type: ignore[attr-defined, unused-ignore]
            parameters.efSearch = breadth
            scores, slots = self._hnsw.search(query, count, params=parameters)
            if slots[0, -1] >= 0:  # otherwise the search got stuck, such as among many equal vectors
                return scores, slots
        flat: Any = faiss.downcast_index(self._hnsw.storage)
        scores, slots = flat.search(query, count)
        return scores, slots
