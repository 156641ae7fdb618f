"""Maps a *tenant*, one value of a table's shard key, to its keys, for commands that take a tenant as their operand.

The table only supplies the types of the shard key. A tenant's span holds its rows in all tables that are colocated
with that one. It does not hold the entries of indexes that lack the shard key.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from shardforge.encoding.keys import prefix_end, shard_key_prefix
from shardforge.errors import QueryError
from shardforge.ids import Bounds
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import column_of, shard_key_types
from shardforge.sql.types.base import TypeSettings
from shardforge.sql.types.registry import apply_typmod, input_function


class Tenant(NamedTuple):
    """One value of a shard key."""

    values: Sequence[Any]
    """The value of each column of the shard key."""
    span: Bounds


def tenant_of(table: Table, texts: Sequence[str | None], settings: TypeSettings) -> Tenant:
    """Parse one text for each column of the table's shard key, as an INSERT would parse a string literal or NULL.

    Raises QueryError 42809 if the table has no shard key, 22023 for a wrong number of texts, and the errors of the
    columns' types. An enum's label needs the `settings` of a session.
    """
    shard_key = table.sharding.shard_key
    if table.sharding.kind != "colocated":
        raise QueryError(f'table "{table.name}" has no shard key', "42809")
    columns = [column_of(table, attnum) for attnum in shard_key]
    if len(texts) != len(columns):
        names = ", ".join(column.name for column in columns)
        raise QueryError(
            f'the shard key of table "{table.name}" is ({names})',
            "22023",
            hint="Give one value for each of these columns, in this order.",
        )
    values = []
    for column, text in zip(columns, texts, strict=True):
        value = None if text is None else input_function(column.type_oid, settings, column.typmod)(text)
        values.append(apply_typmod(column.type_oid, column.typmod, value, explicit=False))
    prefix = shard_key_prefix(values, shard_key_types(table, shard_key))
    return Tenant(values, (prefix, prefix_end(prefix)))
