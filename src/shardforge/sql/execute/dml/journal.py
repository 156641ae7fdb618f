"""Writes the logical replication journal of published tables (`catalog.replication.journal`).

Logical replication derives most changes from the committed row versions. Some changes leave no trace there, such as an
insert that the same transaction later deletes. The journal records these, as *steps*. `Target` passes each change to
this module before applying it.

A subscriber replays updates one at a time, so a statement's updates are ordered such that no unique key is ever
duplicated. If they exchange keys in a cycle, as when two rows swap ids, one update is split into two steps: its old row
is removed first, and its new row is added last.

Terms: an update *gives* the unique keys that it releases, and *takes* those that it acquires.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec.structs import astuple, replace

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.hashtables import table_for
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.yielding import ROWS, each, wait_here, yield_point
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.replication.journal import Entry, Part, Step, keys_of
from shardforge.sql.execute.context import PORTION_ROWS, Row, Run, portions
from shardforge.sql.execute.dml.rowwriter import IndexWriter, RowWriter
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.spools import KeySet
from shardforge.txn.coordinator import Transaction

if TYPE_CHECKING:
    from shardforge.sql.execute.dml.target import Changed


class _Update(NamedTuple):
    """An update, with the unique keys that it releases (`gives`) and acquires (`takes`)."""

    step: tuple[Any, ...]
    """The fields of its `Step`, as a tuple so that their memory can be measured."""
    gives: Sequence[bytes]
    takes: Sequence[bytes]


def _replay_order(updates: Sequence[_Update]) -> Iterator[tuple[int, Part]]:
    """Yield the offsets of a statement's updates in an order in which each key is released before it is acquired."""
    releaser_of = table_for(len(updates))
    releaser_of.update((key, offset) for offset, update in enumerate(each(updates)) for key in update.gives)
    visited, released = bytearray(len(updates)), bytearray(len(updates))
    for first in each(range(len(updates))):
        path: list[int] = [] if visited[first] else [first]
        while path:
            yield_point()
            offset = path[-1]
            visited[offset] = True
            releasers = (releaser_of[key] for key in updates[offset].takes if key in releaser_of)
            holder = next((other for other in releasers if not released[other]), None)
            if holder is None:
                yield path.pop(), Part.ARRIVES if released[offset] else Part.WHOLE
                released[offset] = True
            elif visited[holder]:  # a cycle: the holder is itself waiting for this update
                yield holder, Part.LEAVES
                released[holder] = True
            else:
                path.append(holder)


def _ordered_steps(updates: Sequence[_Update], freed: KeySet, free: KeySet, account: Account) -> Iterator[Step]:
    """Yield the steps in an order that can be replayed.

    `freed` contains every key that the updates release. `free` starts empty, and collects the keys that the steps
    yielded so far have released. An update is held in memory only if it needs a key that a later update releases. Can
    raise 53200.
    """
    waiting: list[_Update] = Pile()
    for update in each(updates):
        if all(key not in freed or key in free for key in update.takes):
            free.update(update.gives)
            yield Step(*update.step)
        else:
            account.hold([update])
            waiting.append(update)
    for offset, part in _replay_order(waiting):
        yield replace(Step(*waiting[offset].step), part=part)


def note_change(transaction: Transaction, table: int) -> None:
    """Record that a transaction modifies rows of a published table, which affects its later DDL."""
    if table not in transaction.written_since_ddl:
        transaction.written_since_ddl |= {table}
        transaction.changed_published |= {table}


def may_need_step(transaction: Transaction, key: bytes) -> bool:
    """Whether a change to this published row may need a journal step, regardless of which values it changes."""
    return transaction.has_emitted or bool(transaction.journaled) or transaction.has_changed(key)


