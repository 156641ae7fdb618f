"""Results as columns: tables of pyarrow, frames of pandas and polars. And frames as rows of a table.

They travel as Arrow's bytes by COPY, on the client's connections. The libraries are loaded when they are first needed.
"""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from psycopg import sql

from shardforge.client.flows import Flow
from shardforge.client.pool import Link
from shardforge.client.statements import send
from shardforge.encoding.kept import OWN
from shardforge.errors import QueryError

if TYPE_CHECKING:
    import pandas as pd
    import polars as pl
    import pyarrow as pa

NUMERIC_DIGITS_MAX: Final = 38
MESSAGE_BYTES: Final = 128 * 1024
Call = Callable[[Callable[[Link], Flow[Any]]], Any]
"""Runs a flow on a connection, and returns its result."""


class Query:
    """A query whose result comes as columns. It is run, and committed, each time that one of these is called."""

    def __init__(self, call: Call, text: str, parameters: Sequence[object]) -> None:
        command = f"{OWN}COPY (\n{_only_statement(text)}\n) TO STDOUT (FORMAT arrow)"
        self._run = partial(call, partial(_copy_out, command, tuple(parameters)))

    def arrow(self) -> pa.Table:
        """The result as a table of pyarrow. Raises DatabaseError."""
        import pyarrow as pa

        found = pa.ipc.open_stream(self._run()).read_all()
        for place, field in enumerate(found.schema):
            if pa.types.is_string(field.type) and (field.metadata or {}).get(b"postgresql") == b"numeric":
                numbers = _decimals(found.column(place))
                found = found.set_column(place, field.with_type(numbers.type), numbers)
        return found

    def df(self) -> pd.DataFrame:
        """The result as a frame of pandas. Integers and booleans with NULLs stay what they are."""
        import pandas as pd
        import pyarrow as pa

        nullable = {
            pa.int16(): pd.Int16Dtype(),
            pa.int32(): pd.Int32Dtype(),
            pa.int64(): pd.Int64Dtype(),
            pa.uint32(): pd.UInt32Dtype(),
            pa.bool_(): pd.BooleanDtype(),
        }
        found = self.arrow()
        frame = found.to_pandas()
        for place, column in enumerate(found.columns):
            if column.null_count and column.type in nullable:
                frame.isetitem(place, column.to_pandas(types_mapper=nullable.get))
        return frame

    def pl(self) -> pl.DataFrame:
        """The result as a frame of polars, which has no type for uuid and json: they are text."""
        import polars as pl
        import pyarrow as pa

        found = self.arrow()
        for place, field in enumerate(found.schema):
            if isinstance(field.type, pa.BaseExtensionType):
                texts = [None if value is None else str(value) for value in found.column(place).to_pylist()]
                found = found.set_column(place, field.name, pa.array(texts, pa.string()))
        frame = pl.from_arrow(found)
        assert isinstance(frame, pl.DataFrame), "a table has columns"
        return frame


def load(call: Call, table: str, frame: Any) -> int:
    """Add the rows of a frame to a table, all or none; how many there were. Raises DatabaseError."""
    import pyarrow as pa

    data = frame if isinstance(frame, pa.Table) else pa.RecordBatchReader.from_stream(frame).read_all()
    data = data.select([name for name in data.schema.names if not name.startswith("__index_level_")])  # pandas' own
    place, names = sql.Identifier(*table.split(".")), sql.SQL(", ").join(map(sql.Identifier, data.schema.names))
    command = f"{OWN}COPY {place.as_string()} ({names.as_string()}) FROM STDIN (FORMAT arrow)"
    return int(call(partial(_copy_in, command, data)))


def _copy_out(command: str, parameters: Sequence[object], link: Link) -> Flow[bytearray]:
    send(link, command, parameters)
    yield from link.answers()
    received = bytearray()
    while (piece := link.connection.get_copy_data(1))[0] >= 0:
        received += piece[1]
        if not piece[0]:
            yield from link.wait()
    yield from link.answers()
    return received


def _copy_in(command: str, data: pa.Table, link: Link) -> Flow[int | None]:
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
            for part in bounded(batch):  # the server decodes a record batch whole
                stream.write_batch(part)
                yield sink.getvalue()
                sink.truncate(sink.seek(0))
    yield sink.getvalue()


def _only_statement(text: str) -> str:
    """A query without its semicolon."""
    if ";" not in text:
        return text
    from shardforge.sql.parse import parse

    if len(statements := parse(text)) != 1:
        raise QueryError("a query is one statement", "42601")
    return statements[0].text


def _decimals(texts: pa.ChunkedArray) -> pa.ChunkedArray:
    """Numbers of any length as decimals with as many digits as they need; unchanged where those are too many."""
    import pyarrow as pa
    import pyarrow.compute as pc

    point = pc.find_substring(texts, ".")
    behind = pc.if_else(pc.less(point, 0), 0, pc.subtract(pc.subtract(pc.binary_length(texts), point), 1))
    scale = pc.max(behind).as_py() or 0
    if scale > NUMERIC_DIGITS_MAX:
        return texts
    # pyarrow's cast would wrap a longer number around. NaN and infinity do not match either.
    fits = pc.match_substring_regex(texts, rf"^-?0?[0-9]{{0,{NUMERIC_DIGITS_MAX - scale}}}(\.[0-9]+)?$")
    return texts if pc.all(fits).as_py() is False else texts.cast(pa.decimal128(NUMERIC_DIGITS_MAX, scale))
