"""Runs a large COPY FROM STDIN by offloading the parsing to a worker process (`sql.bulk`).

Input is buffered until it is clearly large. The rows are then stored in one of two ways:

- If the table is empty and has no foreign keys or conditions to check, the rows are ingested as files into new storage
  that is invisible to other transactions. At the end the table switches to that storage, as after a TRUNCATE. If other
  transactions can see the table, the switch needs an exclusive lock, which is held until commit. To keep that brief,
  such a table is loaded this way only if the COPY is its transaction's only statement.
- Otherwise the worker encodes the rows, and this transaction locks and writes them (`copy.encoded`). If nothing can
  read the rows before commit, the worker keeps them, to write them as files then. In that case the COPY itself commits
  the transaction, so that no later statement can miss them.

Any input that the worker cannot handle with certainty falls back to `CopyIn`, which reads row by row. If the worker
finds a duplicate key, the two conflicting rows are replayed through `CopyIn`. Every error is therefore the one that
`CopyIn` would report.
"""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from shardforge import limits
from shardforge.errors import QueryError, TransactionError, serialization_failure
from shardforge.scheduler import sliced
from shardforge.scheduler.cleanup import undone_by
from shardforge.scheduler.waiting import cancel_all, spawn
from shardforge.scheduler.yielding import each, preemptible
from shardforge.sql.bind.effects import has_effects
from shardforge.sql.bulk import choice
from shardforge.sql.bulk.adder import Adder, DuplicateKeyError
from shardforge.sql.bulk.framing import frames, tuple_at
from shardforge.sql.bulk.messages import (
    EncodeRequest,
    LoadRequest,
    NoSessionError,
    Progress,
    Sent,
    TextFormat,
    settings_of,
)
from shardforge.sql.bulk.workers import Work
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, Enum, Table
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.copy.binary import HEADER, TRAILER
from shardforge.sql.copy.defaults import Defaults, defaults_of
from shardforge.sql.copy.encoded import EncodedRows
from shardforge.sql.copy.format import CopyFormat
from shardforge.sql.copy.from_stdin import PIECE_BYTES, CopyIn, Insertion, value_reader
from shardforge.sql.copy.lines import LineReader
from shardforge.sql.ddl.backfill.by_rows import has_rows
from shardforge.sql.ddl.backfill.writer import BulkWriter
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.replication.storages import note_storages
from shardforge.sql.ddl.tables.truncate import is_truncate_no_op
from shardforge.sql.execute.fastpath.features import features_of_change, features_of_table
from shardforge.sql.execute.fastpath.shortcuts import COPY_AS_FILES, COPY_BY_WORKER, COPY_UNREAD, Shortcut
from shardforge.sql.execute.write_guard import check_write
from shardforge.sql.plan import nodes
from shardforge.sql.session.ddl.context import SessionDdl
from shardforge.sql.session.state import SessionState
from shardforge.sql.types.encodings import UTF8
from shardforge.storage.rows.rowcodec import RowCodec
from shardforge.telemetry.usage import Usage
from shardforge.txn.coordinator import Isolation

BLOCK_BYTES: Final = limits.declare(__name__, "BLOCK_BYTES", 4 << 20, small=100)
"""The size of the blocks that are sent to the worker."""
TUPLE_BYTES_MAX: Final = 16 << 20
"""A binary COPY falls back to the row-by-row path at the first tuple larger than this."""

LOCK_MS: Final = 1000
"""Timeout for the exclusive table lock. If it expires, the rows are inserted row by row instead."""


