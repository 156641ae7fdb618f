"""The bounds of partitions hold keys, as an index does. Their texts give these keys again by another library."""

from __future__ import annotations

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.partitioning import PartitionColumn, overlapping
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.tables.partitions import bound_of, check_rows, lock_whole
from shardforge.sql.ddl.tables.text_orders import with_new_records
from shardforge.sql.parse import parse
from shardforge.sql.types.collation.orders import is_current, recorded, unrecorded, without_digest


async def with_new_bounds(ddl: Ddl, table: Table) -> list[Table]:
    """The partitions with the bounds that their texts have in the orders of `table`. Raises: 42P17 for an empty one."""
    found = []
    for partition in partitions_of(ddl.catalog, table):
        bound = partition.bound
        if bound is not None and not bound.default:
            [statement] = parse(f"CREATE TABLE part PARTITION OF whole {bound.text}")
            with ddl.ctx.as_owner(table):  # the input of a row or an array may run the checks of domains
                made = await bound_of(ddl, table, partition.name, statement.node["CreateStmt"]["partbound"])
            bound = replace(bound, lower=made.lower, upper=made.upper, keys=made.keys)
        found.append(replace(partition, bound=bound))
    return found


def has_older_bounds(table: Table) -> bool:
    """Whether its partitions have bounds by another library than new ones get."""
    columns = table.partitioning.columns if table.partitioning else ()
    return not all(is_current(column.recorded_order) for column in columns)


async def renew_bounds(ddl: Ddl, known: Table) -> None:
    """Encode the bounds as new keys are. No row is moved. Raises: 42P17, 23514 if one would have to be."""
    table = await lock_whole(ddl, known)
    assert table.partitioning is not None, "asked of partitioned tables"
    partitioning = replace(table.partitioning, columns=tuple(map(_renewed, table.partitioning.columns)))
    partitioning = with_new_records(ddl, table, partitioning)
    table = replace(table, partitioning=partitioning, version=table.version + 1)
    partitions = await with_new_bounds(ddl, table)
    bounds = [(one.name, one.bound) for one in partitions if one.bound is not None]
    for place, (name, bound) in enumerate(bounds):
        if clash := overlapping(partitioning, bound, bounds[:place]):
            raise QueryError(f'partition "{name}" would overlap partition "{clash}"', "42P17")
    await ddl.put(table, *(replace(one, version=one.version + 1) for one in partitions))
    with ddl.ctx.as_owner(table):  # the keys of the other levels may have other owners
        await check_rows(ddl, table, 'a row of "{}" belongs in another partition now', key_of=table)


def _renewed(column: PartitionColumn) -> PartitionColumn:
    order, digest = without_digest(recorded(unrecorded(column.order)))
    return replace(column, order=order, digest=digest)
