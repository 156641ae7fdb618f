"""The bytes of a QueryResult, in pieces: as a tree of messages, a large one would take long to serialize."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple, Protocol

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.server.formats import REMEMBERED_MAX
from shardforge.server.grpc.row_writer import RowWriter
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.session.results.outcome import Row
from shardforge.sql.session.settings.values import Settings
from shardforge.storage.rows.packing import unpacked
from shardforge.telemetry.counters import COMPILED
from shardforge.v1 import database_pb2 as pb

RESULT_BYTES_MAX = 64 * 1024 * 1024
RESULT_BYTES = 4 * 1024 * 1024 - 64 * 1024
"""The largest result unless a client asks for more: gRPC's usual limit, less room for what is around a result."""


class Sink(Protocol):
    """Takes the pieces of one statement's result."""

    def begin(self, description: bytes) -> None:
        """Take the columns, which come first."""
        ...

    async def add(self, rows: bytes) -> None:
        """Take some whole rows. Raises QueryError 54000."""
        ...


class Shape(NamedTuple):
    """How the rows of one statement are sent."""

    columns: Sequence[OutputColumn]
    description: bytes
    writer: RowWriter

    async def write(self, rows: list[Row], sink: Sink) -> None:
        """Give a batch to the sink, whether it is packed or not."""
        batch, written = rows if COMPILED else unpacked(rows), 0
        while written < len(batch):
            piece, written = self.writer.piece(batch, written)
            await sink.add(piece)
            yield_point()


class Shapes:
    """The row shapes of one session, cached until a setting or the catalog changes."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._valid_for: tuple[int, object] = (-1, None)
        self._shapes: dict[int, Shape] = {}
        """By the identity of the columns, which a shape keeps alive."""

    def of(self, columns: Sequence[OutputColumn]) -> Shape:
        """The shape of rows of `columns`."""
        settings = self._settings
        catalog = settings.catalog
        now = settings.meaning_version, catalog
        if now != self._valid_for or len(self._shapes) > REMEMBERED_MAX:
            self._valid_for = now
            self._shapes.clear()
        found = self._shapes.get(id(columns))
        if found is None:
            described = [
                pb.Column(name=one.name, type=catalog.format_type(one.type, one.typmod), type_oid=one.type)
                for one in columns
            ]
            writer = RowWriter([one.type for one in columns], settings, writes_cells=COMPILED)
            found = Shape(columns, pb.QueryResult(columns=described).SerializeToString(), writer)
            self._shapes[id(columns)] = found
        return found


@lru_cache(maxsize=64)
def tail_of(tag: str) -> bytes:
    """The end of a QueryResult: all of one without rows."""
    last = tag.rpartition(" ")[2]
    affected = int(last) if last.isdigit() else 0
    return bytes(pb.QueryResult(command_tag=tag, rows_affected=affected).SerializeToString())


class Collector:
    """A sink that keeps the results of a call, up to a limit for all of them together."""

    def __init__(self, bytes_max: int) -> None:
        """`bytes_max` is the request's `max_result_bytes`. Raises QueryError 22023."""
        if not 0 <= bytes_max <= RESULT_BYTES_MAX:
            raise QueryError(f"max_result_bytes must be between 0 and {RESULT_BYTES_MAX}", "22023")
        self._bytes_max = bytes_max or RESULT_BYTES
        self._size = 0
        self._pieces: list[bytes] = []

    def begin(self, description: bytes) -> None:
        """Keep the columns. Raises QueryError 54000."""
        self._keep(description)

    async def add(self, rows: bytes) -> None:
        """Keep rows. Raises QueryError 54000."""
        self._keep(rows)

    def _keep(self, piece: bytes) -> None:
        self._size += len(piece)
        if self._size > self._bytes_max:
            raise QueryError(
                f"the result is larger than {self._bytes_max} bytes",
                "54000",
                hint="Ask for fewer rows, raise max_result_bytes, or use StreamQuery, which has no limit.",
            )
        self._pieces.append(piece)

    def finish(self, tag: str) -> list[bytes]:
        """Hand over the result of the statement that has ended with this command tag."""
        pieces, self._pieces = self._pieces, []
        return [*pieces, tail_of(tag)]

    def take_back(self) -> bool:
        """Forget all results, because the call is retried."""
        self._size, self._pieces = 0, []
        return True
