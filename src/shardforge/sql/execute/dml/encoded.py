"""Inserts COPY rows that a worker process has already encoded. This module checks, locks and writes them.

The worker also encodes the entries of *plain* indexes, which need only column values. The entries of all other indexes
are computed here. A row is decoded only if its values are needed: for constraints, foreign keys, triggers or those
other indexes.
"""

from __future__ import annotations

from typing import Protocol

from shardforge.sql.catalog.descriptors import ROWID_COLUMN
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.dml.rowwriter import RowWrites
from shardforge.sql.execute.dml.target import Target
from shardforge.sql.execute.dml.triggers import INSERT
from shardforge.txn.bulk.loaded import Source


class Portion(Protocol):
    """A batch of encoded rows, and their entries in the plain indexes."""

    @property
    def keys(self) -> list[bytes]: ...
    @property
    def rows(self) -> list[bytes]: ...
    @property
    def unique(self) -> list[tuple[bytes, int]]:
        """The entries that must be unique, each with the position of its row."""
        ...

    @property
    def others(self) -> list[tuple[bytes, int]]: ...  # the non-unique entries, in the same form


class EncodedInsert:
    """Inserts encoded rows into a table whose constraints and triggers can reject them but not modify them."""

    def __init__(self, target: Target, source: Source | None = None) -> None:
        """With `source`, the rows and their plain index entries are bulk loaded instead of being buffered as writes.

        `source` holds that data and writes it when the transaction commits. Nothing may read the rows before then.
        """
        self._target = target
        self._source = source
        self._indexes = [index for index in target.writer.indexes if not index.index.plain]
        self._checks_values = target.rules.looks_at_values
        self._numbered = target.writer.key_columns[-1] == ROWID_COLUMN
        self._has_after_work = target.has_after_work

    def _values(self, portion: Portion, run: Run) -> list[Row]:
        """Decode the rows if their values are needed. On a 23514 error, `run.failed` is the offset of the row."""
        if not (self._checks_values or self._has_after_work or self._indexes):
            return []
        values = list(map(self._target.writer.decode, portion.rows))
        if self._checks_values:
            completed = self._target.rules.completed
            for offset, row in enumerate(values):
                run.failed = offset
                completed(row, run)
            run.failed = None
        return values

    async def insert(self, portion: Portion, run: Run) -> None:
        """Insert the rows. On an error such as 23505 or 23514, `run.failed` is the offset of the row."""
        target, keys = self._target, portion.keys
        values = self._values(portion, run)
        new = RowWrites([] if self._numbered else list(keys))
        new.unique += [key for key, _ in portion.unique]
        new.places += [offset for _, offset in portion.unique]
        for index in self._indexes:
            index.add_entries(values, keys, run, new)
        await target.claim(new, map(target.writer.decode, portion.rows), run)
        if target.journal is not None:
            target.journal.insert(keys, portion.rows, run)
        plain = (portion.unique, portion.others)
        if self._source is None:
            new.writes += [(key, keys[offset]) for entries in plain for key, offset in entries]
            new.writes += zip(keys, portion.rows, strict=True)
        else:
            loaded = keys + [key for entries in plain for key, _ in entries]
            await run.load(target.table, loaded, new.unique, self._source)
        run.put_all(target.table, new.writes, new.unique)
        run.exec.usage.of(target.table.id).inserted += len(keys)
        if self._has_after_work:
            await target.queue_inserted(keys, values, run)
            if target.triggers is not None:
                target.triggers.capture(INSERT, run, new=values)
