"""Writes record batches as an Arrow stream or a Parquet file, and reads them back, for COPY and imports."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, Protocol

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv as csv
import pyarrow.parquet as pq

from shardforge.errors import QueryError
from shardforge.sql.columnar.arrow_texts import TextsOf, sql_type_of
from shardforge.sql.columnar.batches import BATCH_BYTES, BATCH_ROWS, LISTS, bounded

GROUP_BYTES: Final = 32 * 1024 * 1024
"""A Parquet row group is written once this many bytes are buffered."""
STEP_ROWS: Final = 500
"""The maximum rows per Parquet decoding step, which bounds memory if rows suddenly become wider."""
_BUFFER_BYTES: Final = 64 << 10
_WRAPPING_MICROS: Final = (1 << 63) // 1000
_END_OF_STREAM: Final = b"\xff\xff\xff\xff\0\0\0\0"
_LEGACY_END: Final = b"\0\0\0\0"
_MAGIC: Final = b"ARROW1\0\0"
"""The magic number of Arrow's file format, as opposed to its stream format.

Such a file is read through its footer, because polars writes files whose body is not a valid stream.
"""


class BatchWriter(Protocol):
    """Serializes batches incrementally. Each call returns the bytes that are ready."""

    def write(self, batch: pa.RecordBatch) -> bytes: ...
    def end(self) -> bytes: ...


class ArrowWriter:
    """Writes an Arrow stream."""

    def __init__(self, schema: pa.Schema) -> None:
        self._pending_schema = bytes(schema.serialize())

    def write(self, batch: pa.RecordBatch) -> bytes:
        """Serialize a batch, preceded by the schema on the first call."""
        header, self._pending_schema = self._pending_schema, b""
        return header + bytes(batch.serialize())

    def end(self) -> bytes:
        """Return the final bytes of the stream."""
        return self._pending_schema + _END_OF_STREAM


class ParquetWriter:
    """Writes a Parquet file."""

    def __init__(self, schema: pa.Schema) -> None:
        self._schema = schema
        self._sink = _Sink()
        # By default, pyarrow writes version 2 data pages, which not all readers support.
        self._writer = pq.ParquetWriter(self._sink, schema, write_page_checksum=True, data_page_version="1.0")
        self._batches: list[pa.RecordBatch] = []
        self._size = 0

    def write(self, batch: pa.RecordBatch) -> bytes:
        """Buffer a batch, and return the bytes of a row group once enough rows are buffered."""
        self._batches.append(batch)
        self._size += batch.nbytes
        if self._size >= GROUP_BYTES:
            self._write_group()
        return self._sink.take()

    def _write_group(self) -> None:
        batches, self._batches, self._size = self._batches, [], 0
        if batches:
            self._writer.write_table(pa.Table.from_batches(batches, self._schema))

    def end(self) -> bytes:
        """Return the remaining bytes of the file, including its footer."""
        self._write_group()
        self._writer.close()
        return self._sink.take()


class _Sink(io.RawIOBase):
    """An output file that buffers its bytes until `take` is called."""

    def __init__(self) -> None:
        super().__init__()
        self._pieces: list[bytes] = []
        self._size = 0

    def writable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._size

    def write(self, data: Any) -> int:
        self._pieces.append(bytes(data))
        self._size += len(data)
        return len(data)

    def take(self) -> bytes:
        """The bytes written since the last call."""
        pieces, self._pieces = self._pieces, []
        return b"".join(pieces)


WRITERS: Final[dict[str, Callable[[pa.Schema], BatchWriter]]] = {"arrow": ArrowWriter, "parquet": ParquetWriter}


class FileReader:
    """Reads the schema and batches of a complete file. Raises QueryError 22P04 if the file is invalid."""

    def __init__(self, form: str, file: Any) -> None:
        self._form = form
        self.truncated: set[str] = set()
        """The INT96 columns whose nanoseconds were truncated."""
        self.lacks_end = False
        """Whether the stream had no end marker, which the format allows."""
        try:
            if form == "parquet":
                unit, self.truncated = _int96_unit(file)
                self.schema, self._batches = _opened_parquet(file, unit)
            else:
                self.schema, self._batches = self._opened_arrow(file)
        except (pa.ArrowException, OSError) as error:
            raise self._invalid_file_error(error) from error

    def batches(self) -> Iterator[pa.RecordBatch]:
        """The rows, in batches of bounded size."""
        try:
            for batch in self._batches:
                batch.validate(full=True)  # Arrow trusts a stream's offsets, and would read beyond its buffers
                yield from bounded(batch)
        except (pa.ArrowException, OSError) as error:
            raise self._invalid_file_error(error) from error

    def _opened_arrow(self, file: Any) -> tuple[pa.Schema, Iterable[pa.RecordBatch]]:
        indexed = file.read(len(_MAGIC)) == _MAGIC
        file.seek(0)
        if indexed:
            reader = pa.ipc.open_file(file)
            return reader.schema, map(reader.get_batch, range(reader.num_record_batches))
        stream = pa.ipc.open_stream(file)
        return stream.schema, self._stream_batches(stream, file)

    def _stream_batches(self, stream: Iterable[pa.RecordBatch], file: Any) -> Iterator[pa.RecordBatch]:
        batch_end = file.tell()
        for batch in stream:
            batch_end = file.tell()
            yield batch
        if file.read(1):
            raise pa.ArrowInvalid("More data follows the end of the stream.")
        file.seek(max(batch_end, file.tell() - len(_END_OF_STREAM)))
        self.lacks_end = file.read() not in (_END_OF_STREAM, _LEGACY_END)

    def _invalid_file_error(self, error: Exception) -> QueryError:
        name = "a Parquet file" if self._form == "parquet" else "an Arrow stream or file"
        return QueryError(f"the data is not {name}, or is corrupt", "22P04", detail=str(error))


def _opened_parquet(file: Any, int96_unit: str) -> tuple[pa.Schema, Iterable[pa.RecordBatch]]:
    parquet = _parquet(file, int96_unit)
    return parquet.schema_arrow, _parquet_batches(parquet)


def _parquet(file: Any, int96_unit: str) -> pq.ParquetFile:
    """Open a Parquet file with checksum verification and a small buffer, neither of which is pyarrow's default."""
    return pq.ParquetFile(
        file,
        coerce_int96_timestamp_unit=int96_unit,
        page_checksum_verification=True,
        pre_buffer=False,
        buffer_size=_BUFFER_BYTES,
    )


