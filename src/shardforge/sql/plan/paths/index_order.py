"""Whether reading an index gives rows in the order that a query wants."""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.keys import is_shape
from shardforge.sql.bind import tree
from shardforge.sql.catalog.descriptors import Index


def readable(index: Index) -> bool:
    """Whether any query may read the index: it is complete, and every row of the table is in it."""
    return index.state == "public" and index.predicate is None


def direction_of(
    scan: tree.Scan, index: Index, fixed: int, wished: Sequence[tuple[int | None, bool, bool]]
) -> int | None:
    """1 or -1 when reading the index forwards or backwards gives the wished order, else None."""
    if index.inverted or any(is_shape(part.type_oid) for part in index.columns):
        return None
    constant = {part.column_id for part in index.columns[:fixed] if not part.sort_keys}
    parts = list(index.columns[fixed:])
    direction = 0
    for attnum, descending, nulls_first in wished:
        if attnum in constant:
            continue
        if not parts or parts[0].column_id != attnum or attnum == 0 or parts[0].sort_keys:
            return None
        part = parts.pop(0)
        if part.descending == descending and part.nulls_first == nulls_first:
            step = 1
        elif part.descending != descending and part.nulls_first != nulls_first:
            step = -1
        elif part.descending == descending or _not_null(scan, attnum):
            if not _not_null(scan, attnum):
                return None
            step = 1 if part.descending == descending else -1
        else:
            return None
        if direction not in (0, step):
            return None
        direction = step
    return direction or 1


def _not_null(scan: tree.Scan, attnum: int | None) -> bool:
    return any(column.id == attnum and column.not_null for column in scan.table.columns)
