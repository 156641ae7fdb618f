"""All that an INSERT of VALUES needs from other processes, asked for in one round trip (`txn.statement_locks`).

That is the keys of its rows, and the rows that they refer to. The key of a single row may be a sequence's next value.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import islice

from shardforge.encoding.keys import range_prefix
from shardforge.scheduler.yielding import each, takes_long
from shardforge.sql.bind import tree
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.sharing.sequence_service import SerialKey
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.dml.target import Target
from shardforge.sql.types import oids
from shardforge.txn.statement_locks import REFERENCED_MAX, ask_ahead


class InsertLocks:
    """The locks of one statement. Requires: no trigger or function of the user's runs amid it."""

    def __init__(self, statement: tree.Insert, target: Target, *, numbered: bool) -> None:
        self._target = target
        self._numbered = numbered
        # An index's expression might fail, which it must not do before its turn.
        self._unique = [one for one in target.writer.indexes if one.index.unique and not one.is_computed]
        self._sequence = _sequence_of_key(statement, target)

    async def ask_with_serial(self, given: Row, run: Run) -> None:
        """Ask for a single row's locks together with its key's value. `given` has NULL in the place of defaults."""
        if self._sequence is None:
            return
        state, store = run.exec.session.sequences, run.exec.session.instance.catalog.sequences
        sequence, space = state.user.find(self._sequence), self._target.writer.primary
        key = SerialKey(range_prefix(storage_number(space.table), space.index.number), space.columns[0])
        shard = run.exec.coordinator.router.shard_of(key.prefix + b"\xff")  # new values lie at the table's end
        if sequence is None or not store.allocates_at(shard, state.spares, state.user.statement_us, sequence):
            return
        takes_long()
        lock = partial(ask_ahead, run.transaction, self._entries([given], run), self._referenced([given], run))
        allocate = partial(store.allocate_with_locks, state.spares, state.user.statement_us, shard, key, lock)
        await state.user.locked(sequence.id, allocate)

    async def ask(self, rows: Sequence[Row], run: Run) -> list[bytes]:
        """Ask for what completed rows still need, and return the keys that they refer to."""
        referenced = self._referenced(rows, run)
        if referenced:  # the new keys alone go in one round trip anyway
            new = [] if self._numbered else [self._target.writer.row_key(row) for row in each(rows)]
            await ask_ahead(run.transaction, new + self._entries(rows, run), referenced)
        return referenced

    def _entries(self, rows: Sequence[Row], run: Run) -> list[bytes]:
        return [
            entry.key
            for index in self._unique
            for row in each(rows)
            if None not in index.values(row, run)
            for entry in index.entries(row, run)
        ]

    def _referenced(self, rows: Sequence[Row], run: Run) -> list[bytes]:
        return list(islice(self._target.keys.referenced(rows, run), REFERENCED_MAX))


def _sequence_of_key(statement: tree.Insert, target: Target) -> int | None:
    """The sequence whose next value is a new row's whole primary key, in a table that lies in that key's order."""
    space = target.writer.primary
    column = space.index.columns[0].column_id
    if space.kind != "range" or len(space.columns) > 1 or column in statement.targets:
        return None
    if space.columns[0][0] not in (oids.INT2, oids.INT4, oids.INT8):
        return None
    default = dict(statement.defaults).get(column)
    if isinstance(default, tree.Call) and default.name in ("int2", "int4"):
        default = default.args[0]
    if not isinstance(default, tree.Call) or default.name != "nextval" or not isinstance(default.args[0], tree.Const):
        return None
    oid = default.args[0].value
    return oid if isinstance(oid, int) else None
