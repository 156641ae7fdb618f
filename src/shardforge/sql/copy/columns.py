"""Implements COPY in the Arrow and Parquet formats: writes results as typed columns, and loads such files."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence

import pyarrow as pa

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import on_thread
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.columnar.arrow import schema_of, writer
from shardforge.sql.columnar.arrow_texts import TextsOf, texts_of
from shardforge.sql.columnar.batches import BATCH_BYTES, BATCH_ROWS, bounded
from shardforge.sql.columnar.files import WRITERS, FileReader, as_csv
from shardforge.sql.columnar.queries import ArrowAnswers, ColumnarQueries
from shardforge.sql.columnar.scales import scales_of
from shardforge.sql.execute import ExecContext
from shardforge.sql.execute.spilling.sizes import size_of_rows
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.outcome import CopyIn as CopyInStream
from shardforge.sql.session.results.outcome import Outcome, Row
from shardforge.sql.session.settings.values import Settings


class ColumnsOut:
    """COPY TO STDOUT as Arrow or Parquet. Results of the columnar engine are never converted to rows."""

    binary = True

    def __init__(
        self,
        prepared: Prepared,
        outcome: Outcome,
        form: str,
        settings: Settings,
        context: ExecContext,
        columnar: ColumnarQueries | None,
    ) -> None:
        executable, found = prepared.executable, prepared.columns
        assert executable is not None, "what is copied is a query"
        assert found is not None, "it has columns"
        self.columns = len(found)
        self._outcome = outcome
        self._schema = schema_of(found, scales_of(executable.plan.query, found))
        self._writers = [
            writer(field, column.type, settings) for field, column in zip(self._schema, found, strict=True)
        ]
        self._form = form
        self._count = 0
        if context.large is not None and columnar is not None:  # the query is lazy, so it has not used `large` yet
            context.large = ArrowAnswers(columnar, self._schema, self._writers)

    async def pieces(self) -> AsyncGenerator[bytes]:
        """Yield the file, piece by piece."""
        file = WRITERS[self._form](self._schema)
        async for batch in self._batches():
            self._count += batch.num_rows
            piece = on_thread(file.write, batch)
            if piece:
                yield piece
        yield on_thread(file.end)

    async def _batches(self) -> AsyncIterator[pa.RecordBatch]:
        if self._outcome.batches is None:
            for rows, _ in _pieces(self._outcome.rows or ()):
                yield self._record_batch(rows)
            return
        buffered: list[Row] = []
        buffered_bytes = 0
        async for found in self._outcome.batches:
            if isinstance(found, pa.RecordBatch):
                for batch in bounded(found):
                    yield batch
                continue
            for rows, size in _pieces(found):
                if buffered and (len(buffered) + len(rows) > BATCH_ROWS or buffered_bytes + size > BATCH_BYTES):
                    yield self._record_batch(buffered)
                    buffered, buffered_bytes = [], 0
                buffered += rows
                buffered_bytes += size
        if buffered:
            yield self._record_batch(buffered)

    def _record_batch(self, rows: Sequence[Row]) -> pa.RecordBatch:
        if not self._writers:
            return pa.RecordBatch.from_struct_array(pa.array([{}] * len(rows), pa.struct([])))
        arrays = [write(values) for write, values in zip(self._writers, zip(*rows, strict=True), strict=True)]
        return pa.RecordBatch.from_arrays(arrays, schema=self._schema)

    def tag(self) -> str:
        """Return the command tag, with the number of rows."""
        return f"COPY {self._count}"


def _pieces(rows: Sequence[Row]) -> Iterator[tuple[Sequence[Row], int]]:
    """Split rows into pieces of at most BATCH_BYTES, each with its size. A larger row is a piece by itself."""
    size = size_of_rows(rows)
    if size > BATCH_BYTES and len(rows) > 1:
        middle = len(rows) // 2
        yield from _pieces(rows[:middle])
        yield from _pieces(rows[middle:])
    elif rows:
        yield rows, size


class ColumnsIn:
    """COPY FROM STDIN as Arrow or Parquet. It spools the whole file to disk, and then loads its rows as CSV."""

    binary = True

    def __init__(
        self, stream: CopyInStream, context: ExecContext, table: Table, columns: Sequence[Column], form: str
    ) -> None:
        """`stream` is the underlying COPY, which receives the rows as CSV."""
        self.columns = len(columns)
        self._stream = stream
        self._table = table.name
        self._columns = columns
        self._form = form
        self._file = context.spill.file()

    @property
    def rows(self) -> int:
        """The number of rows received so far."""
        return self._stream.rows

    async def feed(self, data: bytes) -> None:
        """Consume the next piece of the file."""
        self._file.write(data)

    async def finish(self) -> str:
        """Read the complete file, store its rows, and return the command tag."""
        with self._file, self._file.opened() as opened:
            file = on_thread(FileReader, self._form, opened)
            sources = self._match_columns(file.schema)
            if file.truncated:
                message = f'column "{min(file.truncated)}" has nanoseconds, which cannot be read from this file'
                detail = "The file also has INT96 timestamps outside the years 1677 to 2262."
                hint = "shardforge import --append --accept rounding truncates them."
                raise QueryError(message, "22003", detail=detail, hint=hint)
            batches = file.batches()
            while (batch := on_thread(next, batches, None)) is not None:
                await self._stream.feed(on_thread(as_csv, batch, sources))
            if file.lacks_end:  # the format allows that, but it is the only sign of truncation between batches
                hint = "Close the stream's writer, or use shardforge import --append --accept truncation."
                raise QueryError("the Arrow stream has no end marker, so rows may be missing", "22P04", hint=hint)
        return await self._stream.finish()

    async def close(self) -> None:
        """Close the underlying COPY."""
        await self._stream.close()

    def _match_columns(self, schema: pa.Schema) -> list[tuple[int, TextsOf]]:
        """Match the columns to the file's by name.

        Returns each one's index and the function that converts it to text.
        """
        names, expected = schema.names, [column.name for column in self._columns]
        for name in names:
            if name not in expected:
                hint = f"COPY {self._table} takes the columns {', '.join(expected)}."
                raise QueryError(f'the file has a column "{name}", which is not to be copied', "22P04", hint=hint)
            if names.count(name) > 1:
                raise QueryError(f'the file has several columns "{name}"', "22P04")
        for name in expected:
            if name not in names:
                hint = f"List the file's columns: COPY {self._table} ({', '.join(names)})."
                raise QueryError(f'the file has no column "{name}"', "22P04", hint=hint)
        sources = []
        for column in self._columns:
            try:
                texts = texts_of(schema.field(column.name).type, column.type_oid)
            except QueryError as error:
                error.context = f"COPY {self._table}, column {column.name}"
                raise
            sources.append((names.index(column.name), texts))
        return sources
