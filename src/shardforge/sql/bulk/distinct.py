"""The distinct values of columns. What follows from a value is computed once for all rows that have it. PURE.

Values are the same if their stored bytes are. So 1.0 and 1.00 differ, as an expression may tell them apart.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from shardforge.storage.rows.rowblocks import Column, of_matrix

type Places = npt.NDArray[np.int64]


class Coded(NamedTuple):
    """The values of some rows, as the rest of the program has them."""

    values: Sequence[Any]
    codes: Places
    """The place of each row's value."""


def distinct(columns: Sequence[Column]) -> tuple[Places, Places]:
    """The first row with each combination of the columns' values, ascending; and the number of each row's."""
    parts = [_comparable(column.values) for column in columns]
    parts += [_comparable(column.nulls) for column in columns if column.nulls is not None]
    codes = _numbered(parts[0])
    for part in parts[1:]:
        codes = _numbered(pa.array(codes * len(codes) + _numbered(part)))
    return np.flatnonzero(np.diff(np.maximum.accumulate(codes), prepend=-1)), codes


def _comparable(values: Any) -> pa.Array:
    if not isinstance(values, np.ndarray):
        return values
    if values.dtype.kind == "V":
        return of_matrix(values.view(np.uint8).reshape(len(values), values.itemsize))
    return pa.array(values.view(f"u{values.itemsize}"))


def _numbered(values: pa.Array) -> Places:
    """A number for each value. They ascend in the order in which the values first come."""
    codes: Places = values.dictionary_encode().indices.to_numpy().astype(np.int64)
    return codes
