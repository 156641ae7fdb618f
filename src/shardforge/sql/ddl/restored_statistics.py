"""Implements pg_restore_relation_stats and pg_restore_attribute_stats, which load statistics from a dump.

The planner uses these statistics until the table is next sampled. Values that the planner does not need are validated
and discarded: page counts, correlations, element and range statistics, and the statistics of indexes and of whole
inheritance hierarchies.

For an invalid value, the functions send a warning and return false instead of failing, so that the restore continues.

Source: PostgreSQL 18, src/backend/statistics/{relation_stats,attribute_stats,stat_utils}.c.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from shardforge.errors import QueryError, abridged
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.catalog.privileges import denied
from shardforge.sql.catalog.statistics import ColumnStatistics, TableStatistics
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.maintenance import store_statistics
from shardforge.sql.ddl.names import find_existing
from shardforge.sql.statistics.analysis import TARGET
from shardforge.sql.statistics.columns import with_bounds, with_common_values
from shardforge.sql.statistics.sampling import Sampler
from shardforge.sql.types import oids
from shardforge.sql.types.array import parse_array
from shardforge.sql.types.registry import format_type, input_function

type Typed = Sequence[tuple[int, Any]]
"""The arguments of a call as (type, value). Names and values alternate."""

_REALS: Final = 1021  # the oid of real[]
_NAME_ARGUMENTS: Final = {"schemaname": oids.TEXT, "relname": oids.TEXT}
_RELATION_ARGUMENTS: Final = _NAME_ARGUMENTS | {
    "reltuples": oids.FLOAT4,
    **dict.fromkeys(("relpages", "relallvisible", "relallfrozen"), oids.INT4),
}
_COLUMN_ARGUMENTS: Final = _NAME_ARGUMENTS | {
    "attnum": oids.INT2,
    "inherited": oids.BOOL,
    "avg_width": oids.INT4,
    **dict.fromkeys(("attname", "most_common_vals", "histogram_bounds", "most_common_elems"), oids.TEXT),
    **dict.fromkeys(("range_length_histogram", "range_bounds_histogram"), oids.TEXT),
    **dict.fromkeys(("null_frac", "n_distinct", "correlation", "range_empty_frac"), oids.FLOAT4),
    **dict.fromkeys(("most_common_freqs", "most_common_elem_freqs", "elem_count_histogram"), _REALS),
}
_ROWS_MAX: Final = 1e18
_BOUNDS: Final[Mapping[str, tuple[float, float]]] = {
    "reltuples": (-1.0, _ROWS_MAX),
    "n_distinct": (-1.0, _ROWS_MAX),
    "null_frac": (0.0, 1.0),
    "avg_width": (0.0, math.inf),
}


class _Arguments:
    """The valid arguments of one call, by name."""

    def __init__(self, ddl: Ddl, arguments: Typed, types: Mapping[str, int]) -> None:
        self._ddl = ddl
        self.given: dict[str, Any] = {}
        self.whole = True
        """False once an argument has been rejected."""
        if len(arguments) % 2:
            raise QueryError("variadic arguments must be name/value pairs", "22023")
        for at in each(range(0, len(arguments), 2)):
            (name_type, name), (value_type, value) = arguments[at : at + 2]
            if name is None or name_type != oids.TEXT:
                raise QueryError(f"name at variadic position {at + 1} is not of type text", "22023")
            name = abridged(name).lower()
            if value is not None and name != "version":
                self._take(name, value, value_type, types.get(name))

    def _take(self, name: str, value: Any, found: int, wanted: int | None) -> None:
        if wanted is None:
            self.warn(f'unrecognized argument name: "{name}"')
        elif found != wanted:
            self.warn(
                f'argument "{name}" has type {format_type(found, None)}, expected type {format_type(wanted, None)}'
            )
        elif name in _BOUNDS and not _BOUNDS[name][0] <= value <= _BOUNDS[name][1]:
            self.warn(f'argument "{name}" is out of range')
        else:
            self.given[name] = value

    def warn(self, message: str) -> None:
        self._ddl.ctx.notice("WARNING", "22023", message)
        self.whole = False

    def required(self, name: str) -> Any:
        if name not in self.given:
            raise QueryError(f'argument "{name}" must not be null', "22023")
        return self.given[name]

    def values(self, name: str, column: Column) -> Sequence[Any] | None:
        """Parse an array argument into values of the column's type. Returns None if it is missing or invalid."""
        if name not in self.given:
            return None
        try:
            found = parse_array(self.given[name], input_function(column.type_oid, self._ddl.ctx.settings)).elements
        except QueryError as error:
            self.warn(error.message)
            return None
        if any(value is None for value in each(found)):
            self.warn(f'"{name}" array must not contain null values')
            return None
        return found


