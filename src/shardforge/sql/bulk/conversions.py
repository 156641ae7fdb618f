"""Converts whole columns to another type, as an assignment cast does. PURE.

Bulk workers use this when they rewrite or check a table whose column type changes, as in ALTER COLUMN TYPE.
"""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc

from shardforge.sql.bulk.convertible import WIDENED
from shardforge.storage.rows.rowblocks import Column, width_of


def converted(column: Column, old: int, new: int) -> Column:
    """Convert a column from type `old` to `new`, which must be equal or a pair listed in `convertible`."""
    if old == new:
        return column
    values, nulls = column
    if (old, new) in WIDENED:
        return Column(values.astype(width_of(new)), nulls)
    digits = pa.array(values).cast(pa.string()).cast(pa.binary())
    return Column(digits if nulls is None else pc.if_else(pa.array(nulls), b"", digits), nulls)
