"""Rows of a COPY that come encoded, with their entries: what is left are rules, locks and writes.

A row is decoded only where something looks at its values: conditions, foreign keys, triggers, indexes on expressions.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol

from shardforge.sql.catalog.descriptors import ROWID_COLUMN
from shardforge.sql.execute.constraints.basic import unique_violation
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.dml.target import Changed, Target
from shardforge.sql.execute.dml.triggers import INSERT
from shardforge.txn.bulk.loaded import Source


class Portion(Protocol):
    """Some rows, and their entries in the plain indexes."""

    @property
    def keys(self) -> list[bytes]: ...
    @property
    def rows(self) -> list[bytes]: ...
    @property
    def unique(self) -> list[tuple[bytes, int]]:
        """Entries that must not be another row's, each with the place of its row."""
        ...

    @property
    def others(self) -> list[tuple[bytes, int]]: ...


class EncodedInsert:
    """Inserts such rows into a table, whose rules and triggers may refuse them, but not change them."""

    def __init__(self, target: Target, source: Source | None = None) -> None:
        """`source` has the rows and their entries in the plain indexes, and writes them when the transaction commits.

        Nothing may read them before.
        """
        self._target = target
        self._source = source
        self._indexes = [index for index in target.writer.indexes if not index.index.plain]
        self._ruled = target.rules.looks_at_values
        self._numbered = target.writer.key_columns[-1] == ROWID_COLUMN
        self._followed = target.is_followed

    def _values(self, portion: Portion, run: Run) -> list[Row]:
        """The rows' values, if anything wants them. Raises: 23514; `run.failed` is then the offset of the row."""
        if not (self._ruled or self._followed or self._indexes):
            return []
        values = list(map(self._target.writer.decode, portion.rows))
        if self._ruled:
            completed = self._target.rules.completed
            for offset, row in enumerate(values):
                run.failed = offset
                completed(row, run)
            run.failed = None
        return values

    async def insert(self, portion: Portion, run: Run) -> None:
        """Insert them. Raises: 23505, 23514 and others; `run.failed` is then the offset of the row."""
        target, keys = self._target, portion.keys
        values = self._values(portion, run)
        made = [
            (entry, key)
            for index in self._indexes
            for key, row in zip(keys, values, strict=True)
            for entry in index.entries(row, run)
        ]
        wanted = [] if self._numbered else list(keys)
        wanted += [key for key, _ in portion.unique]
        wanted += [entry.key for entry, _ in made if entry.unique]
        if wanted:
            taken = await run.transaction.lock_new(wanted)
            if taken or len(set(wanted)) < len(wanted):
                raise self._conflict(portion, taken, run)
        writes = [(entry.key, row_key) for entry, row_key in made]
        if self._source is None:
            writes += [(key, keys[place]) for entries in (portion.unique, portion.others) for key, place in entries]
            writes += zip(keys, portion.rows, strict=True)
        else:
            entries = [key for entries in (portion.unique, portion.others) for key, _ in entries]
            await run.transaction.load(keys + entries, self._source)
        run.transaction.put_new(writes)
        run.exec.usage.of(target.table.id).inserted += len(keys)
        if self._followed:
            await target.follow(INSERT, [Changed(key, None, row) for key, row in zip(keys, values, strict=True)], run)
            if target.triggers is not None:
                target.triggers.capture(INSERT, run, new=values)

    def _conflict(self, portion: Portion, taken: Collection[bytes], run: Run) -> Exception:
        """The error for the first row that has a key of another one."""
        target, writer = self._target, self._target.writer
        seen = set(taken)
        for offset, (key, stored) in enumerate(zip(portion.keys, portion.rows, strict=True)):
            run.failed, row = offset, writer.decode(stored)
            if not self._numbered:
                if key in seen:
                    return unique_violation(target.change, writer, target.table.indexes[0], row, run)
                seen.add(key)
            for entry in writer.entries(row, run):
                if entry.unique:
                    if entry.key in seen:
                        return target.conflict(row, entry, run)
                    seen.add(entry.key)
        raise AssertionError("a key was taken, or came twice")
