"""The operator classes of the `vector` extension. They store no keys, and only order rows by distance."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from shardforge.sql.opclasses.base import Distance, Graph, IndexedType, Operator, OperatorClass, operator_class
from shardforge.sql.types.contrib.vector_classes import DISTANCES


@operator_class(*DISTANCES)
class Vectors(OperatorClass):
    """A vector column that is indexed for one distance function."""

    many_keys = True

    def __init__(self, column: IndexedType) -> None:
        self._function = DISTANCES[column.class_name]

    def keys(self, value: Any) -> Iterable[bytes]:
        return ()

    def distance(self, operator: Operator) -> Distance | None:
        return Graph() if operator.function == self._function else None
