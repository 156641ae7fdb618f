"""Reconstructs from the journal how a transaction replaced the storages of its tables.

A *storage* is the key space that holds a table's rows. TRUNCATE, a bulk load and a rewrite each give a table a new one.
The *journal* is a log that the transaction writes for logical replication. It records those statements, the definitions
between them, and individual row changes (*steps*). An *era* is the catalog at one point, and a `Hint` is the timestamp
and key of a row, which here serves as a position in the journal.

`decoder` passes a commit's journal to `read`, and then gets the statements from `in_order`. For each one it sends the
changes in the replaced storages, and then any TRUNCATE.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import yield_point
from shardforge.shard.leader.watches import Hint
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.kinds import Change
from shardforge.sql.catalog.replication import journal
from shardforge.sql.catalog.replication.journal import Cause, Definition, Renamed, Replaced
from shardforge.sql.replication.eras import Era
from shardforge.sql.replication.tables import SentTable


class Origin(NamedTuple):
    """How a table got a storage. The journal steps for that storage are at or after `steps_from`."""

    is_fresh: bool
    """Whether the storage started empty, so that all its rows are inserts."""
    steps_from: Hint


class Replacement(NamedTuple):
    """A statement that replaced the storages of some tables, with the era in which it started."""

    entry: Replaced
    era: Era
    emptied: list[SentTable]
    """The tables whose TRUNCATE must be sent to the consumer."""
    origins: dict[int, Origin]
    """The origins of the replaced storages, by table OID."""
    end: Hint


class Replacements:
    """Collects the journal entries that DDL wrote at one timestamp."""

    def __init__(self, timestamp: Timestamp, old: Era, new: Era) -> None:
        self._old, self._new, self._start = old, new, (timestamp, b"")
        self.unpublished: set[int] = set()
        """The tables that left the consumer's publications before being changed. Their row versions are not sent."""
        self.names: dict[int, Renamed] = {}
        """The name that each renamed table had when it was first changed."""
        self._reader = journal.EntryReader()
        self._entries: list[tuple[Replaced, Hint]] = []
        self._definitions: dict[int, deque[Definition]] = defaultdict(deque)
        self._last: dict[int, tuple[Origin, Hint]] = {}
        """For each table, the origin of its storage and the end of the journal entry that recorded it."""

    def read(self, piece: Hint) -> None:
        """Process the next piece of the journal."""
        timestamp, key = piece
        for entry in self._reader.read([key]):
            if isinstance(entry, Replaced):
                self._entries.append((entry, (timestamp, key + b"\x00")))
            elif isinstance(entry, Definition):
                self._definitions[journal.writer_of(key)].append(entry)
            elif isinstance(entry, Renamed):
                first = self.names.get(entry.table, entry)
                self.names[entry.table] = replace(first, columns=entry.columns | first.columns)

    def in_order(self) -> Iterator[Replacement]:
        """Yield the statements in order, after all pieces have been read. `origin` is updated as iteration proceeds."""
        eras: dict[int, Era] = {}
        for entry, end in self._entries:
            yield_point()
            writer = journal.writer_of(end[1])
            definitions, changes = self._definitions[writer], []
            while definitions and definitions[0].number <= entry.definitions:
                one = definitions.popleft()
                changes.append(
                    Change(one.kind, one.database, one.oid, codec.decode_row(one.row)[1] if one.row else None)
                )
            era = eras[writer] = eras.get(writer, self._old).after(changes)
            if (causes := set(entry.tables.values())) <= {Cause.UNPUBLISH, Cause.MOVE}:
                stay = self._new.tables if Cause.MOVE in causes else ()
                self.unpublished.update(oid for oid in entry.tables if oid not in era.tables and oid not in stay)
                continue
            tables = {oid: cause for oid, cause in entry.tables.items() if not self._is_transient(oid)}
            senders = {oid: self._truncate_era(era, oid) for oid in tables}
            truncated = [oid for oid, cause in tables.items() if cause is Cause.TRUNCATE]
            emptied = [sender.sent(oid) for oid in truncated if (sender := senders[oid])]
            yield Replacement(entry, era, emptied, {oid: self.origin(oid) for oid in tables}, end)
            for oid, cause in tables.items():
                # A statement's triggers write before its entry, so the steps can start right after the previous entry.
                steps_from = self._last[oid][1] if oid in self._last else self._start
                # Subscribers that receive no TRUNCATE keep their rows, and inserts would conflict with them.
                is_hidden = senders[oid] is None and oid in self._old.tables
                self._last[oid] = Origin(cause is not Cause.REWRITE and not is_hidden, steps_from), end

    def _is_transient(self, oid: int) -> bool:
        """Whether the transaction both created and dropped a table.

        Subscribers do not have such a table, so sending its rows would make them fail.
        """
        return self._old.catalog.table_by_id(oid) is None and self._new.catalog.table_by_id(oid) is None

    def _truncate_era(self, era: Era, oid: int) -> Era | None:
        """Return the era with which to send a table's TRUNCATE for a statement that ran in `era`, or None if none is
        sent.

        A table that was unpublished at that point still counts if it had only been moved (such as a detached
        partition), and is published when the transaction ends.
        """
        if oid in era.tables:
            return era
        first, table = self._old.tables.get(oid), era.catalog.table_by_id(oid)
        has_moved = first and table and (first.bound, first.schema_id) != (table.bound, table.schema_id)
        return self._new if has_moved and oid in self._new.tables else None

    def has(self, oid: int) -> bool:
        """Whether a journal entry mentions the table."""
        return oid in self._last

    def origin(self, oid: int) -> Origin:
        """Return the origin of a table's latest storage."""
        return self._last[oid][0] if oid in self._last else Origin(not self._old.catalog.table_by_id(oid), self._start)