def fits(session: SessionState, into: Insertion) -> bool:
    """Whether a worker can handle this COPY: each row depends only on the input and on values known in advance."""
    root, form = into.executable.plan.root, into.form
    assert isinstance(root, nodes.Insert), "a COPY inserts"
    change = root.change
    supported = CopyFormat(
        binary=form.binary,
        csv=form.csv,
        delimiter=form.delimiter,
        null=form.null,
        header=form.header,
        quote=form.quote,
        escape=form.quote if form.csv else form.escape,
    )
    return (
        bool(into.columns)
        and form == supported
        and not (form.binary and into.context.eval.settings.client_encoding != UTF8)
        and COPY_BY_WORKER.allows(features_of_change(change), fast_paths=session.settings.fast_paths)
        and not into.executable.precautions.singly
        and not has_effects((change.checks, change.domains))  # later rows would be parsed and numbered before these run
        and not _needs_session(session, into)
    )


def _needs_session(session: SessionState, into: Insertion) -> bool:
    """Whether a column's type needs more session state than a worker gets, which is `Settings` and enum labels."""
    settings = settings_of(session.settings, session.settings.transaction_us)
    try:
        for column in into.columns:
            if not isinstance(session.catalog.type_by_id(column.type_oid), Enum):
                value_reader(column, into.form, settings)
    except NoSessionError:
        return True
    return False


def _allows(session: SessionState, shortcut: Shortcut, into: Insertion) -> bool:
    return shortcut.allows(features_of_table(into.table), fast_paths=session.settings.fast_paths)


