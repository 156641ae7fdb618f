"""Finds the distinct combinations of column values in a block of rows. PURE.

Bulk loads, index builds and constraint validation use this to evaluate an expression, compute a sort key or check a
foreign key once per combination instead of once per row.

Values are compared by their stored bytes. So 1.0 and 1.00 differ, because an expression can distinguish them.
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
    """A dictionary-encoded column of Python values."""

    values: Sequence[Any]
    codes: Places
    """For each row, the index of its value in `values`."""


def distinct(columns: Sequence[Column]) -> tuple[Places, Places]:
    """Number the distinct combinations of values from 0, in order of first occurrence, and return two arrays.

    The first has, for each combination, the index of the first row that contains it. The second has, for each row, the
    number (*code*) of its combination.
    """
    parts = [_comparable(column.values) for column in columns]
    parts += [_comparable(column.nulls) for column in columns if column.nulls is not None]
    codes = _dictionary_codes(parts[0])
    for part in parts[1:]:
        codes = _dictionary_codes(pa.array(codes * len(codes) + _dictionary_codes(part)))
    return np.flatnonzero(np.diff(np.maximum.accumulate(codes), prepend=-1)), codes


def _comparable(values: Any) -> pa.Array:
    if not isinstance(values, np.ndarray):
        return values
    if values.dtype.kind == "V":
        return of_matrix(values.view(np.uint8).reshape(len(values), values.itemsize))
    return pa.array(values.view(f"u{values.itemsize}"))


def _dictionary_codes(values: pa.Array) -> Places:
    """Return a code for each value. Codes are assigned in order of first occurrence."""
    codes: Places = values.dictionary_encode().indices.to_numpy().astype(np.int64)
    return codes
