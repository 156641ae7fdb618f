"""Numbers that were allocated for rows to come: the next values of a sequence."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

import numpy as np

from shardforge.sql.bulk.texts import DoubtError
from shardforge.storage.rows.rowblocks import Column, width_of


class NumberLine:
    """Numbers in the order in which rows get them."""

    def __init__(self) -> None:
        self._parts: deque[tuple[int, int, int]] = deque()

    def add(self, parts: Sequence[tuple[int, int, int]]) -> None:
        """More numbers: (first, step, count)."""
        self._parts.extend(parts)

    def take(self, count: int, oid: int) -> Column:
        """A column of an integer type. Raises: DoubtError when there are not as many, or one is too large for it."""
        found = [np.empty(0, np.int64)]
        while count and self._parts:
            first, step, some = self._parts.popleft()
            taken = min(some, count)
            found.append(first + step * np.arange(taken, dtype=np.int64))
            if taken < some:
                self._parts.appendleft((first + step * taken, step, some - taken))
            count -= taken
        numbers = np.concatenate(found)
        values = numbers.astype(width_of(oid))
        if count or not np.array_equal(numbers, values):
            raise DoubtError
        return Column(values)
