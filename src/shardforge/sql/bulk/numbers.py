"""Builds the values of a serial or identity column for a block of rows in a bulk COPY.

A worker cannot access sequences, so the session allocates the values and sends them as ranges.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from shardforge.sql.bulk.texts import FallbackError
from shardforge.storage.rows.rowblocks import Column, width_of


def number_column(ranges: Sequence[tuple[int, int, int]], count: int, oid: int) -> Column:
    """Expand (first, step, count) ranges into an integer column.

    Raises FallbackError if there are too few values, or if a value overflows the type.
    """
    if sum(length for _, _, length in ranges) != count:
        raise FallbackError
    numbers = np.concatenate([first + step * np.arange(length, dtype=np.int64) for first, step, length in ranges])
    values = numbers.astype(width_of(oid))
    if not np.array_equal(numbers, values):
        raise FallbackError
    return Column(values)
