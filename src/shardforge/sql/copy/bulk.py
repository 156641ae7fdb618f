"""COPY FROM STDIN of many rows: a worker reads them (`sql.bulk`).

The first bytes are kept until it is clear that many follow. Into a table without rows, keys to other tables and
conditions the rows go as files: into new storage, which nobody can name. At the end the table gets it, as after a
TRUNCATE; where others can name the table, that takes a lock, which this transaction must not keep: so only outside of a
block or script. Rows of other tables are encoded by the worker, and locked and written by this transaction
(`copy.encoded`). Where that leaves them to the worker, the transaction commits with the COPY, as nothing may read them
before.

Whatever a worker is not sure of is read by `CopyIn`, row by row; of two rows with one key just these two. So every
error is the one that `CopyIn` finds.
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
from shardforge.sql.ddl.tables.truncate import is_as_truncated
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
"""The size of the blocks that go to the worker."""
TUPLE_BYTES_MAX: Final = 16 << 20
"""From a larger tuple on, a binary COPY goes row by row."""

LOCK_MS: Final = 1000
"""How long others may keep the table before the rows go in beside them."""


def fits(session: SessionState, into: Insertion) -> bool:
    """Whether a worker can read the rows of such a COPY: they are what is sent, and what is known before."""
    root, form = into.executable.plan.root, into.form
    assert isinstance(root, nodes.Insert), "a COPY inserts"
    change = root.change
    understood = CopyFormat(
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
        and form == understood
        and not (form.binary and into.context.eval.settings.client_encoding != UTF8)
        and COPY_BY_WORKER.allows(features_of_change(change), fast_paths=session.settings.fast_paths)
        and not into.executable.precautions.singly
        and not has_effects((change.checks, change.domains))  # later rows are read and numbered before these run
        and not _needs_session(session, into)
    )


def _needs_session(session: SessionState, into: Insertion) -> bool:
    """Whether a column's type asks for more than a worker is told, which is `Settings` and the labels of enums."""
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
    """One COPY FROM STDIN."""

    def __init__(self, session: SessionState, into: Insertion, again: Callable[[], Awaitable[Insertion]]) -> None:
        """`again` makes another INSERT, once the table has changed."""
        self.columns = len(into.columns)
        self.binary = into.form.binary
        self._session = session
        self._into = into
        self._rows: CopyIn | None = None
        """The row-by-row reader, once it takes all that comes."""
        self._by_rows = CopyIn(into)
        self._again = again
        self._held: list[bytes] = []
        self._size = 0
        self._limit = choice.COPY_BYTES
        """What is held is passed on when the stream has reached this size."""
        self._load: _Load | EncodedRows | None = None
        self._step: asyncio.Task[None] | None = None

    @property
    def rows(self) -> int:
        """How many have come so far."""
        if self._rows is not None:
            return self._rows.rows
        return 0 if self._load is None else self._load.rows

    async def feed(self, data: bytes) -> None:
        """Take the next piece of the stream."""
        if self._rows is not None:
            await self._await_worker()  # its last step may still be feeding earlier bytes
            await self._rows.feed(data)
            return
        self._held.append(data)
        self._size += len(data)
        if self._size >= self._limit:
            await self._pass_on(final=False)

    async def finish(self) -> str:
        """Store what is left."""
        if self._rows is None:
            await self._pass_on(final=True)
        await self._await_worker()
        if self._rows is None and isinstance(self._load, _Load):
            if await self._load.finish():
                return f"COPY {self._load.rows}"
            await self._begin_again(self._load)
        encoded = self._load if isinstance(self._load, EncodedRows) else None
        if self._rows is None and encoded is not None:
            await encoded.stored()
        tag = await (await self._row_by_row()).finish()
        if encoded is not None and encoded.kept:
            await self._session.runner.commit()
        return tag

    async def close(self) -> None:
        """The COPY is over, or given up."""
        await cancel_all([self._step])
        if self._load is not None:
            await self._load.close()

    async def _pass_on(self, *, final: bool) -> None:
        """Give what is held to the worker, which works on it while more comes."""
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
        """Complete the format from the beginning of the stream. False: that is one which no worker reads."""
        form = self._without_header() if self.binary else _with_line_end(self._into.form, self._held)
        if form is not None:
            self._use(self._into._replace(form=form))
        return form is not None

    async def _begin(self, lines: int = 0, *, exact: bool = True) -> _Load | EncodedRows | None:
        """Have a worker read the stream from a line on. None: the rows go one by one."""
        session, into, rows = self._session, self._into, self._by_rows
        as_files = exact and self._load is None and await _takes_files(session, into)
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
        """Take the usual header from what is held, and return the format of the rest. None: it has another one."""
        data = sliced.joined(self._held)
        if not data.startswith(HEADER):
            return None
        self._held = [data[len(HEADER) :]]
        return dataclasses.replace(self._into.form, tuples_only=True)

    def _whole_tuples(self, data: bytes, *, final: bool) -> bytes:
        """The whole tuples; the rest is held. A wrong or large rest stays with them, for the worker to refuse."""
        end = frames(data, self.columns).end
        rest = data[end:]
        if len(rest) > TUPLE_BYTES_MAX or (final and rest not in (b"", TRAILER)):
            return data
        if not final:
            self._held.append(rest)
        return data[:end]

    def _use(self, into: Insertion) -> None:
        """Insert with this statement from now on. Its format tells the readers of later rows how the stream began."""
        self._into = into
        self._by_rows = CopyIn(into)

    async def _await_worker(self) -> None:
        """Return when the worker has done what it was given. Raises what is wrong with that."""
        step, self._step = self._step, None
        if step is not None:
            await step

    async def _row_by_row(self) -> CopyIn:
        """Let `CopyIn` have what is held, and all that follows."""
        rows = self._rows = self._rows or self._by_rows
        held, self._held = self._held, []
        for data in held:
            await rows.feed(data)
        return rows

    async def _take(self, load: _Load | EncodedRows, data: bytes, *, final: bool) -> None:
        left = await load.take(data, final=final)
        if isinstance(load, EncodedRows):
            if left is not None:
                self._held.insert(0, left)
                await self._row_by_row()
            return
        if load.twice:
            await self._blame(load)
        if left is None:
            return
        if load.rows and not await load.finish():
            self._held.insert(0, left)
            await self._begin_again(load)
            return
        if load.rows:  # the others go in beside them
            self._use((await self._again())._replace(form=self._into.form))
        self._by_rows.go_on(load.lines, load.rows)
        await load.close()
        self._load = encoded = await self._begin(load.lines)
        if encoded is None:
            self._held.insert(0, left)
            await self._row_by_row()
        else:
            await self._take(encoded, left, final=final)

    async def _begin_again(self, load: _Load) -> None:
        """Others use the table: insert what was loaded row by row."""
        load.defaults.give_back_all()
        self._by_rows.go_on(int(self._into.form.header), 0)
        async for data in load.all_lines():
            await self._by_rows.feed(data)
        await self._row_by_row()

    async def _blame(self, load: _Load) -> None:
        """Insert two rows with one key: the second one is the error."""
        load.defaults.give_back_all()  # or a sequence might end first
        for row in load.twice:
            line, number = await load.line_of(row, self._into)
            self._by_rows.go_on(number, row)
            await self._by_rows.feed(line)
            await self._by_rows.finish()
        raise serialization_failure()  # two keys with one hash, which is not to be expected in a lifetime


