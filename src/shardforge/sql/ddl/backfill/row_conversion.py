"""Converts a table's rows for a rewrite, which may change their stored columns, primary key and shard key.

`rewrite` builds a `RowConverter` and passes it to `copy` for the existing rows, and to `catchup` for concurrent writes.
Each stored column of the new table is a function of the old row. The new row's key must be deterministic, so that
`catchup` can find the row again. Its other values may differ on each evaluation (`random()`, `nextval`).

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATRewriteTable).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import AbstractContextManager, aclosing, nullcontext
from operator import itemgetter
from typing import Any, NamedTuple

from shardforge.errors import QueryError
from shardforge.sql.bulk.adder import DuplicateKeyError
from shardforge.sql.bulk.formulas import Holds
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, Table
from shardforge.sql.catalog.indexes import identifying_index
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.backfill.by_rows import (
    Evaluate,
    Row,
    check_tester,
    checks_over,
    duplicate,
    null_values_error,
    row_writer,
    scan_rows,
)
from shardforge.sql.ddl.backfill.by_workers import copy_by_files
from shardforge.sql.ddl.backfill.checks import verify_by_files
from shardforge.sql.ddl.backfill.writer import BulkWriter
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.execute.dml.rowwriter import IndexWriter, row_codec
from shardforge.txn.coordinator import Transaction


class Pair(NamedTuple):
    """A key-value pair of a row: either the row under its key, or an index entry whose value is the row key."""

    key: bytes
    value: bytes
    unique: bool
    """Whether another row with the key is an error."""
    by: IndexWriter | None
    """The index that the entry belongs to, or None for the row itself."""


class RowConverter:
    """Converts rows of the table `old` to rows of `new`."""

    def __init__(
        self, ddl: Ddl, old: Table, new: Table, columns: Sequence[Evaluate | None], changed: Collection[int] = ()
    ) -> None:
        """`columns` has one function per stored column of `new`, which computes that column from an old row.

        None instead of a function allocates a row number, the hidden key of a table without a primary key. CHECK
        constraints on the `changed` columns are validated.
        """
        self.old, self.new = old, new
        self.rows = rows = row_writer(ddl, new)
        self.decode = row_codec(old).decode
        """Decodes a stored row of the old table."""
        self.numbered = columns.index(None) if None in columns else -1
        """The position of the column that gets a new row number on each conversion, or -1 if there is none."""
        self.is_plain = all(column is None or isinstance(column, CopiedColumn) for column in columns)
        """Whether the new rows only carry over values from the old rows."""
        self._ddl = ddl
        checks = checks_over(new, changed)
        # Assume that every expression runs user code: even one without calls may, for example through a domain's CHECK.
        self._runs_owners_code = ddl.owner != new.owner and (bool(checks) or any(one.texts for one in new.indexes))
        self._context = ddl.ctx.execution
        self._functions = [column or _no_value for column in columns]
        used = {rows.position[attnum] for attnum in (*rows.key_columns, *rows.primary.shard_key)}
        self._key_functions = [
            function if position in used else _no_value for position, function in enumerate(self._functions)
        ]
        self._required = [(rows.position[c.id], c.name) for c in new.columns if c.never_stores_null]
        self.conditions = [expressions.bind(ddl, new, check.expression) for check in checks]
        self.checks = [check_tester(ddl, new, check) for check in checks]

    async def row(self, source: Row) -> Row:
        """Convert one row. Raises: 23502, 23514, and any error from the expressions."""
        row = tuple([function(source) for function in self._functions])
        at = self.numbered
        if at >= 0:
            number = await self._ddl.store.row_numbers.rowid(self.new.storage_id)
            row = (*row[:at], number, *row[at + 1 :])
        for position, name in self._required:
            if row[position] is None:
                raise null_values_error(self._ddl, self.new, name)
        if self.checks:
            await self.test([row])
        return row

    async def test(self, rows: Sequence[Row]) -> None:
        """Raise 23514 if any of these new rows violates a check."""
        with self._as_owner():
            for row in rows:
                for test in self.checks:
                    test(row)

    async def key(self, source: Row) -> bytes:
        """Compute the key that an old row has in the new storage."""
        assert self.numbered < 0, "a newly allocated row number cannot be recomputed"
        return self.rows.row_key(tuple([function(source) for function in self._key_functions]))

    def _as_owner(self) -> AbstractContextManager[None]:
        """Index expressions and CHECKs run as the table's owner. USING and defaults run as the statement's user."""
        return self._ddl.ctx.as_owner(self.new) if self._runs_owners_code else nullcontext()

    def pairs(self, row: Row) -> list[Pair]:
        """The key-value pairs to store for a new row."""
        rows = self.rows
        key = rows.row_key(row)
        pairs = [Pair(key, rows.encode(row), rows.table.indexes[0].unique, None)]
        with self._as_owner():
            for index in rows.indexes:
                pairs += [Pair(found.key, key, found.unique, index) for found in index.entries(row, self._context)]
        return pairs

    def duplicate(self, index: IndexWriter | None, row: Row) -> QueryError:
        """Build the error for a duplicate key in `index`, or in the primary index if that is None."""
        if index is None:
            key = identifying_index(self.new.indexes)
            values = [row[self.rows.position[part.column_id]] for part in key.columns]
            return duplicate(self._ddl, self.new, key, values)
        with self._as_owner():
            return duplicate(self._ddl, self.new, index.index, index.values(row, self._context))


class CopiedColumn:
    """A column whose value is copied from the old row, either unchanged or through an assignment cast."""

    __slots__ = ("_value",)

    def __init__(self, value: Evaluate) -> None:
        self._value = value

    def __call__(self, source: Row) -> Any:
        """Compute the value from an old row."""
        return self._value(source)


def _no_value(source: Row) -> None:
    return None


async def copy(ddl: Ddl, conversion: RowConverter, writer: BulkWriter, reading: Transaction | None = None) -> None:
    """Write all rows and their index entries into the new storage, from the snapshot of `reading` if given.

    Raises: 23505, 23502, 23514.
    """
    try:
        if await copy_by_files(ddl, conversion.old, conversion.new, (), writer, reading, exact=conversion.is_plain):
            if conversion.checks:
                await _verify_checks(ddl, conversion, reading)
            return
        async with aclosing(scan_rows(ddl, conversion.old, reading)) as chunks:
            async for chunk in chunks:
                for _, source in chunk:
                    if _add(conversion, writer, await conversion.row(source)):
                        await writer.flush()
        await writer.verify()
    except DuplicateKeyError:
        raise await _find_duplicate_error(ddl, conversion, reading) from None


async def _verify_checks(ddl: Ddl, conversion: RowConverter, reading: Transaction | None) -> None:
    if reading is None:
        ddl.transaction.begin_statement()
    rule = Holds(conversion.conditions)
    if await verify_by_files(ddl, conversion.old, conversion.new, reading or ddl.transaction, rule, conversion.test):
        return
    async with aclosing(scan_rows(ddl, conversion.old, reading)) as chunks:
        async for chunk in chunks:
            for _, source in chunk:
                await conversion.row(source)


def _add(conversion: RowConverter, writer: BulkWriter, row: Row) -> bool:
    """Buffer a row's pairs. Returns True if the writer must be flushed."""
    full = False
    for pair in conversion.pairs(row):
        unique = pair.unique if pair.by is None else pair.by.index.unique
        try:
            full = writer.add(pair.key, pair.value, unique=unique)
        except DuplicateKeyError:
            raise conversion.duplicate(pair.by, row) from None
    return full


async def _find_duplicate_error(ddl: Ddl, conversion: RowConverter, reading: Transaction | None) -> QueryError:
    """Build the error for a duplicate key that spans batches, by converting all rows again to find it."""
    seen: set[bytes] = set()
    async for chunk in scan_rows(ddl, conversion.old, reading):
        for _, source in chunk:
            row = await conversion.row(source)
            for pair in conversion.pairs(row):
                if pair.unique and pair.key in seen:
                    return conversion.duplicate(pair.by, row)
                if pair.unique:
                    seen.add(pair.key)
    return QueryError(f'could not create unique index "{identifying_index(conversion.new.indexes).name}"', "23505")


def copied_columns(old: Table, new: Table) -> list[Evaluate | None]:
    """Column functions that copy each column from the old layout. A row number is allocated if there was none."""
    positions = {column_id: at for at, (column_id, _) in enumerate(old.layouts[-1])}
    columns: list[Evaluate | None] = []
    for column_id, _ in new.layouts[-1]:
        position = positions.get(column_id)
        if position is None:
            assert column_id == ROWID_COLUMN, "the caller supplies the values of other new columns"
            columns.append(None)
        else:
            columns.append(CopiedColumn(itemgetter(position)))
    return columns
