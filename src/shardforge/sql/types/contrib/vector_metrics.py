"""Batched versions of the distance functions by which vectors are sorted and indexed.

They use the same operations and precision as `vector_math`, so both produce the same results.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import numpy as np

from shardforge.sql.types.contrib.vector import BITS, HALFVEC, VECTOR, BitVectors, VectorType
from shardforge.sql.types.contrib.vector_classes import DISTANCES, distance_of_class


def _l2(rows: Any, query: Any) -> Any:
    differences = rows - query
    return np.sqrt(np.vecdot(differences, differences).astype("f8"))


def _negative_inner_product(rows: Any, query: Any) -> Any:
    return -np.vecdot(rows, query).astype("f8")


def _cosine(rows: Any, query: Any) -> Any:
    lengths = np.sqrt(np.vecdot(rows, rows).astype("f8") * float(np.dot(query, query)))
    cosines = np.fmax(-1.0, np.fmin(1.0, np.vecdot(rows, query) / lengths))
    return np.where(lengths == 0, np.nan, 1 - cosines)


def _l1(rows: Any, query: Any) -> Any:
    return np.abs(rows - query).sum(axis=1).astype("f8")


def _jaccard(rows: Any, query: Any) -> Any:
    shared = np.vecdot(rows, query).astype("f8")
    return 1 - shared / np.maximum(rows.sum(axis=1) + query.sum() - shared, 1)


class Measure(NamedTuple):
    """A batched distance function. `rounding` is its absolute error near 0, where relative error is meaningless."""

    of_rows: Callable[[Any, Any], Any]
    rounding: float = 0.0


class Metric(NamedTuple):
    """A distance between the values of one type."""

    measure: Measure
    kind: VectorType | BitVectors

    def distances(self, vectors: Sequence[Any], query: Any) -> Any:
        """Return the distance of each vector from `query`, as an array. Raises: 22000 if dimensions differ."""
        kind, dimensions = self.kind, len(query) // self.kind.width
        if set(map(len, vectors)) - {len(query)}:
            raise kind.different_dimensions(next(one for one in vectors if len(one) != len(query)), query)
        with np.errstate(all="ignore"):
            return self.measure.of_rows(kind.matrix_of(vectors, dimensions), kind.matrix_of([query], dimensions)[0])

    def error_at(self, distance: float) -> float:
        """Bound the difference between two single-precision computations of a distance that sum in different orders."""
        return abs(distance) * 1e-5 + self.measure.rounding


L2: Final = Measure(_l2)
INNER_PRODUCT: Final = Measure(_negative_inner_product)
COSINE: Final = Measure(_cosine, 1e-6)
L1: Final = Measure(_l1)
JACCARD: Final = Measure(_jaccard, 1e-6)

METRICS: Final = {
    DISTANCES[f"{kind.name}_{name}_ops"]: Metric(measure, kind)
    for kind in (VECTOR, HALFVEC)
    for name, measure in (("l2", L2), ("ip", INNER_PRODUCT), ("cosine", COSINE), ("l1", L1))
} | {"hamming_distance": Metric(L1, BITS), "jaccard_distance": Metric(JACCARD, BITS)}
"""The metrics, keyed by the `prosrc` of the operator's function."""


def metric_of_class(operator_class: str) -> Metric:
    """Return the metric of an operator class. "" is the default class."""
    return METRICS[distance_of_class(operator_class)]


class NearestSoFar:
    """Tracks the `limit` smallest distances from one vector among all vectors seen so far."""

    def __init__(self, metric: Metric, query: bytes | str, limit: int) -> None:
        self._metric = metric
        self._around = query
        self._wanted = limit
        self._smallest: Any = np.empty(0)

    def admit(self, vectors: Sequence[bytes | str | None]) -> list[int]:
        """Process a batch, and return the positions of vectors that may end up among the nearest. Raises: 22000."""
        present = [vector for vector in vectors if vector is not None]
        distances = self._metric.distances(present, self._around)
        if len(present) < len(vectors):
            known, distances = distances, np.full(len(vectors), np.inf)
            distances[[vector is not None for vector in vectors]] = known
        distances[np.isnan(distances)] = np.inf  # both sort last, as NULL does
        self._smallest = np.sort(np.concatenate((self._smallest, distances)))[: self._wanted]
        last = float(self._smallest[-1]) if len(self._smallest) == self._wanted else math.inf
        bound = last + self._metric.error_at(last) if math.isfinite(last) else last
        positions: list[int] = np.flatnonzero(distances <= bound).tolist()
        return positions

    def count_below(self, distance: float) -> int:
        """Count the tracked distances that are less than `distance`."""
        return int(np.searchsorted(self._smallest, distance))