class _Load:
    """Rows on their way into the new storage of a table."""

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
        """Lines of the stream before those that are left."""
        self.twice: Sequence[int] = ()
        """The numbers of two rows with one key."""

    async def take(self, data: bytes, *, final: bool) -> bytes | None:
        """Store rows. What is returned is left for somebody else, with all that follows."""
        numbers = await self.defaults.allocate(await self._work.call("read", data, final, kind=int))
        found: Progress = await self._work.call("gather", numbers, kind=Progress)
        left = found.left or None
        if left:
            self.defaults.give_back_last()
        try:
            await self._adder.add(found)
            if found.done:
                await self._adder.finish()
        except DuplicateKeyError as error:
            self.twice = error.rows
        self.rows, self.lines = found.rows, found.lines
        return left

    async def line_of(self, row: int, into: Insertion) -> tuple[bytes, int]:
        """The line or tuple of a row, and how many are before it."""
        before, data, place = await self._work.call("line_of", row, kind=tuple[int, bytes, int])
        if into.form.binary:
            return tuple_at(data, len(into.columns), place), before + place
        reader = LineReader(into.form)
        lines = [*reader.feed(data), *reader.finish()]
        return (lines[place] + into.form.line_end).encode(), before + place + sum(
            line.count("\n") for line in lines[:place]
        )

    async def all_lines(self) -> AsyncIterator[bytes]:
        """All that was loaded, as it came."""
        number = 0
        while data := await self._work.call("sent", number, kind=bytes):
            yield data
            number += 1

    async def finish(self) -> bool:
        """Let the table have the rows once the transaction commits. False: others use it, or have written to it."""
        ddl, rows = self._ddl, self.rows
        if not rows:
            return True
        if not _is_private(ddl, self._old) and not await self._alone():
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
        ddl.transaction.begin_statement()  # later ones see the rows
        return True

    async def _alone(self) -> bool:
        """Whether the table is locked now, and still the one without rows that it was."""
        ddl, old, mode = self._ddl, self._old, TableLockMode.ACCESS_EXCLUSIVE
        try:
            await ddl.store.locks.acquire(ddl.ctx.lock_owner, old.id, mode, timeout_ms=LOCK_MS, optional=True)
        except TransactionError:  # a timeout or a deadlock
            return False
        ddl.ctx.catalog = ddl.store.refresh(ddl.ctx.catalog)
        return ddl.catalog.table_by_id(old.id) == old and not await has_rows(ddl, old)

    async def close(self) -> None:
        """Let the worker go."""
        await self._work.close()


