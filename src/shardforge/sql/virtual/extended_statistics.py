"""pg_statistic_ext: what CREATE STATISTICS has made."""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.catalog.named_objects import ExtendedStatistics
from shardforge.sql.catalog.object_names import objects
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.types.values import Array
from shardforge.sql.virtual.base import Record, rows_of
from shardforge.sql.virtual.indexes import vector


@rows_of("pg_statistic_ext")
def pg_statistic_ext(ctx: VirtualContext) -> Iterator[Record]:
    """One row for each extended statistics object."""
    for found in objects(ctx.snapshot, ExtendedStatistics):
        yield {
            "oid": found.id,
            "stxrelid": found.table,
            "stxname": found.name,
            "stxnamespace": found.schema_id,
            "stxowner": found.owner,
            "stxstattarget": found.target,
            "stxkeys": vector(list(found.columns)),
            "stxkind": Array(tuple(found.kinds)),
            "stxexprs": ", ".join(found.expressions) or None,
        }