async def restore_relation(ddl: Ddl, arguments: Typed) -> bool:
    """Set a table's row count. Raises: 22023, 42P01, 42809, 42501."""
    call = _Arguments(ddl, arguments, _RELATION_ARGUMENTS)
    table, rows = await _locked(ddl, call), call.given.get("reltuples", -1.0)
    if table is not None and rows >= 0:
        old = ddl.catalog.statistics_of(table) or TableStatistics(rows, {}, {}, table.storage_id)
        await store_statistics(ddl, table, replace(old, rows=rows))
    return call.whole


async def restore_column(ddl: Ddl, arguments: Typed) -> bool:
    """Set the given statistics of a column. Raises: the same as `restore_relation`, and 42703."""
    call = _Arguments(ddl, arguments, _COLUMN_ARGUMENTS)
    table = await _locked(ddl, call)
    if table is None:
        return call.whole
    column = _column(table, call.given)
    if call.required("inherited"):
        return call.whole
    old = ddl.catalog.statistics_of(table)
    if old is None:  # fractions are meaningless without a row count
        old = TableStatistics((await Sampler(ddl.transaction, table).take()).rows, {}, {}, table.storage_id)
    found = old.columns.get(column.id) or ColumnStatistics(column.type_oid, 0.0, 0.0, 0)
    distinct = call.given.get("n_distinct", found.distinct)
    found = replace(
        _with_lists(call, column, found),
        null_share=call.given.get("null_frac", found.null_share),
        width=call.given.get("avg_width", found.width),
        distinct=-distinct * old.rows if distinct < 0 else distinct,  # negative means a fraction of the rows
    )
    await store_statistics(ddl, table, replace(old, columns=old.columns | {column.id: found}))
    return call.whole


async def _locked(ddl: Ddl, call: _Arguments) -> Table | None:
    """Resolve and lock the table that a call names. Returns None for an index."""
    node = {name: abridged(call.required(name)) for name in _NAME_ARGUMENTS}
    found = find_existing(ddl, node)
    table = found.table if isinstance(found, IndexRelation) else found
    if not isinstance(table, Table):
        raise QueryError(f'cannot modify statistics for relation "{found.name}"', "42809")
    access = ddl.ctx.access
    if access is not None and not access.maintains(table) and not access.owns(ddl.catalog.database):
        raise denied(table)
    return await ddl.lock(table, TableLockMode.SHARE_UPDATE_EXCLUSIVE) if table is found else None


def _column(table: Table, given: Mapping[str, Any]) -> Column:
    name, number = given.get("attname"), given.get("attnum")
    if name is None and number is None:
        raise QueryError('must specify either "attname" or "attnum"', "22023")
    if name is not None and number is not None:
        raise QueryError('cannot specify both "attname" and "attnum"', "22023")
    for column in table.columns:
        if not (column.dropped or column.hidden) and (column.name == name or column.id == number):
            return column
    shown = number if name is None else f'"{abridged(name)}"'
    raise QueryError(f'column {shown} of relation "{table.name}" does not exist', "42703")


def _with_lists(call: _Arguments, column: Column, found: ColumnStatistics) -> ColumnStatistics:
    """Apply the histogram and most common values.

    Both are reduced to the size that sampling would produce, because every node keeps all statistics in memory.
    """
    bounds = call.values("histogram_bounds", column)
    if bounds is not None:
        steps = len(bounds) - 1
        found = with_bounds(
            found, bounds if steps <= TARGET else [bounds[n * steps // TARGET] for n in range(TARGET + 1)]
        )
    pair = "most_common_vals", "most_common_freqs"
    for name, other in (pair, pair[::-1]):
        if name in call.given and other not in call.given:
            call.warn(f'argument "{other}" must be specified when argument "{name}" is specified')
            return found
    common = call.values("most_common_vals", column)
    if common is None:
        return found
    shares = call.given["most_common_freqs"].elements
    if len(shares) != len(common) or not all(share is not None and 0 < share <= 1 for share in each(shares)):
        call.warn('argument "most_common_freqs" must have a frequency above 0 and at most 1 for each value')
        return found
    return with_common_values(found, list(zip(common[:TARGET], shares[:TARGET], strict=True)))
