"""Decides when a table needs a new sample, and whether the new statistics differ enough to matter. PURE.

Statistics are stored only if they could change a plan, and they invalidate a cached plan only if it may have become
bad. The thresholds here are above the noise between two samples of the same rows.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from typing import Final

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.statistics import ColumnStatistics, TableStatistics
from shardforge.sql.statistics.analysis import is_summarized

FEW_ROWS: Final = 50
"""A difference of this many rows changes no plan. It equals PostgreSQL's autovacuum_analyze_threshold."""
_CHANGED_SHARE: Final = 0.1
_TINY: Final = 200
"""In a table with fewer rows than this, the value distribution changes no plan."""
_FACTOR: Final = 2.0
_TENANT_FACTOR: Final = 4.0
_SHARE_NOISE: Final = 0.01
_SHIFT: Final = 0.15
_OFF: Final = ("false", "off", "no", "f", "n", "0")


def _options(table: Table) -> dict[str, str]:
    return dict(option.split("=", 1) for option in table.options)


def is_renewed(table: Table) -> bool:
    """Whether a table is sampled in the background. A partitioned table has no rows of its own."""
    if table.temporary_session or table.partitioning is not None:
        return False
    return _options(table).get("autovacuum_enabled", "").lower() not in _OFF


def analyze_threshold(table: Table, rows: float) -> int:
    """Return the number of changed rows that triggers a new sample."""
    options = _options(table)
    base = float(options.get("autovacuum_analyze_threshold", FEW_ROWS))
    return 1 + int(base + rows * float(options.get("autovacuum_analyze_scale_factor", _CHANGED_SHARE)))


def covers(statistics: TableStatistics | None, table: Table) -> bool:
    """Whether statistics describe exactly the table's current storage, columns and indexes."""
    if statistics is None or statistics.fitted(table) is not statistics:
        return False
    return has_all_columns(statistics, table) and not indexes_without_statistics(statistics, table)


def has_all_columns(fitted: TableStatistics, table: Table) -> bool:
    """Whether statistics, as returned by `TableStatistics.fitted`, describe every column of the table."""
    return len(fitted.columns) == sum(not column.dropped for column in table.columns)


def indexes_without_statistics(statistics: TableStatistics, table: Table) -> list[Index]:
    """Return the indexes of a table that should have statistics but do not."""
    return [index for index in table.indexes if is_summarized(index) and index.id not in statistics.indexes]


def have_same_parts(old: TableStatistics | None, new: TableStatistics) -> bool:
    """Whether two sets of statistics describe the same storage, columns and indexes."""
    return old is not None and _parts(old) == _parts(new)


def _parts(statistics: TableStatistics) -> tuple[object, ...]:
    types = {attnum: column.type_oid for attnum, column in statistics.columns.items()}
    return statistics.storage_id, types, set(statistics.indexes)


def has_grown(before: float, now: float) -> bool:
    """Whether the row count has grown significantly."""
    return now > before * (1 + _CHANGED_SHARE) + FEW_ROWS


def has_doubled(before: float, now: float) -> bool:
    """Whether a table has grown enough that its plans may be bad. Smaller growth is not urgent."""
    return now > before * _FACTOR + FEW_ROWS


def has_drifted(old: TableStatistics, new: TableStatistics) -> bool:
    """Whether two samples of the same columns and indexes could lead to different plans."""
    if has_grown(old.rows, new.rows) or has_grown(new.rows, old.rows):
        return True
    if new.rows < _TINY:
        return False
    columns = (_columns_differ(old.columns.get(attnum), found) for attnum, found in new.columns.items())
    expressions = (
        _columns_differ(old.indexes[oid].expressions.get(position), found)
        for oid, index in new.indexes.items()
        for position, found in index.expressions.items()
    )
    return _indexes_differ(old, new) or any(expressions) or any(columns)


def outdates_plans(old: TableStatistics | None, new: TableStatistics | None) -> bool:
    """Whether the new statistics invalidate plans that were based on the old ones."""
    if old is new:
        return False
    if new is None or new.analyzed_us != (0 if old is None else old.analyzed_us):
        return True
    if old is None or old.rows < _TINY:  # any plan is fast on a tiny table, whatever its values
        return new.rows >= _TINY and (old is None or has_doubled(old.rows, new.rows))
    resized = has_doubled(old.rows, new.rows) or has_doubled(new.rows, old.rows)
    return resized or (new.rows >= _TINY and _indexes_differ(old, new))


def are_alike(table: Table, known: TableStatistics | None, other: Table, found: TableStatistics | None) -> bool:
    """Whether a plan for one table is also appropriate for another table with the same definition.

    This lets tenants that each have their own copy of a table share plans. The thresholds are wider than those of
    `outdates_plans`, so that a few plans cover tenants of all sizes.
    """
    rows = table.row_estimate if known is None else known.rows
    own = other.row_estimate if found is None else found.rows
    if max(rows, own) < _TINY:  # the planner assumes that a table with no counted rows may just have been loaded
        return (rows > 0) == (own > 0)
    if min(rows, own) <= 0 or _are_far(rows, own) or (known is None) != (found is None):
        return False
    if known is None or found is None:
        return True
    for index, partner in zip(table.indexes, other.indexes, strict=True):
        one, two = known.indexes.get(index.id), found.indexes.get(partner.id)
        if one is None or two is None:
            if one is not two:
                return False
        elif _shares_differ(one.share, two.share) or any(map(_are_far, one.distinct, two.distinct)):
            return False
    return True


def _are_far(one: float, other: float) -> bool:
    return max(one, other) > _TENANT_FACTOR * min(one, other)


def _indexes_differ(old: TableStatistics, new: TableStatistics) -> bool:
    for oid, index in new.indexes.items():
        known = old.indexes.get(oid)
        if known is None or _shares_differ(known.share, index.share):
            return True
        if any(map(_counts_differ, known.distinct, index.distinct)):
            return True
    return False


def _counts_differ(old: float, new: float) -> bool:
    return max(old, new) > _FACTOR * min(old, new)


def _shares_differ(old: float, new: float) -> bool:
    return abs(old - new) > _SHIFT or (abs(old - new) > _SHARE_NOISE and _counts_differ(old, new))


def _columns_differ(old: ColumnStatistics | None, new: ColumnStatistics) -> bool:
    if old is None or _shares_differ(old.null_share, new.null_share) or _counts_differ(old.distinct, new.distinct):
        return True
    before, now = (dict(zip(one.common_keys, one.common_shares, strict=True)) for one in (old, new))
    if any(_shares_differ(before.get(key, 0.0), now.get(key, 0.0)) for key in before.keys() | now.keys()):
        return True
    return _has_shifted(old.histogram_keys, new.histogram_keys)


def _has_shifted(old: tuple[bytes, ...], new: tuple[bytes, ...]) -> bool:
    """Whether the fraction of values below some histogram bound has changed significantly."""
    if len(old) < 1 / _SHIFT or len(new) < 1 / _SHIFT:
        return False
    return any(
        not bisect_left(old, key) / len(old) - _SHIFT <= at / len(new) <= bisect_right(old, key) / len(old) + _SHIFT
        for at, key in enumerate(new)
    )
