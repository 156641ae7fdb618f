"""Orders the changes of a transaction so that a subscriber that checks unique keys row by row can apply them.

For example, if one row gives up a unique email address and another row takes it, the first change must be sent first. A
change feed provides only the net change of each row, in key order. Where the order matters, the transaction also
records its individual changes, called *steps*, in a journal (`sql.catalog.replication.journal`). The changes are sent
as follows:

1. The net deletes and updates, which may free unique values.
2. The steps, in their original order.
3. The net inserts.
4. The messages of pg_logical_emit_message, interleaved with the *late* steps, which were made after such a message.

`Order` sorts net changes, and `Replay` interleaves them with the steps.

An update of a unique value is normally recorded as a step, unless it was made before the table was published or the
cluster was upgraded. In that case, an update that frees a value which another update takes is sent as a delete and a
later insert.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from shardforge.scheduler.keytables import KeyTable
from shardforge.sql.catalog.replication.journal import Part, Step
from shardforge.sql.replication.tables import OPAQUE, Row, SentTable

type Send = Callable[[SentTable, bytes], None]
type Pass = Callable[[SentTable, bytes | None, bytes | None], None]
type Versions = tuple[bytes | None, bytes | None]
"""A stored row before and after a change. Both are None where there is no change."""

TAKEN_MAX: Final = 200_000
"""The maximum number of newly taken unique values to track per transaction. Beyond it, all values count as taken."""
_SPLIT_ACTIONS: Final = {"insert", "delete"}
"""The actions that must be published for an update to be split into a delete and an insert."""


class Order:
    """Sends net changes in a safe order. Call each of the `passes` for all changes, as (table, before, after)."""

    def __init__(self, send: Send) -> None:
        self._send = send
        self._taken: set[bytes] | None = set()
        """The unique keys that updates take, or None if there are too many to track."""
        self._moves = 0
        self._inserts = False

    def passes(self) -> Iterator[Pass]:
        """Yield the passes that are needed. One is enough unless a table has a secondary unique index."""
        yield self._first
        if self._moves:
            yield self._free_keys_pass
            yield self._move_keys_pass
        if self._inserts:
            yield self._insert

    def _first(self, table: SentTable, before: bytes | None, after: bytes | None) -> None:
        old, new = _visible(table, before, after)
        if new is None:
            if old is not None:
                self._send(table, table.delete(old))
        elif old is None:
            if table.unique:
                self._inserts = True
            else:
                self._send(table, table.insert(new))
        elif not table.unique or table.unique_keys(old) == (keys := table.unique_keys(new)):
            self._send(table, table.update(old, new))
        else:
            self._moves += 1
            if self._taken is not None:
                self._taken |= keys - table.unique_keys(old)
                self._taken = None if len(self._taken) > TAKEN_MAX else self._taken

    def _free_keys_pass(self, table: SentTable, before: bytes | None, after: bytes | None) -> None:
        if (moved := self._moved(table, before, after)) and moved[2]:
            self._send(table, table.delete(moved[0]))

    def _move_keys_pass(self, table: SentTable, before: bytes | None, after: bytes | None) -> None:
        if moved := self._moved(table, before, after):
            old, new, is_split = moved
            self._send(table, table.insert(new) if is_split else table.update(old, new))

    def _moved(self, table: SentTable, before: bytes | None, after: bytes | None) -> tuple[Row, Row, bool] | None:
        """For an update of unique keys, return both rows and whether it is sent as a delete and an insert."""
        old, new = _visible(table, before, after) if table.unique else (None, None)
        if old is None or new is None or (old_keys := table.unique_keys(old)) == (has := table.unique_keys(new)):
            return None
        taken, alone = self._taken, self._moves == 1
        wanted = not alone and any(taken is None or key in taken or key.startswith(OPAQUE) for key in old_keys - has)
        return old, new, wanted and table.actions >= _SPLIT_ACTIONS

    def _insert(self, table: SentTable, before: bytes | None, after: bytes | None) -> None:
        old, new = _visible(table, before, after) if table.unique else (None, None)
        if old is None and new is not None:
            self._send(table, table.insert(new))


class _Row:
    """The replay's state for a key that has steps."""

    def __init__(self, first: bytes | None, *, written: bool) -> None:
        self.first = first
        """The row at this key before its first step."""
        self.written = written
        """Whether the transaction may have written this key before its first step, so `first` may be uncommitted."""
        self.unsent = written and first is not None
        """Whether the row is new and its insert has not been sent yet."""
        self.last = first
        self.late = False
        """Whether the key's last step is a late step."""


