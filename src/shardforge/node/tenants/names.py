"""Finds the tenant that a key belongs to, and the words by which an operator names that tenant.

A key does not show where its shard key ends, but it begins with the shard key's hash. So the end is found by parsing
the key with the types of each existing shard key, until the hash matches.

The value is read from one of the tenant's rows, because not every type can be decoded from a key. It follows that a
tenant without rows, such as an erased one, is never named.
"""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from shardforge.encoding.keys import colocated_boundary, hash16_of_input, prefix_end, range_prefix
from shardforge.errors import DatabaseError, QueryError
from shardforge.scheduler.yielding import preemptible, yield_point
from shardforge.server.authentication import SUPERUSER
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import column_of, shard_key_skipper, shard_key_types, storage_number
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.execute.row_reader import RowReader
from shardforge.sql.session.session import Session
from shardforge.sql.types.registry import output_function
from shardforge.txn.coordinator import Transaction
from shardforge.txn.internal import transact

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

NAMING_SECONDS = 3.0
TABLES_TRIED = 64
"""The number of tables in which a tenant's row is sought."""
NO_ROWS = "(no rows)"
UNREADABLE = "(unreadable)"
NULL = "(NULL)"
"""Placeholders for values. A real value with this text would be quoted."""
_HEADER_BYTES = len(colocated_boundary(0))


class Name(NamedTuple):
    """The operands that select a tenant, quoted for a shell."""

    value: str
    """One word for each column of the shard key, or a placeholder."""
    table: str = ""
    database: str = ""


class Holder(NamedTuple):
    """A table that can hold tenants' rows."""

    database: str
    name: str
    """With its schema, which may be dropped before the tenant is named."""
    table: Table
    rows: bytes
    """The numbers of the table and its primary index, which follow the shard key in a row's key."""


class TenantFinder:
    """The shard keys of all databases. Its methods, and the constructor, can yield."""

    def __init__(self, catalog: CatalogStore) -> None:
        self._holders: dict[tuple[Callable[[bytes, int], int], ...], list[Holder]] = {}
        """The tables, by the functions that skip the columns of their shard key."""
        snapshots = [catalog.current(one.name) for one in catalog.databases()]  # a database may go during a yield
        for snapshot in snapshots:
            for table in snapshot.tables():
                yield_point()
                if table.sharding.kind == "colocated" and not table.temporary_session:
                    self._add(snapshot.database.name, ".".join(snapshot.qualified_name(table)), table)

    def _add(self, database: str, name: str, table: Table) -> None:
        with suppress(QueryError):  # an earlier release allowed types whose length a key does not show
            steps = tuple(map(shard_key_skipper, shard_key_types(table, table.sharding.shard_key)))
            rows = range_prefix(storage_number(table), table.indexes[0].number)[1:]
            self._holders.setdefault(steps, []).append(Holder(database, name, table, rows))

    def prefix_of(self, key: bytes) -> bytes | None:
        """Return the prefix of the keys of `key`'s tenant, or None if the key fits no shard key."""
        yield_point()
        return next((prefix for steps in self._holders if (prefix := _parsed(key, steps))), None)

    def holders_of(self, prefix: bytes, key: bytes) -> list[Holder]:
        """Return some tables that may have rows of a tenant. The table of `key`, which is one of its keys, is first."""
        holders = [one for steps, some in self._holders.items() if _parsed(prefix, steps) == prefix for one in some]
        number = key[len(prefix) : len(prefix) + 4]
        return sorted(holders, key=lambda one: not one.rows.startswith(number))[:TABLES_TRIED]


def _parsed(key: bytes, steps: Sequence[Callable[[bytes, int], int]]) -> bytes | None:
    end = _HEADER_BYTES
    for skip in steps:
        end = skip(key, end)
        if not 0 <= end <= len(key):
            return None
    return key[:end] if key.startswith(colocated_boundary(hash16_of_input(key[_HEADER_BYTES:end]))) else None


async def name_of(instance: Instance, prefix: bytes, holders: Sequence[Holder]) -> Name:
    """Name a tenant by its first row in these tables. This ends within `NAMING_SECONDS`, even if its shard is down."""
    try:
        async with asyncio.timeout(NAMING_SECONDS):
            work = partial(_name_by_row, instance, prefix, holders)
            return await preemptible(transact(instance.catalog.coordinator, work))
    except TimeoutError, DatabaseError:
        return Name(UNREADABLE)


async def _name_by_row(instance: Instance, prefix: bytes, holders: Sequence[Holder], reader: Transaction) -> Name:
    for holder in holders:
        start = prefix + holder.rows
        async with aclosing(reader.scan(start, prefix_end(start), limit=1)) as chunks:
            rows = [row async for chunk in chunks for row in chunk]
        if rows:
            return await _name_in(instance, holder, *rows[0])
    return Name(NO_ROWS)


async def _name_in(instance: Instance, holder: Holder, key: bytes, row: bytes) -> Name:
    table, shard_key = holder.table, holder.table.sharding.shard_key
    session = Session(instance, user=SUPERUSER, database=holder.database)  # an enum's labels need its catalog
    try:
        outputs = [output_function(column_of(table, attnum).type_oid, session.settings) for attnum in shard_key]
        values = zip(outputs, RowReader(table, shard_key).row(key, row), strict=True)
        words = [NULL if value is None else quoted(output(value)) for output, value in values]
        return Name(" ".join(words), quoted(holder.name), quoted(holder.database))
    finally:
        await session.close()


def quoted(text: str) -> str:
    """Quote text as one word for a shell. The result has no character that a terminal interprets or hides."""
    if text.isprintable():
        return shlex.quote(text)
    return "$'" + "".join(one if one.isprintable() and one not in "\\'" else _escaped(one) for one in text) + "'"


def _escaped(character: str) -> str:
    return "".join(f"\\x{byte:02x}" for byte in character.encode())
