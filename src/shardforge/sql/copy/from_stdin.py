"""Implements the row-by-row path of COPY FROM STDIN, which parses the client's data and inserts it as INSERT does.

`CopyIn.feed` splits the stream into lines or binary records, converts their fields to values, and inserts the rows in
batches. A bulk COPY (`bulk.py`) also uses `CopyIn`, to insert the rows that a worker process has encoded, and to read
any input that the worker cannot handle.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from shardforge import limits
from shardforge.errors import DatabaseError, QueryError
from shardforge.scheduler.yielding import each, yield_now
from shardforge.sql.bulk.messages import Encoded
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.copy.binary import BinaryReader, checked
from shardforge.sql.copy.fields import field_reader
from shardforge.sql.copy.format import DEFAULT_FIELD, CopyFormat
from shardforge.sql.copy.lines import LineReader, bad_format
from shardforge.sql.copy.skipping import SkippedRows
from shardforge.sql.execute import ExecContext, Executable
from shardforge.sql.execute.context import Run
from shardforge.sql.execute.dml.copied_rows import CopiedRows
from shardforge.sql.execute.dml.insert import USE_DEFAULT
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.plan import nodes
from shardforge.sql.types.base import TypeSettings
from shardforge.sql.types.registry import coercion, input_function, receive_function
from shardforge.txn.bulk.loaded import Source

BATCH_ROWS = limits.declare(__name__, "BATCH_ROWS", 2000, small=3)
BATCH_BYTES = 4 * 1024 * 1024
"""Buffered rows are inserted once there are `BATCH_ROWS` of them, or this many bytes of input."""
PIECE_BYTES = limits.declare(__name__, "PIECE_BYTES", 64 * 1024, small=50)
"""The number of bytes to parse between two yields."""
SHOWN_BYTES = 100
"""Longer lines and values are truncated in messages."""

Item = Any
"""A line, or the fields of a binary record."""
Reader = Callable[[Any], Any]


class Insertion(NamedTuple):
    """The INSERT that stores the rows of a COPY."""

    context: ExecContext
    executable: Executable
    table: Table
    columns: Sequence[Column]
    form: CopyFormat
    alone: bool
    """Whether the COPY was the only statement in its query string."""


class CopyIn:
    """One COPY FROM STDIN that parses its lines in the session, and inserts the rows in batches."""

    def __init__(self, into: Insertion, skipped: SkippedRows | None = None) -> None:
        context, executable, table, columns, form, _ = into
        self.columns = len(columns)
        self.binary = form.binary
        self._context = context
        self.copied = CopiedRows(executable, context, table)
        self._table = table.name
        self._names = [column.name for column in columns]
        self._columns = columns
        self._readers: list[Reader] = []
        self._is_begun = False
        self._form = form
        self._stream = _stream_reader(form, len(columns))
        self._fields: Callable[[Item], Sequence[Any]] = (
            _itself if form.binary else field_reader(form) if columns else _no_fields
        )
        self.skipped = skipped
        root = executable.plan.root
        assert isinstance(root, nodes.Insert), "a COPY inserts"
        self._attnums = [column.id for column in columns]
        self._defaulted = {attnum for attnum, _ in root.statement.defaults}
        self._domains = {
            attnum: compile_expression(value, {root.change.row[attnum]: 0})
            for attnum, value in (root.change.domains if skipped else ())
        }
        """The domain checks of the columns, if a row that fails one should be skipped."""
        self._skipped_indexes: list[int] = []
        """The indexes in `_held` of the lines that were skipped."""
        self._header_pending = form.header
        self._rows: list[tuple[Any, ...]] = []
        self._held: list[Item] = []
        """The input that `_rows` were parsed from, for error messages."""
        self._buffered_bytes = 0
        self._line = 0
        """The number of lines that precede those in `_held`."""
        self._count = 0

    @property
    def rows(self) -> int:
        """The number of rows received so far."""
        return self._count + len(self._rows)

    @property
    def lines(self) -> int:
        """The number of lines consumed by the inserted rows, including the header."""
        return self._line

    async def begin(self) -> None:
        """Fire the statement's BEFORE triggers, once.

        They may change the settings that affect how values are parsed.
        """
        if not self._is_begun:
            self._is_begun = True
            await self.copied.begin()
            settings = self._context.eval.settings
            self._readers = [value_reader(column, self._form, settings) for column in self._columns]

    async def feed(self, data: bytes) -> None:
        """Consume the next piece of the stream."""
        await self.begin()
        for start in range(0, len(data), PIECE_BYTES):
            if start:
                await yield_now()
            piece = data[start : start + PIECE_BYTES] if len(data) > PIECE_BYTES else data
            self._buffered_bytes += len(piece)
            await self._take(self._stream.feed(piece))

    @property
    def may_load(self) -> bool:
        """Whether a worker process may keep more encoded rows, to write them as files when the transaction commits."""
        return self._context.transaction is not None and self._context.transaction.may_load

    def go_on(self, lines: int, rows: int) -> None:
        """Continue after `lines` lines and `rows` rows that a worker has stored."""
        self._line, self._count = lines, rows
        self._header_pending = self._header_pending and not lines

    async def insert(self, encoded: Encoded, source: Source) -> None:
        """Insert rows that a worker has encoded. If the worker keeps them, `source` writes their files later."""
        blame = partial(self._add_block_context, encoded.data)
        self._count += await self.copied.insert_encoded(encoded.portions, blame, source if encoded.kept else None)

    def _add_block_context(self, data: bytes, offset: int, error: DatabaseError) -> None:
        reader = _stream_reader(self._form, self.columns)
        self._held, self._stream = [*reader.feed(data), *reader.finish()], reader
        self._add_error_context(offset, error)

    async def flush(self) -> bool:
        """Insert the buffered rows. Returns False if the end-of-data marker has been read."""
        if isinstance(self._stream, BinaryReader):
            await self._take(self._stream.read())
        await self._flush()
        return not (isinstance(self._stream, LineReader) and self._stream.ended)

    async def close(self) -> None:
        """Do nothing, because the transaction owns everything that this COPY has created."""

    async def finish(self) -> str:
        """Insert the remaining rows, and return the command tag."""
        await self.begin()
        await self._take(self._stream.finish())
        await self._flush()
        await self.copied.finish()
        if self.skipped is not None:
            self.skipped.report()
        return f"COPY {self._count}"

    # ---------------------------------------------------------------- reading

    async def _take(self, items: Sequence[Item]) -> None:
        if self._header_pending and items:
            self._header_pending = False
            header, *items = items
            self._check_header(header)
            self._line += 1 + header.count(self._quoted_newline())
        try:
            if self._form.default is not None or self._domains or not self._read_columns(items):
                self._read_rows(items)
            if self._stream.failure is not None:
                raise self._with_line_number(self._stream.failure)
        except DatabaseError:
            # A constraint violation in the rows that precede the unparsable line is reported first.
            await self.copied.check(self._rows, self._add_error_context)
            raise
        if len(self._held) >= BATCH_ROWS or self._buffered_bytes >= BATCH_BYTES:
            await self._flush()

    def _with_line_number(self, failure: QueryError) -> QueryError:
        """Add the line number to a stream error, which follows the buffered lines."""
        if not isinstance(self._stream, BinaryReader) or self._stream.started:
            failure.context = self._place(len(self._held))
        return failure

    def _read_columns(self, items: Sequence[Item]) -> bool:
        """Parse the fields column by column, which is faster. Returns False, with nothing changed, on any problem."""
        readers = self._readers
        try:
            records = list(map(self._fields, items))
            if not readers or set(map(len, records)) != {len(readers)}:
                return False
            columns = [
                [None if f is None else read(f) for f in column] if None in column else list(map(read, column))
                for column, read in zip(zip(*records, strict=True), readers, strict=True)
            ]
        except QueryError:
            return False
        self._rows += zip(*columns, strict=True)
        self._held += items
        return True

    def _read_rows(self, items: Sequence[Item]) -> None:
        """Parse the fields row by row, so that an error can report its line and column."""
        line, inner = self._line_of(len(self._held) - 1), self._quoted_newline()
        for item in each(items):
            index = len(self._held)
            line += 1 + (item.count(inner) if self._form.csv else 0)
            self._held.append(item)
            try:
                fields = self._fields(item)
                if len(fields) > len(self._names):
                    raise bad_format("extra data after last expected column")
                self._check_markers(fields)
            except QueryError as error:
                error.context = self._place(index, item)
                raise
            values = self._values(fields, line)
            if values is None:
                self._skipped_indexes.append(index)
                continue
            if len(values) < len(self._names):
                missing = bad_format(f'missing data for column "{self._names[len(values)]}"')
                missing.context = self._place(index, item)
                raise missing
            self._rows.append(tuple(values))

    def _check_markers(self, fields: Sequence[Any]) -> None:
        for name, attnum, field in zip(self._names, self._attnums, fields, strict=False):
            if field is DEFAULT_FIELD and attnum not in self._defaulted:
                detail = f'Column "{name}" has no default value.'
                raise QueryError("unexpected default marker in COPY data", "22P04", detail=detail)

    def _values(self, fields: Sequence[Any], line: int) -> list[Any] | None:
        """Return the values of a line's fields, or None if the line is skipped."""
        values = []
        for name, attnum, field, read in zip(self._names, self._attnums, fields, self._readers, strict=False):
            if field is DEFAULT_FIELD:
                values.append(USE_DEFAULT)
                continue
            try:
                values.append(None if field is None else read(field))
                if attnum in self._domains:
                    self._domains[attnum]((values[-1],), Run(self._context, ()))
            except QueryError as error:
                error.context = _with_text(f"COPY {self._table}, line {line}, column {name}", field)
                if self.skipped is None or not self.skipped.skips(error, line, name, field and _cut(field)):
                    raise
                return None
        return values

    def _check_header(self, line: str) -> None:
        if not self._form.header_match:
            return
        expected = self._names
        try:
            found = self._fields(line)
            if len(found) != len(expected):
                raise bad_format(
                    f"wrong number of fields in header line: got {len(found)}, expected {len(expected)}",
                )
            for number, (name, wanted) in enumerate(zip(found, expected, strict=True), 1):
                if name != wanted:
                    got = f'null value ("{self._form.null}")' if name is None else f'"{name}"'
                    raise bad_format(
                        f'column name mismatch in header line field {number}: got {got}, expected "{wanted}"'
                    )
        except QueryError as error:
            error.context = self._place(0, line)
            raise

    # ---------------------------------------------------------------- writing

    async def _flush(self) -> None:
        rows = self._rows
        if rows:
            self._count += await self.copied.insert(rows, self._add_error_context)
        self._line = self._line_of(len(self._held) - 1) if self._held else self._line
        self._rows, self._held, self._skipped_indexes, self._buffered_bytes = [], [], [], 0

    def _add_error_context(self, offset: int, error: DatabaseError) -> None:
        """Add the line of the row at `offset` to an error's context."""
        for gap in self._skipped_indexes:
            offset += gap <= offset
        omit_text = error.sqlstate == "23505"  # PostgreSQL reports only the line number for this error
        error.context = self._place(offset, None if omit_text else self._held[offset])

    # ---------------------------------------------------------------- line numbers

    def _line_of(self, offset: int) -> int:
        """Return the line number of a buffered line. Line ends inside quotes are counted too."""
        number = self._line + offset + 1
        if self._form.csv:
            inner = self._quoted_newline()
            number += sum(line.count(inner) for line in self._held[: offset + 1])
        return number

    def _quoted_newline(self) -> str:
        """Return the character that counts as a line end inside quotes."""
        return "\n" if isinstance(self._stream, LineReader) and self._stream.eol == "\n" else "\r"

    def _place(self, offset: int, shown: Item = None) -> str:
        """Return an error context, such as `COPY t, line 2: "x"`. The text is omitted if it is not known."""
        line_number = self._line_of(offset) if offset < len(self._held) else self._line_of(offset - 1) + 1
        return _with_text(f"COPY {self._table}, line {line_number}", shown)


