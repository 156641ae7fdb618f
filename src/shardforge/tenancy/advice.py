"""Decides which tables get a shard key, and works out what each of them pays for it. PURE.

The advice only sets layouts. It never adds a column or changes a key, so an application's models stay as they are.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Final, NamedTuple

from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.tenancy.model import REPLICATED, Column, Database, Distribution, ForeignKey, Index, Table
from shardforge.tenancy.naming import is_named_after, names_tenant
from shardforge.tenancy.ownership import Tenancy

NULL_SHARE_MAX: Final = 0.5
"""Rows without a tenant are all stored in one shard, so a table that mostly has such rows is left as it is."""


class Proposal(NamedTuple):
    """A shard key for one table, with its price."""

    table: Table
    column: Column
    global_indexes: tuple[Index, ...]
    """The indexes that lack the column, and so are not stored with the tenant's rows."""
    remote_keys: tuple[ForeignKey, ...]
    """The foreign keys to tables that are not colocated with this one."""
    unscoped_keys: tuple[ForeignKey, ...]
    """The foreign keys to colocated tables that do not promise that both rows have the same tenant."""
    blocks_writers: bool
    """Whether the rewrite holds its lock from the start, as it does for a table with inheritance children."""


class Advice(NamedTuple):
    """A layout for a database. Each table with a tenant column is in one of `proposals`, `done` and `declined`."""

    database: Database
    tenancy: Tenancy
    proposals: tuple[Proposal, ...]
    done: tuple[str, ...]
    """The tables that already have the shard key that they would get."""
    declined: dict[str, str]
    """The reason for each table that keeps its layout."""
    defaults: dict[str, str]
    """The default shard key to set, by the bare name of the schema."""


def advise(database: Database, tenancy: Tenancy) -> Advice:
    """Propose the layout that keeps each tenant's rows together."""
    colocated: dict[str, str] = {}
    declined: dict[str, str] = {}
    for name in sorted(tenancy.columns, key=lambda name: (name != tenancy.root, name)):
        table = database.tables[name]
        column = table.columns[tenancy.columns[name].column]
        if objection := _objection(table, column, tenancy.family):
            declined[name] = objection
        else:
            colocated[name] = column.name
    parents = {parent for table in database.tables.values() for parent in table.parents}
    proposals = tuple(
        _proposal(database.tables[name], colocated, has_children=name in parents)
        for name in colocated
        if not database.tables[name].shard_key
    )
    done = tuple(name for name in colocated if database.tables[name].shard_key)
    return Advice(database, tenancy, proposals, done, declined, _defaults(database, tenancy, colocated))


def _objection(table: Table, column: Column, family: str) -> str:
    """The reason not to shard a table by its tenant column, or "" if there is none."""
    name = quote_identifier(column.name)
    if table.shard_key == (column.name,):
        return "" if column.family == family else f"it is sharded by {name}, whose type is not like the tenant's key"
    if table.shard_key:
        current = ", ".join(map(quote_identifier, table.shard_key))
        return f"it is already sharded by ({current}); after RESET (shard_key), it could be sharded by {name}"
    if table.sharding == REPLICATED:
        return f"it is replicated; after RESET (sharding), it could be sharded by {name}"
    if column.obstacle:
        return f"{name} cannot be a shard key, because {column.obstacle}"
    if column.family != family:
        return f"the type of {name} is {column.type}, so its rows would not be stored with the tenant's other rows"
    found, whose = distribution_of(table, column)
    if found is not None and found.null_share > NULL_SHARE_MAX:
        return f"{name} is NULL in {found.null_share:.0%} of {whose}, which would all share one shard"
    return ""


def distribution_of(table: Table, column: Column) -> tuple[Distribution | None, str]:
    """The best statistics of a column, and the words for the rows that they describe."""
    if column.distribution is None and table.partitions:  # autovacuum does not analyze a partitioned table
        largest = max(table.partitions, key=lambda one: one.rows or 0)
        return largest.columns[column.name].distribution, f"the rows of {largest.name}"
    return column.distribution, "the rows"


def _proposal(table: Table, colocated: dict[str, str], *, has_children: bool) -> Proposal:
    column = colocated[table.name]
    return Proposal(
        table,
        table.columns[column],
        global_indexes=tuple(index for index in table.indexes if column not in index.columns),
        remote_keys=tuple(key for key in table.foreign_keys if key.target not in colocated),
        unscoped_keys=tuple(
            key
            for key in table.foreign_keys
            if key.target in colocated
            and (column, colocated[key.target]) not in zip(key.columns, key.target_columns, strict=True)
        ),
        blocks_writers=has_children,
    )


def _defaults(database: Database, tenancy: Tenancy, colocated: dict[str, str]) -> dict[str, str]:
    """Choose a default for each schema in which one name is usual for the tenant, and never means anything else."""
    usage: dict[str, Counter[str]] = defaultdict(Counter)
    for name, column in colocated.items():
        if name != tenancy.root:
            usage[database.tables[name].schema][column] += 1
    defaults: dict[str, str] = {}
    for schema, counts in sorted(usage.items()):
        [(column, count)] = counts.most_common(1)
        subject = database.tables[tenancy.root].bare_name if tenancy.root else tenancy.key
        is_telling = names_tenant(column) or is_named_after(column, subject)
        if is_telling and 2 * count > counts.total() and schema not in database.default_shard_keys:
            defaults[schema] = column
    for name, table in database.tables.items():
        default, holder = defaults.get(table.schema), tenancy.columns.get(name)
        if default in table.columns and (holder is None or holder.column != default):
            del defaults[table.schema]
    return defaults
