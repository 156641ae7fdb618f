"""pg_stats and pg_statistic: the statistics of the columns and index expressions that the user may read.

Source: PostgreSQL 15, src/backend/catalog/system_views.sql.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.policies import limited_by
from shardforge.sql.catalog.privileges import Access, column_rights, rights_of
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.statistics import ColumnStatistics, TableStatistics, value_codec
from shardforge.sql.pgdata import btree_operators
from shardforge.sql.stored.chosen_names import column_labels
from shardforge.sql.types.array import format_array
from shardforge.sql.types.floats import single
from shardforge.sql.types.registry import output_function
from shardforge.sql.types.values import Array
from shardforge.sql.virtual.base import Record, rows_of
from shardforge.sql.virtual.listings import schema_name

_SCALING: Final = 0.1
"""If the distinct values exceed this fraction of the rows, `n_distinct` is shown as a negative fraction."""
_SLOTS: Final = 5
_COMMON, _HISTOGRAM = 1, 2
_LESS, _EQUAL = 1, 3


@rows_of("pg_stats")
def pg_stats(ctx: VirtualContext) -> Iterator[Record]:
    """A row for each column that the user may read, except in tables whose row security applies to the user."""
    access = ctx.access
    for table in ctx.snapshot.tables():
        found = ctx.snapshot.statistics_of(table)
        if found is None:
            continue
        for column in table.columns:
            is_shown = not (column.hidden or column.virtual) and _has_statistics(found.columns.get(column.id))
            if is_shown and _may_read(access, table.id, column.id):
                record = _record(ctx, table, table.name, column.name, found.columns[column.id], found.rows)
                yield record | {"starelid": table.id, "staattnum": column.id}
        if access is None or (access.owns(table) and _may_read(access, table.id, 0)):  # indexes have no grants
            yield from _expression_stats(ctx, table, found)


def _may_read(access: Access | None, oid: int, column: int) -> bool:
    """Whether the user may read a column in all rows of a table. Column 0 means the whole table."""
    if access is None:
        return True
    table = access.catalog.table_by_id(oid)
    if table is None or limited_by(access.catalog, table, access.role) is not None:
        return False
    granted = "r" in rights_of(table, access.roles) or (
        column > 0 and "r" in column_rights(table, column, access.roles)
    )
    return granted and _may_read(access.present, oid, column)


@rows_of("pg_statistic")
def pg_statistic(ctx: VirtualContext) -> Iterator[Record]:
    """The same statistics as pg_stats, with oids instead of names, and with the value lists in numbered slots."""
    for row in pg_stats(ctx):
        row.update(
            stainherit=False, stanullfrac=row["null_frac"], stawidth=row["avg_width"], stadistinct=row["n_distinct"]
        )
        row.update({f"{name}{slot + 1}": 0 for name in ("stakind", "staop", "stacoll") for slot in range(_SLOTS)})
        lists = (
            (row["most_common_vals"], row["most_common_freqs"], _COMMON, _EQUAL),
            (row["histogram_bounds"], None, _HISTOGRAM, _LESS),
        )
        for slot, (values, numbers, kind, strategy) in enumerate((one for one in lists if one[0]), start=1):
            row[f"stakind{slot}"], row[f"stavalues{slot}"], row[f"stanumbers{slot}"] = kind, values, numbers
            row[f"staop{slot}"] = btree_operators().get((row["type"], row["type"], strategy), 0)
        yield row


def _has_statistics(found: ColumnStatistics | None) -> bool:
    """Whether a column has real statistics. The sample of an empty table yields none."""
    return found is not None and found != ColumnStatistics(found.type_oid, 0.0, 0.0, 0)


def _expression_stats(ctx: VirtualContext, table: Table, statistics: TableStatistics) -> Iterator[Record]:
    for index in table.indexes:
        found = statistics.indexes.get(index.id)
        if found is not None and found.expressions and statistics.rows:
            names = column_labels(ctx.snapshot, table, index.columns)
            for position, values in found.expressions.items():
                record = _record(ctx, table, index.name, names[position], values, statistics.rows * found.share)
                yield record | {"starelid": index.id, "staattnum": position + 1}


def _record(
    ctx: VirtualContext, table: Table, relation: str, column: str, found: ColumnStatistics, rows: float
) -> Record:
    scales = found.distinct > _SCALING * rows > 0
    return {
        "schemaname": schema_name(ctx, table.schema_id),
        "tablename": relation,
        "attname": column,
        "type": found.type_oid,
        "inherited": False,
        "null_frac": single(found.null_share),
        "avg_width": found.width,
        "n_distinct": single(-min(1.0, found.distinct / rows) if scales else found.distinct),
        "most_common_vals": _array_text(ctx, found.type_oid, found.common_values),
        "most_common_freqs": Array([single(share) for share in found.common_shares]) if found.common_shares else None,
        "histogram_bounds": _array_text(ctx, found.type_oid, found.histogram_values),
    }


def _array_text(ctx: VirtualContext, type_oid: int, stored: Sequence[bytes]) -> str | None:
    if not stored:
        return None
    decode = value_codec(type_oid).decode
    return format_array(Array([decode(value)[0] for value in stored]), output_function(type_oid, ctx.settings))
