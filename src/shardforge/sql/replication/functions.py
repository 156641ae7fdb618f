"""Implements the SQL functions that read a slot and that emit messages.

Source: PostgreSQL 15, src/backend/replication/logical/logicalfuncs.c.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import aclosing, closing
from itertools import chain
from typing import Final

from shardforge import limits
from shardforge.errors import unsupported
from shardforge.ids import INFINITY, Timestamp
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.replication.journal import Message
from shardforge.sql.execute.dml.journal import write_entries
from shardforge.sql.execute.executable import ATTEMPT
from shardforge.sql.execute.spilling.row_files import RowFile
from shardforge.sql.replication import pgoutput
from shardforge.sql.replication.decoder import Decoder
from shardforge.sql.replication.options import options_of
from shardforge.sql.replication.slots import SessionSlots
from shardforge.sql.session.transaction import read_only
from shardforge.sql.session.transaction.control import TransactionControl
from shardforge.storage.spill import SpillSpace
from shardforge.txn.coordinator import Transaction
from shardforge.txn.internal import transact

type Row = tuple[int, int, bytes]
"""A position, a transaction ID, and a pgoutput message."""

MEMORY_BYTES: Final = limits.declare(__name__, "MEMORY_BYTES", 1 << 20, small=200)
"""Rows spill to a temporary file whenever their messages exceed this size."""


class _Answer:
    """The result rows of one call.

    All are decoded before any is returned, so that the slot can be released before the query consumes them.
    """

    def __init__(self, spill: SpillSpace) -> None:
        self._spill = spill
        self._file: RowFile | None = None
        self._rows: list[Row] = []
        self._bytes = 0

    async def fill(self, decoder: Decoder, last: Timestamp, enough: int | None) -> Timestamp:
        """Read whole transactions up to `last`, or until there are `enough` rows. Returns their end position."""
        count = xid = position = 0
        async with aclosing(decoder.messages(last)) as batches:
            async for batch in batches:
                for message in each(batch):
                    kind = message[pgoutput.DATA_HEADER]
                    position = pgoutput.read_data_header(message)[0] or position  # a table description has none
                    xid = pgoutput.read_xid(message) if kind == pgoutput.BEGIN else xid
                    self._add((position, xid, message[pgoutput.DATA_HEADER :]))
                    count += 1
                    xid = 0 if kind == pgoutput.COMMIT else xid
                    if not xid and enough and count >= enough:
                        return Timestamp(position)
        return min(decoder.position, last)

    def _add(self, row: Row) -> None:
        self._rows.append(row)
        self._bytes += len(row[2])
        if self._bytes > MEMORY_BYTES:
            self._file = self._file or RowFile(self._spill.file())
            self._file.add(self._rows)
            self._file.finish()
            self._rows, self._bytes = [], 0

    def __iter__(self) -> Iterator[Row]:
        return chain(chain.from_iterable(self._file or ()), self._rows)


class ReplicationFunctions:
    """Reads slots and emits messages for the SQL functions of one session."""

    def __init__(self, session: TransactionControl) -> None:
        self._session = session

    async def changes(
        self, name: str, last: int | None, enough: int | None, given: Mapping[str, str], *, consumes: bool
    ) -> Iterator[Row]:
        """Return what streaming from the slot would send now. With `consumes`, also advance the slot past it.

        A `last` or `enough` of 0 or None means no limit. Raises the same errors as START_REPLICATION.
        """
        session, slots = self._session, SessionSlots(self._session)
        if consumes and ATTEMPT in session.savepoints:  # a retry of the statement would miss the changes
            hint = "Store the changes with a plain INSERT ... SELECT first, or peek at them and advance the slot."
            raise unsupported("consuming a slot in a statement that locks rows or has changes in WITH", hint=hint)
        slot, result = await slots.take(name), _Answer(session.instance.spill)
        try:
            options = options_of(session.catalog, given)
            with closing(await Decoder.open(session, options, slot, Timestamp(0))) as decoder:
                end = await result.fill(decoder, Timestamp(last or INFINITY), enough)
            if consumes:
                session.has_lasting_effects = session.has_committed = True
                await slots.confirm(name, max(end, slot.confirmed), decoder.positions, decoder.position)
            else:
                await slots.note_peek(name, decoder.positions)
        finally:
            slots.give_back(slot)
        return iter(result)

    async def emit(self, prefix: str, content: bytes, *, transactional: bool) -> Timestamp:
        """Write a message for the database's slots, and return a position. Raises: 25006, 53100."""
        session, coordinator = self._session, self._session.coordinator
        if session.in_recovery or (transactional and session.read_only):
            raise read_only.refusal("pg_logical_emit_message()", session.read_only_hint)
        coordinator.check_disk_space()  # journal entries are deletions, which are otherwise allowed on a full disk

        async def write(transaction: Transaction) -> Transaction:
            write_entries(transaction, session.catalog.database.id, [Message(prefix, content, transactional)])
            transaction.has_emitted = True
            transaction.passes_gate = True
            return transaction

        if transactional:
            await write(session.transaction())
            return await coordinator.oracle.next()
        committed = await transact(coordinator, write)
        session.note_irreversible()
        return committed.timestamp