def _changed(transaction: Transaction, keys: Sequence[bytes]) -> KeyTable[None]:
    """Return the keys that the transaction has already written. A very large one must ask the shard leaders."""
    found: KeyTable[None] = KeyTable()
    for batch in portions(keys):
        if any(map(transaction.has_changed, each(batch))):
            found.set_all(wait_here(transaction.changed_among(batch)), None)
    return found


def write_entries(transaction: Transaction, database: int, entries: Sequence[Entry]) -> None:
    """Add entries to a transaction's journal."""
    keys = keys_of(database, transaction.id, transaction.writes.changes, entries)
    while batch := list(islice(keys, ROWS)):
        transaction.put_all([(key, None) for key in batch], ())
        yield_point()


class Journal:
    """Writes the journal steps of one table."""

    def __init__(self, database: int, writer: RowWriter) -> None:
        self._database = database
        self._writer = writer
        self._storage = storage_number(writer.table)

    def _journals_all(self, run: Run) -> bool:
        return run.transaction.has_emitted or self._storage in run.transaction.journaled

    def insert(self, keys: Sequence[bytes], values: Iterable[bytes], run: Run) -> None:
        """Journal inserted rows, which are given in their stored encoding."""
        note_change(run.transaction, self._writer.table.id)
        late, journal_all = run.transaction.has_emitted, self._journals_all(run)
        if (changed := _changed(run.transaction, keys)) or journal_all:
            journaled = (value for key, value in zip(keys, values, strict=True) if journal_all or key in changed)
            self._write([Step(self._storage, None, value, rewrites=False, late=late) for value in journaled], run)

    def delete(self, changes: Sequence[Changed], run: Run) -> None:
        """Journal deleted rows."""
        note_change(run.transaction, self._writer.table.id)
        journal_all, changed = self._journals_all(run), _changed(run.transaction, [change.key for change in changes])
        self._write([self._step(one, run, changed) for one in changes if journal_all or one.key in changed], run)

    async def update(self, changes: Sequence[Changed], indexes: Sequence[IndexWriter], run: Run) -> None:
        """Journal all rows that a statement updates at once. `indexes` are those that can change. Can raise 53200."""
        note_change(run.transaction, self._writer.table.id)
        unique = [index for index in indexes if index.index.unique]
        journaled: Sequence[_Update] = []
        freed = KeySet(run.spools)
        for portion in portions(changes):
            batch = list(self._updates(portion, unique, run))
            freed.update(key for update in batch for key in update.gives)
            journaled = run.spools.extended(journaled, batch)
        if journaled:
            with run.spools.account() as account:
                steps = _ordered_steps(journaled, freed, KeySet(run.spools), account)
                while ready := list(islice(steps, PORTION_ROWS)):
                    self._write(ready, run)
                    await run.changed()

    def _updates(self, changes: Sequence[Changed], unique: Sequence[IndexWriter], run: Run) -> Iterator[_Update]:
        """Yield the updates that need a journal step."""
        changed = _changed(run.transaction, [change.key for change in changes])
        for change in each(changes):
            old_keys, has = (self._unique_keys(row or (), unique, run) for row in (change.old, change.new))
            if old_keys != has or self._journals_all(run) or change.key in changed:
                fields = astuple(self._step(change, run, changed))
                yield _Update(fields, [k for k in old_keys if k not in has], [k for k in has if k not in old_keys])

    def _unique_keys(self, row: Row, indexes: Sequence[IndexWriter], run: Run) -> list[bytes]:
        entries = (entry for index in indexes for entry in index.old_entries(row, run))
        return [self._writer.row_key(row), *(entry.key for entry in entries if entry.unique)]

    def _step(self, change: Changed, run: Run, changed: KeyTable[None]) -> Step:
        old, new = (None if row is None else self._writer.encode(row) for row in (change.old, change.new))
        return Step(self._storage, old, new, change.key in changed, late=run.transaction.has_emitted)

    def _write(self, steps: Sequence[Step], run: Run) -> None:
        if steps:
            write_entries(run.transaction, self._database, steps)