class BulkCopyIn:
    """One COPY FROM STDIN that uses a worker if the input is large enough, and `CopyIn` otherwise."""

    def __init__(self, session: SessionState, into: Insertion, again: Callable[[], Awaitable[Insertion]]) -> None:
        """`again` prepares a new INSERT after the table has changed."""
        self.columns = len(into.columns)
        self.binary = into.form.binary
        self._session = session
        self._into = into
        self._rows: CopyIn | None = None
        """The row-by-row reader, once all remaining input goes to it."""
        self._row_reader = CopyIn(into)
        self._prepare_again = again
        self._held: list[bytes] = []
        self._size = 0
        self._limit = choice.COPY_BYTES
        """The buffered input is passed on when the stream reaches this size."""
        self._load: _Load | EncodedRows | None = None
        self._step: asyncio.Task[None] | None = None

    @property
    def rows(self) -> int:
        """The number of rows received so far."""
        if self._rows is not None:
            return self._rows.rows
        return 0 if self._load is None else self._load.rows

    async def feed(self, data: bytes) -> None:
        """Consume the next piece of the stream."""
        if self._rows is not None:
            await self._await_worker()  # the worker's last step may still be feeding earlier bytes
            await self._rows.feed(data)
            return
        self._held.append(data)
        self._size += len(data)
        if self._size >= self._limit:
            await self._pass_on(final=False)

    async def finish(self) -> str:
        """Store the remaining rows, and return the command tag."""
        if self._rows is None:
            await self._pass_on(final=True)
        await self._await_worker()
        if self._rows is None and isinstance(self._load, _Load):
            if await self._load.finish():
                return f"COPY {self._load.rows}"
            await self._reinsert_by_rows(self._load)
        encoded = self._load if isinstance(self._load, EncodedRows) else None
        if self._rows is None and encoded is not None:
            await encoded.stored()
        tag = await (await self._row_by_row()).finish()
        if encoded is not None and encoded.kept:
            await self._session.runner.commit()
        return tag

    async def close(self) -> None:
        """Release the worker, whether the COPY finished or was aborted."""
        await cancel_all([self._step])
        if self._load is not None:
            await self._load.close()

    async def _pass_on(self, *, final: bool) -> None:
        """Send the buffered input to the worker, which processes it while more arrives."""
        await self._await_worker()
        if self._rows is None and self._load is None:
            self._load = await self._begin(exact=self._size >= self._session.bulk.threshold("copy") and self._settle())
        self._limit = self._size + BLOCK_BYTES
        if self._load is None or self._rows is not None:
            await self._row_by_row()
            return
        data, self._held = b"".join(self._held), []
        if self.binary:
            data = self._whole_tuples(data, final=final)
        self._step = spawn(preemptible(self._take(self._load, data, final=final)), name="COPY")

    def _settle(self) -> bool:
        """Detect the line terminator, or strip the binary header. Returns False if a worker cannot read the stream."""
        form = self._without_header() if self.binary else _with_line_end(self._into.form, self._held)
        if form is not None:
            self._use(self._into._replace(form=form))
        return form is not None

    async def _begin(self, lines: int = 0, *, exact: bool = True) -> _Load | EncodedRows | None:
        """Start a worker that reads the stream after `lines` lines. Returns None to use the row-by-row path."""
        session, into, rows = self._session, self._into, self._row_reader
        as_files = exact and self._load is None and await _can_ingest_files(session, into)
        defaults = await defaults_of(session, rows) if exact else None
        workers = session.bulk.choose("copy", self._size, exact=defaults is not None)
        if workers is None or defaults is None:
            return None
        ddl, old, new = Ddl(SessionDdl(session)), into.table, into.table
        if as_files:
            new = replace(old, storage_id=await ddl.new_oid(), epoch=old.epoch + 1, version=old.version + 1)
        sent = _sent(session, into._replace(table=new), defaults, header=into.form.header and not lines)
        work = await workers.take()
        request = (LoadRequest if as_files else EncodeRequest)(sent, str(work.folder), work.plain)
        await undone_by(work.begin(request), work.close)
        if as_files:
            return _Load(ddl, work, old, new, defaults, session.instance.usage)
        return EncodedRows(ddl.store.row_numbers, work, sent, defaults, rows, lines, unread=_is_unread(session, into))

    def _without_header(self) -> CopyFormat | None:
        """Strip the standard header from the buffer and return the format of the rest, or None for another header."""
        data = sliced.joined(self._held)
        if not data.startswith(HEADER):
            return None
        self._held = [data[len(HEADER) :]]
        return dataclasses.replace(self._into.form, tuples_only=True)

    def _whole_tuples(self, data: bytes, *, final: bool) -> bytes:
        """Return the complete tuples, and buffer the remaining bytes.

        If those bytes are invalid or too large, they are returned too, so that the worker rejects them.
        """
        end = frames(data, self.columns).end
        rest = data[end:]
        if len(rest) > TUPLE_BYTES_MAX or (final and rest not in (b"", TRAILER)):
            return data
        if not final:
            self._held.append(rest)
        return data[:end]

    def _use(self, into: Insertion) -> None:
        """Switch to this INSERT. Its format records how the stream began, for the readers of later rows."""
        self._into = into
        self._row_reader = CopyIn(into)

    async def _await_worker(self) -> None:
        """Wait until the worker has processed its current block, and raise any error from it."""
        step, self._step = self._step, None
        if step is not None:
            await step

    async def _row_by_row(self) -> CopyIn:
        """Switch to `CopyIn` for the buffered input and everything after it."""
        rows = self._rows = self._rows or self._row_reader
        held, self._held = self._held, []
        for data in held:
            await rows.feed(data)
        return rows

    async def _take(self, load: _Load | EncodedRows, data: bytes, *, final: bool) -> None:
        unprocessed = await load.take(data, final=final)
        if isinstance(load, EncodedRows):
            if unprocessed is not None:
                self._held.insert(0, unprocessed)
                await self._row_by_row()
            return
        if load.twice:
            await self._raise_duplicate(load)
        if unprocessed is None:
            return
        if load.rows and not await load.finish():
            self._held.insert(0, unprocessed)
            await self._reinsert_by_rows(load)
            return
        if load.rows:  # the remaining rows are inserted into the new storage
            self._use((await self._prepare_again())._replace(form=self._into.form))
        self._row_reader.go_on(load.lines, load.rows)
        await load.close()
        self._load = encoded = await self._begin(load.lines)
        if encoded is None:
            self._held.insert(0, unprocessed)
            await self._row_by_row()
        else:
            await self._take(encoded, unprocessed, final=final)

    async def _reinsert_by_rows(self, load: _Load) -> None:
        """Fall back to inserting the loaded rows one by one, because other transactions are using the table."""
        load.defaults.release_all_blocks()
        self._row_reader.go_on(int(self._into.form.header), 0)
        async for data in load.all_lines():
            await self._row_reader.feed(data)
        await self._row_by_row()

    async def _raise_duplicate(self, load: _Load) -> None:
        """Replay the two rows with the same key, so that the second one raises the error."""
        load.defaults.release_all_blocks()  # otherwise a sequence might be exhausted first
        for row in load.twice:
            line, number = await load.line_of(row, self._into)
            self._row_reader.go_on(number, row)
            await self._row_reader.feed(line)
            await self._row_reader.finish()
        raise serialization_failure()  # two different keys had the same hash, which is extremely unlikely


