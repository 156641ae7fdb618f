"""Re-encodes partition bounds from their SQL text after the collation library has changed.

Like index entries, bounds are stored as encoded sort keys. A new ICU version may produce different keys for the same
text, so rows encoded with the new version cannot be compared with the old bounds.
"""

from __future__ import annotations

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.partitioning import PartitionColumn, overlapping
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.tables.partitions import bound_of, check_rows, lock_with_partitions
from shardforge.sql.ddl.tables.text_orders import with_current_key_metadata
from shardforge.sql.parse import parse
from shardforge.sql.types.collation.orders import is_current, recorded, unrecorded, without_digest


async def with_new_bounds(ddl: Ddl, table: Table) -> list[Table]:
    """Return the partitions with their bounds re-encoded in the collations of `table`.

    Raises: 42P17 if a partition's range becomes empty.
    """
    found = []
    for partition in partitions_of(ddl.catalog, table):
        bound = partition.bound
        if bound is not None and not bound.default:
            [statement] = parse(f"CREATE TABLE part PARTITION OF whole {bound.text}")
            with ddl.ctx.as_owner(table):  # parsing a row or array may run domain constraints
                encoded = await bound_of(ddl, table, partition.name, statement.node["CreateStmt"]["partbound"])
            bound = replace(bound, lower=encoded.lower, upper=encoded.upper, keys=encoded.keys)
        found.append(replace(partition, bound=bound))
    return found


def has_older_bounds(table: Table) -> bool:
    """Whether the table's partition bounds were encoded by a collation library other than the current one."""
    columns = table.partitioning.columns if table.partitioning else ()
    return not all(is_current(column.recorded_order) for column in columns)


async def renew_bounds(ddl: Ddl, known: Table) -> None:
    """Re-encode the bounds with the current library.

    Moves no rows. Raises: 42P17; 23514 if a row would have to move.
    """
    table = await lock_with_partitions(ddl, known)
    assert table.partitioning is not None, "only called for partitioned tables"
    partitioning = replace(table.partitioning, columns=tuple(map(_renewed, table.partitioning.columns)))
    partitioning = with_current_key_metadata(ddl, table, partitioning)
    table = replace(table, partitioning=partitioning, version=table.version + 1)
    partitions = await with_new_bounds(ddl, table)
    bounds = [(one.name, one.bound) for one in partitions if one.bound is not None]
    for position, (name, bound) in enumerate(bounds):
        if clash := overlapping(partitioning, bound, bounds[:position]):
            raise QueryError(f'partition "{name}" would overlap partition "{clash}"', "42P17")
    await ddl.put(table, *(replace(one, version=one.version + 1) for one in partitions))
    with ddl.ctx.as_owner(table):  # other levels of the hierarchy may have other owners
        await check_rows(ddl, table, 'a row of "{}" belongs in another partition now', key_of=table)


def _renewed(column: PartitionColumn) -> PartitionColumn:
    order, digest = without_digest(recorded(unrecorded(column.order)))
    return replace(column, order=order, digest=digest)
