"""Computes the differences between a standby's rows and a backup's state, reading each once in key order.

A standby cluster does this when it cannot prove that the backup's changes continue from its own rows. It then writes
the differences in one transaction (see `applying`).
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final

from shardforge.backup.standby.definitions import LANDED, landed_row, plan_of, tables_in, unreadable_tables
from shardforge.backup.state import Rows, State, Versions
from shardforge.encoding.keys import BUCKETS, commit_key_prefix
from shardforge.scheduler.yielding import each, run_preemptible
from shardforge.shard.state.descriptor import KEY_SPACE_START, META_START
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.stored.copied_pairs import Keys
from shardforge.sql.stored.oid_map import OidMap
from shardforge.txn.coordinator import Isolation

COMMIT_KEYS: Final = tuple(map(commit_key_prefix, range(BUCKETS)))


async def differences(catalog: CatalogStore, state: State, tables: list[Table]) -> AsyncGenerator[Versions]:
    """Yield the writes that make this cluster's rows equal to a state, which has the given tables.

    The rows of dropped tables are left to the background purge. Rows that belong to no table are deleted, because a
    recovered shard may be ahead of the catalog.
    """
    keys = await run_preemptible(Keys, plan_of(tables).tables, OidMap({}))
    going = await _dropped_index_keys(catalog, tables)

    def wanted(rows: Rows) -> dict[bytes, bytes]:
        return {key: row for key, row in each(rows) if keys.key(key) is not None or key.startswith(COMMIT_KEYS)}

    def changed(own: Rows, new: dict[bytes, bytes]) -> Versions:
        found = {key: row for key, old in each(own) if (row := new.pop(key, None)) != old}
        return {key: row for key, row in each(found.items()) if row is not None or going.key(key) is None}

    start = KEY_SPACE_START
    async with aclosing(_row_batches(state)) as theirs:
        async for rows, end in theirs:
            new = await run_preemptible(wanted, rows)
            reader = catalog.coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
            try:
                async with aclosing(reader.scan(start, end)) as chunks:
                    async for chunk in chunks:
                        yield await run_preemptible(changed, list(chunk), new)
            finally:
                await reader.rollback()
            yield dict(new)
            start = end


async def _row_batches(state: State) -> AsyncGenerator[tuple[Rows, bytes]]:
    """Yield the rows in batches, each with the end of its span. Together the spans cover all keys."""
    async with aclosing(state.rows([(KEY_SPACE_START, META_START)])) as parts:
        async for rows in parts:
            if rows:
                yield rows, rows[-1][0] + b"\x00"
    yield [], META_START


async def _dropped_index_keys(catalog: CatalogStore, surviving: list[Table]) -> Keys:
    """Return the keys of the standby's indexes that do not belong to any of the `surviving` tables."""
    hidden, _ = await unreadable_tables(catalog, {})
    landed = await landed_row(catalog)

    def keys() -> Keys:
        visible = [table for database in catalog.databases() for table in catalog.current(database.name).tables()]
        named = frozenset((storage_number(table), index.number) for table in each(surviving) for index in table.indexes)
        return Keys(plan_of([*visible, *hidden, *tables_in({LANDED: landed})]).tables, OidMap({}), named)

    return await run_preemptible(keys)
