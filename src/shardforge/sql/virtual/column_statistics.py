"""pg_stats: the statistics of columns and of index expressions, as far as the user may read their values.

Source: PostgreSQL 15, src/backend/catalog/system_views.sql.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from typing import Final

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.policies import limited_by
from shardforge.sql.catalog.privileges import column_rights, rights_of
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.statistics import ColumnStatistics, TableStatistics, value_codec
from shardforge.sql.stored.chosen_names import column_labels
from shardforge.sql.types.array import format_array
from shardforge.sql.types.registry import output_function
from shardforge.sql.types.values import Array
from shardforge.sql.virtual.base import Record, rows_of
from shardforge.sql.virtual.listings import schema_name

_SCALING: Final = 0.1
"""With more different values than this share of the rows, `n_distinct` is shown as a negative share."""
_REAL: Final = struct.Struct("f")


@rows_of("pg_stats")
def pg_stats(ctx: VirtualContext) -> Iterator[Record]:
    """A row for each column that the user may read, of tables whose policies do not hold for that user."""
    access = ctx.access
    for table in ctx.snapshot.tables():
        found = ctx.snapshot.statistics_of(table)
        if found is None or not found.rows or (access is not None and limited_by(ctx.snapshot, table, access.role)):
            continue
        reads_all = access is None or "r" in rights_of(table, access.roles)
        for column in table.columns:
            granted = reads_all or (access is not None and "r" in column_rights(table, column.id, access.roles))
            if granted and not column.hidden and column.id in found.columns:
                yield _record(ctx, table, table.name, column.name, found.columns[column.id], found.rows)
        if access is None or (reads_all and access.owns(table)):  # an index has no rights but its owner's
            yield from _of_expressions(ctx, table, found)


def _of_expressions(ctx: VirtualContext, table: Table, statistics: TableStatistics) -> Iterator[Record]:
    for index in table.indexes:
        found = statistics.indexes.get(index.id)
        if found is not None and found.expressions:
            names = column_labels(ctx.snapshot, table, index.columns)
            for place, values in found.expressions.items():
                yield _record(ctx, table, index.name, names[place], values, statistics.rows * found.share)


def _record(
    ctx: VirtualContext, table: Table, relation: str, column: str, found: ColumnStatistics, rows: float
) -> Record:
    scales = found.distinct > _SCALING * rows > 0
    return {
        "schemaname": schema_name(ctx, table.schema_id),
        "tablename": relation,
        "attname": column,
        "inherited": False,
        "null_frac": _real(found.null_share),
        "avg_width": found.width,
        "n_distinct": _real(-min(1.0, found.distinct / rows) if scales else found.distinct),
        "most_common_vals": _array_text(ctx, found.type_oid, found.common_values),
        "most_common_freqs": Array([_real(share) for share in found.common_shares]) if found.common_shares else None,
        "histogram_bounds": _array_text(ctx, found.type_oid, found.histogram_values),
    }


def _real(number: float) -> float:
    rounded: float = _REAL.unpack(_REAL.pack(number))[0]
    return rounded


def _array_text(ctx: VirtualContext, type_oid: int, stored: Sequence[bytes]) -> str | None:
    if not stored:
        return None
    decode = value_codec(type_oid).decode
    return format_array(Array([decode(value)[0] for value in stored]), output_function(type_oid, ctx.settings))