def _parquet_batches(parquet: pq.ParquetFile) -> Iterator[pa.RecordBatch]:
    """Yield bounded batches. The metadata has no decoded sizes, so each read's row count is based on the last read."""
    rows_left = sum(parquet.metadata.row_group(number).num_rows for number in range(parquet.num_row_groups))
    buffered: list[pa.RecordBatch] = []
    rows = size = 0
    step = 1
    for batch in parquet.iter_batches(step, use_threads=False):
        batch_bytes = batch.nbytes
        row_bytes = batch_bytes - batch.slice(0, 0).nbytes  # without dictionaries, which do not shrink with the step
        step = max(1, min(2 * step, STEP_ROWS, batch.num_rows * BATCH_BYTES // max(row_bytes, 1)))
        parquet.reader.set_batch_size(step)
        rows_left -= batch.num_rows
        if buffered and (rows + batch.num_rows > BATCH_ROWS or size + batch_bytes > BATCH_BYTES):
            yield pa.concat_batches(buffered)
            buffered, rows, size = [], 0, 0
        buffered.append(_with_wide_indices(batch))
        rows, size = rows + batch.num_rows, size + batch_bytes
    if rows_left:  # checksums do not cover page headers, and pyarrow skips pages of unknown type
        raise pa.ArrowInvalid("The pages and the footer disagree about the number of rows.")
    if buffered:
        yield pa.concat_batches(buffered)


def _with_wide_indices(batch: pa.RecordBatch) -> pa.RecordBatch:
    """Widen dictionary indexes to 32 bits, since the union of the row groups' dictionaries may overflow their type."""
    for position, field in enumerate(batch.schema):
        if pa.types.is_dictionary(field.type):
            wide = pa.dictionary(pa.int32(), field.type.value_type)
            batch = batch.set_column(position, field.name, batch.column(position).cast(wide))
    return batch


def _int96_unit(file: Any) -> tuple[str, set[str]]:
    """Choose the unit for a file's INT96 timestamps. Also returns the columns that lose nanoseconds in that unit.

    pyarrow uses one unit for the whole file. Nanoseconds cover only 1677 to 2262, and overflow outside that range.
    """
    micros, nanos = _parquet(file, "us"), _parquet(file, "ns")
    finer: set[str] = set()
    wraps = False
    for field, other in zip(micros.schema_arrow, nanos.schema_arrow, strict=True):
        if field.type == other.type or not sql_type_of(field.type):
            continue
        for pair in zip(*(one.iter_batches(BATCH_ROWS, columns=[field.name]) for one in (micros, nanos)), strict=True):
            arrays = (batch[0].flatten() if isinstance(field.type, LISTS) else batch[0] for batch in pair)
            coarse, fine = (array.cast(pa.int64()) for array in arrays)
            wraps = wraps or (pc.max(pc.abs(coarse)).as_py() or 0) >= _WRAPPING_MICROS
            if not pc.multiply(coarse, 1000).equals(fine):  # both sides overflow identically
                finer.add(field.name)
    return ("ns", set()) if finer and not wraps else ("us", finer)


def as_csv(batch: pa.RecordBatch, columns: Sequence[tuple[int, TextsOf]]) -> bytes:
    """Format rows as COPY's CSV, with quoted texts and empty NULLs. `columns` has (position, converter) pairs."""
    texts = [convert(batch.column(position)) for position, convert in columns]
    sink = pa.BufferOutputStream()
    csv.write_csv(pa.record_batch(texts, [""] * len(texts)), sink, csv.WriteOptions(include_header=False))
    return bytes(sink.getvalue())