def _with_line_end(form: CopyFormat, pieces: list[bytes]) -> CopyFormat | None:
    """The format with the end of the first line; None where the pieces do not tell it, or it has no newline."""
    reader = LineReader(form)
    for piece in pieces:
        for start in range(0, len(piece), PIECE_BYTES):
            reader.feed(piece[start : start + PIECE_BYTES])
            if reader.eol:
                return dataclasses.replace(form, line_end=reader.eol) if reader.eol.endswith("\n") else None
    return None


def _is_private(ddl: Ddl, table: Table) -> bool:
    """Whether nobody else can name the table's rows: it was made or truncated in this transaction."""
    known = ddl.store.current(ddl.catalog.database.name).table_by_id(table.id)
    return known is None or known.storage_id != table.storage_id


async def _was_truncated(ddl: Ddl, table: Table) -> bool:
    """Whether the table is as after a TRUNCATE in this transaction that found nothing to remove."""
    return not ddl.admits_writers(table) and await is_as_truncated(ddl, table)


async def _takes_files(session: SessionState, into: Insertion) -> bool:
    """Whether the rows can go into new storage, which then replaces the table's."""
    ddl = Ddl(SessionDdl(session))
    return (
        _allows(session, COPY_AS_FILES, into)
        and ddl.transaction.isolation is Isolation.READ_COMMITTED
        and (not session.shares_transaction or _is_private(ddl, into.table) or await _was_truncated(ddl, into.table))
        and not await has_rows(ddl, into.table)
    )


def _is_unread(session: SessionState, into: Insertion) -> bool:
    """Whether nothing reads the new rows before they are committed: no rule of the table, and no other statement."""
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
    """The labels that the session accepts as input. A line with any other one goes by rows, and gets its error."""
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