class Replay:
    """Interleaves a transaction's steps with the changes that are known only from row versions.

    The caller passes all steps to `learn`, sends the `earlier` changes, calls `send` for each step, and sends the
    `later` changes. For a late step it calls only `prepare` at that point. It sends the late steps afterwards, followed
    by the `last` changes.
    """

    def __init__(self, send: Send) -> None:
        self._send = send
        self._rows: KeyTable[_Row] = KeyTable()

    @property
    def has_steps(self) -> bool:
        """Whether `learn` has been given any step."""
        return bool(self._rows)

    def learn(self, table: SentTable, step: Step) -> None:
        """Record the keys that the next step affects."""
        if step.old is not None and step.part is not Part.ARRIVES:
            row = self._row(table.key_of(step.old), step.old, written=step.rewrites)
            row.last, row.late = None, step.late
        if step.new is not None and step.part is not Part.LEAVES:
            row = self._row(table.key_of(step.new), None, written=True)
            row.last, row.late = step.new, step.late

    def _row(self, key: bytes, first: bytes | None, *, written: bool) -> _Row:
        row = self._rows.get(key)
        if row is None:
            row = self._rows[key] = _Row(first, written=written)
        return row

    def earlier(self, key: bytes, before: bytes | None, after: bytes | None) -> Versions:
        """Return the key's update or delete that precedes all steps. It can free a value that a step takes."""
        row = self._rows.get(key)
        if before is None or (row is not None and not row.written):
            return None, None
        if row is None:
            return before, after
        row.unsent = False
        return before, row.first

    def prepare(self, table: SentTable, step: Step) -> None:
        """Insert the row that a step changes, if the row is new and this is its first step."""
        if step.old is not None and step.rewrites and (row := self._rows[table.key_of(step.old)]).unsent:
            row.unsent = False
            self._change(table, *_visible(table, None, step.old))

    def send(self, table: SentTable, step: Step) -> None:
        """Send the next step."""
        self.prepare(table, step)
        old, new = _visible(table, step.old, step.new)
        if step.part is not Part.WHOLE and table.actions >= _SPLIT_ACTIONS:
            old, new = (old, None) if step.part is Part.LEAVES else (None, new)
        elif step.part is Part.LEAVES:
            return
        self._change(table, old, new)

    def _change(self, table: SentTable, old: Row | None, new: Row | None) -> None:
        if new is not None:
            self._send(table, table.insert(new) if old is None else table.update(old, new))
        elif old is not None:
            self._send(table, table.delete(old))

    def later(self, key: bytes, before: bytes | None, after: bytes | None) -> Versions:
        """Return the key's change that follows the steps.

        That is either the insert of a key without steps, or the remainder of a change whose steps stop early. Steps are
        not recorded while a table is in no publication.
        """
        row = self._rows.get(key)
        if row is None:
            return (None, after) if before is None else (None, None)
        return (None, None) if row.late or row.last == after else (row.last, after)

    def last(self, key: bytes, before: bytes | None, after: bytes | None) -> Versions:
        """Return the remainder of the change for a key whose late steps stop early."""
        row = self._rows.get(key)
        return (row.last, after) if row is not None and row.late and row.last != after else (None, None)


def _visible(table: SentTable, before: bytes | None, after: bytes | None) -> tuple[Row | None, Row | None]:
    """Return the old and new row as the subscriber sees them.

    An update can move a row into or out of the row filter.
    """
    action = "insert" if before is None else "delete" if after is None else "update"
    if action not in table.actions:
        return None, None
    old = None if before is None else table.decode(before)
    new = None if after is None else table.decode(after)
    return old if table.passes(action, old) else None, new if table.passes(action, new) else None
