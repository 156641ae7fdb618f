"""Requests a DELETE's remote locks on rows and unique index entries in one round trip (`txn.statement_locks`).

Otherwise the rows would be locked first and their entries afterwards, which takes two round trips. The entries are
predicted from the values that the scan has read.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.dml.rowwriter import IndexWriter
from shardforge.sql.execute.dml.target import Target
from shardforge.txn.row_locks import KEYS_A_CALL
from shardforge.txn.statement_locks import NEW, ask_ahead


class DeleteLocks:
    """The locks of one DELETE. Between `ask` and the deletion, the statement must wait for nothing but row locks."""

    def __init__(self, indexes: Sequence[IndexWriter], places: Sequence[int]) -> None:
        """`places` gives the position in a source row of each column of the stored row."""
        self._indexes = indexes
        self._places = places

    async def ask(self, found: Mapping[bytes, Row], run: Run) -> None:
        """Request locks on the rows that were read, and on the unique entries that their values imply.

        The caller must later call `drop_ahead`, which releases the locks that were not used.
        """
        if len(found) > KEYS_A_CALL:
            return
        rows = [tuple([source[offset] for offset in self._places]) for source in found.values()]
        entries = [index.leaving(one) for index in self._indexes for row in rows for one in index.old_entries(row, run)]
        await ask_ahead(run.transaction, dict.fromkeys([*found, *[one.key for one in entries if one.unique]], NEW))


def delete_locks_of(target: Target, places: Sequence[int]) -> DeleteLocks | None:
    """Return the locks for a DELETE from this table, or None if it has no unique index that could be locked ahead."""
    indexes = [one for one in target.writer.indexes if (one.index.unique or one.index.guarded) and not one.is_computed]
    return DeleteLocks(indexes, places) if indexes else None
