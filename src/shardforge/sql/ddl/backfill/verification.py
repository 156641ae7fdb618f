"""Revalidates the cross-row constraints on columns whose values a DDL statement has changed.

A rewrite validates NOT NULL, CHECK and immediate unique constraints as it copies each row (`row_conversion`), and
records the changed columns in `Ddl.changed_columns`. The other constraints are validated here at statement end,
because only then do all partitions and both sides of a foreign key have their new values.

That validation blocks writers, so it is skipped where it cannot fail. These constraints only compare values, and so
still hold if a rewrite moves rows or converts values to equal ones, such as an integer to a bigint.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATRewriteTables).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.backfill.by_rows import columns_of_index, keep_referenced, verify_distinct, verify_foreign_key
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.indexes.exclusions import verify_exclusion
from shardforge.sql.stored.expressions import columns_read


def note_changed(ddl: Ddl, table: Table, changed: Collection[int], equal: Collection[int]) -> None:
    """Schedule the validation of rewritten columns, apart from those whose values are `equal` to the old ones."""
    # An expression can distinguish equal values of different types.
    computed = (columns_read(table, text) for index in table.indexes if index.guarded for text in index.texts)
    if attnums := set(changed) - set(equal).difference(*computed):
        ddl.changed_columns.setdefault(table.id, set()).update(c.name for c in table.columns if c.id in attnums)


async def verify_changed(ddl: Ddl) -> None:
    """Validate deferrable keys, exclusions and foreign keys on the changed columns. Raises: 23505, 23P01, 23503."""
    keys: dict[int, tuple[Table, ForeignKey]] = {}
    for oid, names in ddl.changed_columns.items():
        table = ddl.catalog.table_by_id(oid)
        if table is None:  # a CASCADE has since dropped it
            continue
        await _verify_guarded(ddl, table, _attnums(table, names))
        for ancestor in _with_ancestors(ddl, table):
            for source, key in foreign_keys_over(ddl, ancestor, _attnums(ancestor, names)):
                if key.validated and source.partitioning is None:  # each partition has its own copy of the key
                    keys[key.oid] = source, key
    for known, key in keys.values():
        source = await ddl.lock(known, TableLockMode.SHARE_ROW_EXCLUSIVE)
        await keep_referenced(ddl, ddl.existing_table(key.target))  # the foreign key guarantees that it exists
        await verify_foreign_key(ddl, source, key, ddl.existing_table(key.target))


def foreign_keys_over(ddl: Ddl, table: Table, attnums: set[int]) -> Iterator[tuple[Table, ForeignKey]]:
    """Yield (referencing table, foreign key) for each foreign key from or to the given columns of a table."""
    others = [ddl.catalog.table_by_id(oid) for oid in table.referenced_by if oid != table.id]
    for source in filter(None, (table, *others)):
        for key in source.foreign_keys:
            referencing = key.columns if source.id == table.id else ()
            referenced = key.target_columns if key.target == table.id else ()
            if not attnums.isdisjoint((*referencing, *referenced)):
                yield source, key


async def _verify_guarded(ddl: Ddl, table: Table, attnums: set[int]) -> None:
    """Validate the deferrable and exclusion constraints, whose indexes accept conflicting entries."""
    for index in table.indexes:
        if index.guarded and not attnums.isdisjoint(columns_of_index(table, index)):
            await (verify_exclusion if index.exclusion else verify_distinct)(ddl, table, index)


def _attnums(table: Table, names: set[str]) -> set[int]:
    return {column.id for column in table.columns if column.name in names and not column.dropped}


def _with_ancestors(ddl: Ddl, table: Table) -> Iterator[Table]:
    """Yield a table and its partitioned ancestors. A foreign key to any of them may reference its rows."""
    yield table
    while table.bound is not None:
        table = ddl.existing_table(table.bound.parent)
        yield table
