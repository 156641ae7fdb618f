"""Results as columns: tables of pyarrow, frames of pandas and polars. And frames as rows of a table.

They travel as Arrow's bytes by COPY, over a PostgreSQL connection that lasts for one call. The libraries are loaded
when they are first needed.
"""

from __future__ import annotations

import io
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

from shardforge.client.calls import Target
from shardforge.client.values import literal
from shardforge.config import split_address
from shardforge.errors import DatabaseError, NetworkError, QueryError, TransactionError

if TYPE_CHECKING:
    import pandas as pd
    import polars as pl
    import psycopg
    import pyarrow as pa

NUMERIC_DIGITS_MAX: Final = 38


class Query:
    """A query whose result comes as columns. It is run, and committed, each time that one of these is called."""

    def __init__(self, target: Target, sql: str, parameters: Sequence[object], settings: Mapping[str, str]) -> None:
        self._target = target
        self._sql = _with_parameters(sql, parameters)
        self._settings = settings

    def arrow(self) -> pa.Table:
        """The result as a table of pyarrow. Raises DatabaseError."""
        import pyarrow as pa

        command = f"COPY (\n{self._sql}\n) TO STDOUT (FORMAT arrow)".encode()
        with connected(self._target, self._settings) as cursor, cursor.copy(command) as copy:
            with pa.ipc.open_stream(pa.PythonFile(_Received(copy), "r")) as stream:
                found = stream.read_all()
            while copy.read():  # the end of the stream, or else the COPY would be cancelled
                continue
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


def load(target: Target, table: str, frame: Any, settings: Mapping[str, str]) -> int:
    """Add the rows of a frame to a table, all or none; how many there were. Raises DatabaseError."""
    import pyarrow as pa
    from psycopg import sql

    from shardforge.sql.columnar.batches import bounded

    data = frame if isinstance(frame, pa.Table) else pa.RecordBatchReader.from_stream(frame).read_all()
    data = data.select([name for name in data.schema.names if not name.startswith("__index_level_")])  # pandas' own
    place, names = sql.Identifier(*table.split(".")), sql.SQL(", ").join(map(sql.Identifier, data.schema.names))
    command = sql.SQL("COPY {} ({}) FROM STDIN (FORMAT arrow)").format(place, names)
    with connected(target, settings) as cursor:
        with cursor.copy(command) as copy, pa.ipc.new_stream(_Sent(copy), data.schema) as stream:
            for batch in data.to_batches():
                for part in bounded(batch):  # the server decodes a record batch whole
                    stream.write_batch(part)
        return cursor.rowcount


@contextmanager
def connected(target: Target, settings: Mapping[str, str]) -> Iterator[psycopg.Cursor[Any]]:
    """A cursor of a PostgreSQL connection to where a client's calls go. What fails in it raises DatabaseError."""
    import psycopg

    from shardforge.config import libpq

    try:
        hosts = [split_address(one.strip()) for one in target.address.split(",")]
    except ValueError:
        raise NetworkError(f'"{target.address}" is no address like 127.0.0.1:5432', "08001") from None
    trusted: dict[str, Any] = (
        {} if target.tls is False else {"sslrootcert": "system" if target.tls is True else str(target.tls)}
    )
    try:
        with libpq.connect(
            host=",".join(host for host, _ in hosts),
            port=",".join(str(port) for _, port in hosts),
            user=target.user,
            password=target.password,
            dbname=target.database or target.user,
            sslmode="verify-full" if trusted else "disable",
            autocommit=True,  # a COPY of its own may go by files
            **trusted,
        ) as connection:
            for name, value in settings.items():
                connection.execute("SELECT set_config(%s, %s, false)", (name, value))
            with connection.cursor() as cursor:
                yield cursor
    except psycopg.Error as error:
        failure = _failure_of(error)
    else:
        return
    raise failure


def _failure_of(error: psycopg.Error) -> DatabaseError:
    told, sqlstate = error.diag, error.sqlstate or "08001"
    family = {"08": NetworkError, "40": TransactionError}.get(sqlstate[:2], QueryError)
    return family(
        told.message_primary or str(error),
        sqlstate,
        detail=told.message_detail or "",
        hint=told.message_hint or "",
        context=told.context or "",
    )


def _with_parameters(text: str, parameters: Sequence[object]) -> str:
    """The only statement of a text, with constants in place of $1, $2 ...: COPY takes no parameters."""
    from shardforge.sql.parse import parse

    statements = parse(text)
    if len(statements) != 1:
        raise QueryError("a query is one statement", "42601")
    sql = statements[0].text.encode()
    for number, location in sorted(_places(statements[0].node), key=lambda place: -place[1]):
        if not 0 < number <= len(parameters):
            raise QueryError(f"there is no parameter ${number}", "42P02")
        end = location + len(f"${number}")
        sql = sql[:location] + literal(parameters[number - 1]).encode() + sql[end:]
    return sql.decode()


def _places(node: Any) -> Iterator[tuple[int, int]]:
    """The numbers of parameters, and where they stand."""
    if isinstance(node, dict):
        if "ParamRef" in node:
            found = node["ParamRef"]
            yield found.get("number", 0), found.get("location", 0)
        for part in node.values():
            yield from _places(part)
    elif isinstance(node, list):
        for part in node:
            yield from _places(part)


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


class _Received(io.RawIOBase):
    """The output of a COPY, as a file."""

    def __init__(self, copy: psycopg.Copy) -> None:
        super().__init__()
        self._copy = copy
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1) -> Any:
        """The next bytes; they are not copied as long as one message has them all."""
        held = [self._rest]
        length = len(self._rest)
        while length < size and (piece := self._copy.read()):
            held.append(memoryview(piece))
            length += len(piece)
        whole = held[-1] if length == len(held[-1]) else memoryview(b"".join(held))
        self._rest = whole[size:]
        return whole[:size]


class _Sent(io.RawIOBase):
    """A COPY that takes what is written to a file."""

    def __init__(self, copy: psycopg.Copy) -> None:
        super().__init__()
        self._copy = copy

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        self._copy.write(bytes(data))
        return len(data)
