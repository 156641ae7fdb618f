"""Numbers that were allocated for a block of rows: the next values of a sequence."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from shardforge.sql.bulk.texts import DoubtError
from shardforge.storage.rows.rowblocks import Column, width_of


def number_column(ranges: Sequence[tuple[int, int, int]], count: int, oid: int) -> Column:
    """A column of an integer type. Raises: DoubtError when there are too few numbers, or one is too large for it."""
    if sum(length for _, _, length in ranges) != count:
        raise DoubtError
    numbers = np.concatenate([first + step * np.arange(length, dtype=np.int64) for first, step, length in ranges])
    values = numbers.astype(width_of(oid))
    if not np.array_equal(numbers, values):
        raise DoubtError
    return Column(values)