class _Load:
    """A load of rows, as files, into new storage for a table."""

    def __init__(self, ddl: Ddl, work: Work, old: Table, new: Table, defaults: Defaults, usage: Usage) -> None:
        self._usage = usage
        self._ddl = ddl
        self._work = work
        self._old, self._new = old, new
        self.defaults = defaults
        self._writer = BulkWriter(ddl, codec.Dropped(new))
        self._adder = Adder(work, self._writer.ingest)
        self.rows = 0
        self.lines = 0
        """The number of lines that the worker has consumed."""
        self.twice: Sequence[int] = ()
        """The row numbers of two rows with the same key."""

    async def take(self, data: bytes, *, final: bool) -> bytes | None:
        """Store the rows in `data`. Returns the input that the worker could not handle, if any.

        The caller must then process that input and everything after it.
        """
        numbers = await self.defaults.allocate(await self._work.call("read", data, final, kind=int))
        progress: Progress = await self._work.call("gather", numbers, kind=Progress)
        unprocessed = progress.left or None
        if unprocessed:
            self.defaults.release_last_block()
        try:
            await self._adder.add(progress)
            if progress.done:
                await self._adder.finish()
        except DuplicateKeyError as error:
            self.twice = error.rows
        self.rows, self.lines = progress.rows, progress.lines
        return unprocessed

    async def line_of(self, row: int, into: Insertion) -> tuple[bytes, int]:
        """Return the line or tuple of a row, and the number of lines or tuples before it."""
        before, data, index = await self._work.call("line_of", row, kind=tuple[int, bytes, int])
        if into.form.binary:
            return tuple_at(data, len(into.columns), index), before + index
        reader = LineReader(into.form)
        lines = [*reader.feed(data), *reader.finish()]
        return (lines[index] + into.form.line_end).encode(), before + index + sum(
            line.count("\n") for line in lines[:index]
        )

    async def all_lines(self) -> AsyncIterator[bytes]:
        """Yield all loaded input, as it was received."""
        number = 0
        while data := await self._work.call("sent", number, kind=bytes):
            yield data
            number += 1

    async def finish(self) -> bool:
        """Make the table switch to the new storage at commit.

        Returns False if the table cannot be locked in time, or another transaction has altered it or added rows.
        """
        ddl, rows = self._ddl, self.rows
        if not rows:
            return True
        if not _is_private(ddl, self._old) and not await self._lock_if_unchanged():
            return False
        check_write(ddl.ctx.execution.session, self._old)
        if self._new.indexes[0].columns[-1].column_id == ROWID_COLUMN:
            await ddl.store.row_numbers.continue_rowids_after(self._new.storage_id, rows)
        await self._writer.finish()
        catalog = ddl.catalog
        await ddl.mark_dropped(self._old)
        with ddl.permitted():
            await ddl.put(self._new)
        note_storages(ddl, catalog, loaded=True)
        self._usage.of(self._new.id).inserted += rows
        ddl.transaction.begin_statement()  # later statements see the rows
        return True

    async def _lock_if_unchanged(self) -> bool:
        """Lock the table exclusively, and return whether that succeeded and it is still unchanged and empty."""
        ddl, old, mode = self._ddl, self._old, TableLockMode.ACCESS_EXCLUSIVE
        try:
            await ddl.store.locks.acquire(ddl.ctx.lock_owner, old.id, mode, timeout_ms=LOCK_MS, optional=True)
        except TransactionError:  # a timeout or a deadlock
            return False
        ddl.ctx.catalog = ddl.store.refresh(ddl.ctx.catalog)
        return ddl.catalog.table_by_id(old.id) == old and not await has_rows(ddl, old)

    async def close(self) -> None:
        """Release the worker."""
        await self._work.close()