def _with_text(context: str, text: Item) -> str:
    return f'{context}: "{_cut(text)}"' if isinstance(text, str) else context


def _stream_reader(form: CopyFormat, width: int) -> LineReader | BinaryReader:
    """Return the reader that splits a stream into lines, or into binary records of `width` fields."""
    return BinaryReader(width, started=form.tuples_only) if form.binary else LineReader(form)


def _itself(item: Item) -> Sequence[Any]:
    return item  # type: ignore[no-any-return]


def _no_fields(line: Item) -> Sequence[Any]:
    """Parse a line for a table without columns. A non-empty line counts as one extra field."""
    return [line] if line else []


def _cut(text: str) -> str:
    raw = text.encode()
    return text if len(raw) <= SHOWN_BYTES else raw[:SHOWN_BYTES].decode(errors="ignore") + "..."


def value_reader(column: Column, form: CopyFormat, settings: TypeSettings) -> Reader:
    """Return the function that converts a field to a column value. It truncates, pads or rounds like assignment."""
    if form.binary:
        read: Reader = checked(receive_function(column.type_oid, settings))
    else:
        read = input_function(column.type_oid, settings, column.typmod)
    fit = coercion(column.type_oid, column.typmod, explicit=False)
    return read if fit is None else lambda field: fit(read(field))
