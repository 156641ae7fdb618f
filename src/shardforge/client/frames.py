"""Fetches query results as pyarrow tables or pandas and polars DataFrames, and loads such frames into tables.

The data is transferred in Arrow format with COPY, over the client's connections. The libraries are imported lazily.
"""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from psycopg import sql

from shardforge.client.flows import Flow
from shardforge.client.pool import PooledConnection
from shardforge.client.statements import send
from shardforge.encoding.kept import OWN
from shardforge.errors import QueryError

if TYPE_CHECKING:
    import pandas as pd
    import polars as pl
    import pyarrow as pa

NUMERIC_DIGITS_MAX: Final = 38
MESSAGE_BYTES: Final = 128 * 1024
Call = Callable[[Callable[[PooledConnection], Flow[Any]]], Any]
"""Runs a flow on a connection, and returns its result."""


class Query:
    """A query with a columnar result. Each call of one of its methods runs and commits the query again."""

    def __init__(self, call: Call, text: str, parameters: Sequence[object]) -> None:
        command = f"{OWN}COPY (\n{_only_statement(text)}\n) TO STDOUT (FORMAT arrow)"
        self._run = partial(call, partial(_copy_out, command, tuple(parameters)))

    def arrow(self) -> pa.Table:
        """Return the result as a pyarrow table. Raises DatabaseError."""
        import pyarrow as pa

        table = pa.ipc.open_stream(self._run()).read_all()
        for index, field in enumerate(table.schema):
            if pa.types.is_string(field.type) and (field.metadata or {}).get(b"postgresql") == b"numeric":
                numbers = _decimals(table.column(index))
                table = table.set_column(index, field.with_type(numbers.type), numbers)
        return table

    def df(self) -> pd.DataFrame:
        """Return the result as a pandas DataFrame. Integer and boolean columns with NULLs keep their types."""
        import pandas as pd
        import pyarrow as pa

        nullable = {
            pa.int16(): pd.Int16Dtype(),
            pa.int32(): pd.Int32Dtype(),
            pa.int64(): pd.Int64Dtype(),
            pa.uint32(): pd.UInt32Dtype(),
            pa.bool_(): pd.BooleanDtype(),
        }
        table = self.arrow()
        frame = table.to_pandas()
        for index, column in enumerate(table.columns):
            if column.null_count and column.type in nullable:
                frame.isetitem(index, column.to_pandas(types_mapper=nullable.get))
        return frame

    def pl(self) -> pl.DataFrame:
        """Return the result as a polars DataFrame. Polars has no uuid or json type, so those columns become text."""
        import polars as pl
        import pyarrow as pa

        table = self.arrow()
        for index, field in enumerate(table.schema):
            if isinstance(field.type, pa.BaseExtensionType):
                texts = [None if value is None else str(value) for value in table.column(index).to_pylist()]
                table = table.set_column(index, field.name, pa.array(texts, pa.string()))
        frame = pl.from_arrow(table)
        assert isinstance(frame, pl.DataFrame), "a table has columns"
        return frame


def load(call: Call, table: str, frame: Any) -> int:
    """Append the rows of a frame to a table atomically, and return the row count. Raises DatabaseError."""
    import pyarrow as pa

    data = frame if isinstance(frame, pa.Table) else pa.RecordBatchReader.from_stream(frame).read_all()
    # Pandas index columns.
    data = data.select([name for name in data.schema.names if not name.startswith("__index_level_")])
    target, names = sql.Identifier(*table.split(".")), sql.SQL(", ").join(map(sql.Identifier, data.schema.names))
    command = f"{OWN}COPY {target.as_string()} ({names.as_string()}) FROM STDIN (FORMAT arrow)"
    return int(call(partial(_copy_in, command, data)))


def _copy_out(command: str, parameters: Sequence[object], link: PooledConnection) -> Flow[bytearray]:
    send(link, command, parameters)
    yield from link.answers()
    received = bytearray()
    while (piece := link.connection.get_copy_data(1))[0] >= 0:
        received += piece[1]
        if not piece[0]:
            yield from link.wait()
    yield from link.answers()
    return received


def _copy_in(command: str, data: pa.Table, link: PooledConnection) -> Flow[int | None]:
    send(link, command)
    yield from link.answers()
    for piece in _stream_of(data):
        for start in range(0, len(piece), MESSAGE_BYTES):
            while not link.connection.put_copy_data(piece[start : start + MESSAGE_BYTES]):
                yield from link.wait(writes=True)
            yield from link.flush()
    while not link.connection.put_copy_end():
        yield from link.wait(writes=True)
    return (yield from link.answers())[0].command_tuples


def _stream_of(data: pa.Table) -> Iterator[bytes]:
    import pyarrow as pa

    from shardforge.sql.columnar.batches import bounded

    sink = io.BytesIO()
    with pa.ipc.new_stream(sink, data.schema) as stream:
        for batch in data.to_batches():
            for part in bounded(batch):  # the server decodes each record batch in one piece
                stream.write_batch(part)
                yield sink.getvalue()
                sink.truncate(sink.seek(0))
    yield sink.getvalue()


def _only_statement(text: str) -> str:
    """Check that `text` is a single statement, and return it without its semicolon."""
    if ";" not in text:
        return text
    from shardforge.sql.parse import parse

    if len(statements := parse(text)) != 1:
        raise QueryError("a query must be a single statement", "42601")
    return statements[0].text


def _decimals(texts: pa.ChunkedArray) -> pa.ChunkedArray:
    """Convert numeric strings to decimals with the scale that they need. Return them unchanged if they do not fit."""
    import pyarrow as pa
    import pyarrow.compute as pc

    point = pc.find_substring(texts, ".")
    fraction_digits = pc.if_else(pc.less(point, 0), 0, pc.subtract(pc.subtract(pc.binary_length(texts), point), 1))
    scale = pc.max(fraction_digits).as_py() or 0
    if scale > NUMERIC_DIGITS_MAX:
        return texts
    # pyarrow's cast would silently overflow on a longer number. NaN and infinity also fail to match.
    fits = pc.match_substring_regex(texts, rf"^-?0?[0-9]{{0,{NUMERIC_DIGITS_MAX - scale}}}(\.[0-9]+)?$")
    return texts if pc.all(fits).as_py() is False else texts.cast(pa.decimal128(NUMERIC_DIGITS_MAX, scale))