def _with_line_end(form: CopyFormat, pieces: list[bytes]) -> CopyFormat | None:
    """Return the format with the first line's terminator, or None if that is not known yet or has no newline."""
    reader = LineReader(form)
    for piece in pieces:
        for start in range(0, len(piece), PIECE_BYTES):
            reader.feed(piece[start : start + PIECE_BYTES])
            if reader.eol:
                return dataclasses.replace(form, line_end=reader.eol) if reader.eol.endswith("\n") else None
    return None


def _is_private(ddl: Ddl, table: Table) -> bool:
    """Whether the table's storage is invisible to others, because this transaction created or truncated it."""
    known = ddl.store.current(ddl.catalog.database.name).table_by_id(table.id)
    return known is None or known.storage_id != table.storage_id


async def _was_truncated(ddl: Ddl, table: Table) -> bool:
    """Whether the table is in the state left by a TRUNCATE in this transaction that had nothing to remove."""
    return not ddl.admits_writers(table) and await is_truncate_no_op(ddl, table)


async def _can_ingest_files(session: SessionState, into: Insertion) -> bool:
    """Whether the rows can go into new storage, which then replaces the table's."""
    ddl = Ddl(SessionDdl(session))
    return (
        _allows(session, COPY_AS_FILES, into)
        and ddl.transaction.isolation is Isolation.READ_COMMITTED
        and (not session.shares_transaction or _is_private(ddl, into.table) or await _was_truncated(ddl, into.table))
        and not await has_rows(ddl, into.table)
    )


def _is_unread(session: SessionState, into: Insertion) -> bool:
    """Whether nothing can read the new rows before they commit, neither a constraint check nor a later statement."""
    transaction = into.context.transaction
    assert transaction is not None, "an INSERT has one"
    return (
        into.alone
        and not session.in_block
        and session.commits_plainly
        and transaction.isolation is Isolation.READ_COMMITTED
        and not transaction.has_written
        and _allows(session, COPY_UNREAD, into)
    )


def _usable_labels(session: SessionState, enum: Enum) -> dict[str, float]:
    """Return the enum labels that the session accepts as input, with their values.

    Any other label makes the COPY fall back to the row-by-row path, which raises the error.
    """
    catalog, found = session.catalog_functions(), {}
    for label in each(enum.labels):
        with suppress(QueryError):
            found[label.name] = catalog.enum_in(enum.id, label.name)
    return found


def _sent(session: SessionState, into: Insertion, defaults: Defaults, *, header: bool) -> Sent:
    settings, form = session.settings, into.form
    enums = {}
    for column in into.columns:
        found = session.catalog.type_by_id(column.type_oid)
        if isinstance(found, Enum):
            enums[column.type_oid] = _usable_labels(session, found)
    layout = into.table.layouts[-1]
    return Sent(
        into.table,
        tuple(column.id for column in into.columns),
        RowCodec([layout]).encode(tuple(defaults.constants.get(column) for column, _ in layout)),
        TextFormat(form.csv, form.delimiter, form.null, form.quote, form.line_end, form.binary),
        header,
        settings_of(settings, settings.transaction_us),
        enums,
    )
