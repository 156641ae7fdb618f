"""Writes the steps of published tables (`catalog.replication.journal`). A change comes here before it is made."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.hashtables import table_for
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.yielding import ROWS, each, wait_here, yield_point
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.replication.journal import Entry, Part, Step, keys_of
from shardforge.sql.execute.context import Row, Run, portions
from shardforge.sql.execute.dml.rowwriter import IndexWriter, RowWriter
from shardforge.txn.coordinator import Transaction
from shardforge.versions import ClusterVersion

if TYPE_CHECKING:
    from shardforge.sql.execute.dml.target import Changed


class _Exchange(NamedTuple):
    """The unique keys that an update gives up and takes."""

    gives: Sequence[bytes]
    takes: Sequence[bytes]


def _in_order(updates: Sequence[_Exchange]) -> Iterator[tuple[int, Part]]:
    """The offsets of a statement's updates, so that each key is given up before it is taken."""
    giver = table_for(len(updates))
    giver.update((key, offset) for offset, update in enumerate(each(updates)) for key in update.gives)
    begun, has_left = bytearray(len(updates)), bytearray(len(updates))
    for first in each(range(len(updates))):
        path: list[int] = [] if begun[first] else [first]
        while path:
            yield_point()
            offset = path[-1]
            begun[offset] = True
            givers = (giver[key] for key in updates[offset].takes if key in giver)
            holder = next((other for other in givers if not has_left[other]), None)
            if holder is None:
                yield path.pop(), Part.ARRIVES if has_left[offset] else Part.WHOLE
                has_left[offset] = True
            elif begun[holder]:  # it waits for this update in turn
                yield holder, Part.LEAVES
                has_left[holder] = True
            else:
                path.append(holder)


def is_step(transaction: Transaction, key: bytes) -> bool:
    """Whether any change of a published row may be a step, whichever values it concerns."""
    return transaction.has_emitted or transaction.has_changed(key)


def _changed(transaction: Transaction, keys: Sequence[bytes]) -> KeyTable[None]:
    """Those of the keys that the transaction has written before. A very large one has to ask its leaders."""
    found: KeyTable[None] = KeyTable()
    for some in portions(keys):
        if any(map(transaction.has_changed, each(some))):
            found.set_all(wait_here(transaction.changed_among(some)), None)
    return found


def write_entries(transaction: Transaction, database: int, entries: Sequence[Entry]) -> None:
    """Add entries to a transaction's journal."""
    keys = keys_of(database, transaction.id, transaction.writes.changes, entries)
    while some := list(islice(keys, ROWS)):
        transaction.put_all([(key, None) for key in some])
        yield_point()


class Journal:
    """The steps of one table."""

    def __init__(self, database: int, writer: RowWriter) -> None:
        self._database = database
        self._writer = writer
        self._storage = storage_number(writer.table)

    def insert(self, keys: Sequence[bytes], values: Iterable[bytes], run: Run) -> None:
        """New rows as they are stored."""
        late = run.transaction.has_emitted
        if (changed := _changed(run.transaction, keys)) or late:
            noted = (value for key, value in zip(keys, values, strict=True) if late or key in changed)
            self._write([Step(self._storage, None, value, rewrites=False, late=late) for value in noted], run)

    def delete(self, changes: Sequence[Changed], run: Run) -> None:
        """Rows that go."""
        late, changed = run.transaction.has_emitted, _changed(run.transaction, [change.key for change in changes])
        self._write([self._step(one, run, changed) for one in changes if late or one.key in changed], run)

    async def update(self, changes: Sequence[Changed], indexes: Sequence[IndexWriter], run: Run) -> None:
        """All rows that a statement replaces at once. `indexes`: those whose entries may change."""
        unique = [index for index in indexes if index.index.unique]
        noted: list[Changed] = Pile()
        exchanges: list[_Exchange] = Pile()
        changed = _changed(run.transaction, Pile(change.key for change in each(changes)))
        for change in each(changes):
            had, has = (self._unique_keys(row or (), unique, run) for row in (change.old, change.new))
            if had != has or run.transaction.has_emitted or change.key in changed:
                noted.append(change)
                exchanges.append(_Exchange([k for k in had if k not in has], [k for k in has if k not in had]))
        ordered: list[tuple[int, Part]] = Pile(_in_order(exchanges))
        for portion in portions(ordered):
            self._write([self._step(noted[offset], run, changed, part) for offset, part in portion], run)
            await run.changed()

    def _unique_keys(self, row: Row, indexes: Sequence[IndexWriter], run: Run) -> list[bytes]:
        entries = (entry for index in indexes for entry in index.entries(row, run))
        return [self._writer.row_key(row), *(entry.key for entry in entries if entry.unique)]

    def _step(self, change: Changed, run: Run, changed: KeyTable[None], part: Part = Part.WHOLE) -> Step:
        old, new = (None if row is None else self._writer.encode(row) for row in (change.old, change.new))
        return Step(self._storage, old, new, change.key in changed, part, run.transaction.has_emitted)

    def _write(self, steps: Sequence[Step], run: Run) -> None:
        if steps and run.exec.coordinator.client.host.gate.allows(ClusterVersion.V0_4):
            write_entries(run.transaction, self._database, steps)
