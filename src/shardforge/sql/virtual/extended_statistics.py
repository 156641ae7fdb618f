"""pg_statistic_ext: the objects created by CREATE STATISTICS."""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.catalog.expressions.form import packed_list
from shardforge.sql.catalog.named_objects import ExtendedStatistics, NamedObject
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.types.values import Array
from shardforge.sql.virtual.base import Record, cached_rows_of_each
from shardforge.sql.virtual.indexes import vector
from shardforge.sql.virtual.row_cache import Divided


@cached_rows_of_each("pg_statistic_ext", Divided.BY_NAMED_OBJECT)
def pg_statistic_ext(ctx: VirtualContext, found: NamedObject) -> Iterator[Record]:
    """One row for each extended statistics object."""
    if isinstance(found, ExtendedStatistics):
        yield {
            "oid": found.id,
            "stxrelid": found.table,
            "stxname": found.name,
            "stxnamespace": found.schema_id,
            "stxowner": found.owner,
            "stxstattarget": found.target,
            "stxkeys": vector(list(found.columns)),
            "stxkind": Array(tuple(found.kinds)),
            "stxexprs": packed_list(found.expressions),
        }
