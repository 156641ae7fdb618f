"""Requests all the remote locks of an INSERT ... VALUES in one round trip (`txn.statement_locks`).

An INSERT locks the keys of its new rows, and later the rows that their foreign keys reference. Requesting both in
advance saves a round trip. A `Wish` describes the lock wanted on one key. If a single row's key is the next value of a
sequence, that value is allocated in the same round trip. With ON CONFLICT, the keys in the arbiter indexes are locked
first, and the other keys only if there is no conflict.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any

from shardforge.encoding.keys import range_prefix
from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each, takes_long
from shardforge.shard.calls.locks import Wish
from shardforge.sql.bind import tree
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.sharing.sequence_service import SerialKey
from shardforge.sql.execute.context import ExecContext, Row, Run
from shardforge.sql.execute.dml.target import Target
from shardforge.sql.execute.fastpath.parameters import Parameters
from shardforge.sql.execute.rows import row_function
from shardforge.sql.types import oids
from shardforge.txn.proposals import Proposal
from shardforge.txn.statement_locks import NEW, REFERENCED_MAX, ask_ahead


class InsertLocks:
    """The locks of one INSERT. No trigger or user-defined function may run during the statement."""

    def __init__(self, statement: tree.Insert, target: Target, *, numbered: bool) -> None:
        self._target = target
        self._numbered = numbered
        # Skip computed indexes: an expression could raise an error, which must not happen before its row is processed.
        self._unique = [one for one in target.writer.indexes if one.index.unique and not one.is_computed]
        self._sequence = _sequence_of_key(statement, target)

    async def request_with_serial(self, given: Row, run: Run) -> None:
        """Request a single row's locks together with the sequence value for its key. Defaults are NULL in `given`."""
        if self._sequence is None:
            return
        state, store = run.exec.session.sequences, run.exec.session.instance.catalog.sequences
        sequence, space = state.user.find(self._sequence), self._target.writer.primary
        key = SerialKey(range_prefix(storage_number(space.table), space.index.number), space.columns[0])
        shard = run.exec.coordinator.router.shard_of(key.prefix + b"\xff")  # new values sort at the end of the table
        if sequence is None or not store.allocates_at(shard, state.spares, state.user.statement_us, sequence):
            return
        takes_long()
        requests = self.referenced([given], run.exec) | dict.fromkeys(self._entries([given], run), NEW)
        lock = partial(ask_ahead, run.transaction, requests)
        allocate = partial(store.allocate_with_locks, state.spares, state.user.statement_us, shard, key, lock)
        await state.user.locked(sequence.id, allocate)

    async def ask(self, rows: Sequence[Row], run: Run) -> dict[bytes, Wish]:
        """Request the remaining locks of completed rows, and return the keys that they reference."""
        referenced = self.referenced(rows, run.exec)
        if referenced:  # without references, the new keys take one round trip anyway
            await ask_ahead(run.transaction, referenced | self.new_keys(rows, run))
        return referenced

    async def ask_proposed(self, rows: Sequence[Row], proposed: Sequence[Proposal], run: Run) -> dict[bytes, Wish]:
        """Like `ask`, for the rows of ON CONFLICT. `proposed` holds their keys in the arbiter indexes."""
        requests = _merge_proposals(proposed)
        referenced: dict[bytes, Wish] = {}
        with suppress(QueryError):  # a key that cannot be encoded is an error only if its row is inserted
            referenced = self.referenced(rows, run.exec)
            for key, wish in each((referenced | self.new_keys(rows, run)).items()):
                requests.setdefault(key, wish)
        await ask_ahead(run.transaction, requests)
        is_in_use = run.transaction.row_locks.is_in_use
        new = [row for row, keys in zip(each(rows), proposed, strict=True) if not any(map(is_in_use, keys))]
        if len(new) < len(rows):
            await self._request_for_new_rows(new, run)
        return referenced

    async def _request_for_new_rows(self, rows: Sequence[Row], run: Run) -> None:
        """Request locks on the keys of the rows that had no conflict.

        A second request is needed because a shard leader skips these keys if any proposed row conflicts.
        """
        requests: dict[bytes, Wish] = {}
        with suppress(QueryError):
            requests = self.new_keys(rows, run)
        await ask_ahead(run.transaction, requests)

    def new_keys(self, rows: Sequence[Row], ctx: Run | Parameters) -> dict[bytes, Wish]:
        """Return the row keys and unique entries that new rows lock."""
        keys = [] if self._numbered else [self._target.writer.row_key(row) for row in each(rows)]
        return dict.fromkeys(keys + self._entries(rows, ctx), NEW)

    def _entries(self, rows: Sequence[Row], ctx: Run | Parameters) -> list[bytes]:
        return [
            entry.key
            for index in self._unique
            for row in each(rows)
            if None not in index.values(row, ctx)
            for entry in index.entries(row, ctx)
        ]

    def referenced(self, rows: Sequence[Row], context: ExecContext) -> dict[bytes, Wish]:
        """Return the keys that the foreign key checks of new rows lock."""
        return dict(islice(self._target.keys.referenced(rows, context), REFERENCED_MAX))


class ProposalsAhead:
    """Requests the locks of upcoming ON CONFLICT rows in advance, while the rows are processed one at a time.

    A wait or a trigger releases the locks that are still unused, and they must be requested again. To limit that waste,
    each request covers at most twice as many rows as were processed since the previous request.
    """

    def __init__(self, proposed: Sequence[Proposal]) -> None:
        self._proposed = proposed
        self._start = self._end = 0

    async def reach(self, offset: int, run: Run) -> None:
        """Request more locks if needed. Called just before the row at `offset` is processed."""
        if offset >= self._end or not run.transaction.row_locks.has_ahead:
            count = 2 * (offset - self._start) or len(self._proposed)
            self._start, self._end = offset, offset + count
            await ask_ahead(run.transaction, _merge_proposals(self._proposed[offset : self._end]))


def _merge_proposals(proposed: Sequence[Proposal]) -> dict[bytes, Wish]:
    return {key: wish for keys in each(proposed) for key, wish in keys.items()}


class KeyPredictor:
    """Predicts, from its parameters, the keys that a single-row INSERT will lock.

    This lets the keys of several upcoming executions be locked together.
    """

    def __init__(
        self, locks: InsertLocks, values: Sequence[tree.Expression], given: Callable[[Row], Row], key: Iterable[int]
    ) -> None:
        """`given` converts the values to a stored row. `key` lists the positions in it that the row key needs."""
        self._locks = locks
        self._values = row_function(values, {})
        self._given = given
        self._key = list(key)

    def keys(self, context: ExecContext, params: Sequence[Any]) -> dict[bytes, Wish]:
        """Return the keys of one execution. Raises any error that evaluating its values would raise."""
        ctx = Parameters(context, params)
        row = self._given(tuple(self._values((), ctx)))
        if any(row[offset] is None for offset in self._key):
            return {}
        return self._locks.referenced([row], context) | self._locks.new_keys([row], ctx)


def _sequence_of_key(statement: tree.Insert, target: Target) -> int | None:
    """Return the sequence that generates a new row's entire primary key, if the table is sharded by key range."""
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
