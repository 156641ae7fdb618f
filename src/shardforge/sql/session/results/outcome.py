"""Defines the outcome of a statement: rows to send, a command tag, or a COPY stream."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any, Final, Protocol

from shardforge.sql.bind.tree import ColumnId, OutputColumn
from shardforge.sql.types import oids
from shardforge.storage.rows.packing import unpacked

Row = tuple[Any, ...]

FEW_ROWS: Final = {
    "select": ("SELECT 0", "SELECT 1"),
    "insert": ("INSERT 0 0", "INSERT 0 1"),
    "update": ("UPDATE 0", "UPDATE 1"),
    "delete": ("DELETE 0", "DELETE 1"),
    "merge": ("MERGE 0", "MERGE 1"),
}
"""Precomputed command tags for zero rows and for one row, by statement kind."""


class CopyIn(Protocol):
    """A running COPY ... FROM STDIN. The connection feeds it the data that the client sends."""

    columns: int
    binary: bool

    @property
    def rows(self) -> int:
        """The number of rows received so far."""
        ...

    async def feed(self, data: bytes) -> None:
        """Consume the next piece of the stream."""
        ...

    async def finish(self) -> str:
        """Write any remaining data after the last piece, and return the command tag."""
        ...

    async def close(self) -> None:
        """Release the COPY's resources, whether it finished or was aborted."""
        ...


class CopyOut(Protocol):
    """A running COPY ... TO STDOUT. The connection sends its pieces to the client."""

    columns: int
    binary: bool

    def pieces(self) -> AsyncGenerator[bytes | list[bytes]]:
        """Yield one piece for each row or batch. A piece with a row of many megabytes is a list of parts."""
        ...

    def tag(self) -> str:
        """Return the command tag. Call this after the last piece."""
        ...


class Batches:
    """Iterates over batches of rows, and unpacks those that the source has packed."""

    def __init__(self, source: AsyncIterator[Any]) -> None:
        self._source = source

    def __aiter__(self) -> Batches:
        return self

    async def __anext__(self) -> Any:
        batch = await self._source.__anext__()
        return unpacked(batch) if isinstance(batch, list) else batch  # COPY may have requested Arrow batches

    async def aclose(self) -> None:
        """Close the source, because no more rows will be fetched."""
        close = getattr(self._source, "aclose", None)
        if close is not None:
            await close()


class Outcome:
    """The result of one statement. At most one of `rows`, `batches`, `copy_in` and `copy_out` is set.

    `rows` holds a complete result. `batches` yields a result that is still being computed, after which the reader calls
    `complete` to get the tag. Both return unpacked values. A server that can send packed rows (`storage.rows.packing`)
    reads `packed_rows` and `packed_batches` instead.
    """

    __slots__ = ("columns", "copy_in", "copy_out", "earlier", "is_counted", "packed_batches", "packed_rows", "tag")

    def __init__(
        self,
        tag: str = "",
        columns: tuple[OutputColumn, ...] | None = None,
        rows: list[Row] | None = None,
        batches: AsyncIterator[list[Row]] | None = None,
        copy_in: CopyIn | None = None,
        copy_out: CopyOut | None = None,
        is_counted: bool = False,
    ) -> None:
        self.tag = tag
        self.columns = columns
        self.packed_rows = rows
        self.packed_batches = batches
        self.copy_in = copy_in
        self.copy_out = copy_out
        self.is_counted = is_counted
        """Whether the tag already includes the number of rows, although they come in `batches`."""
        self.earlier: tuple[Outcome, ...] = ()
        """The results of rules' SELECTs before the last one. Only the simple protocol can show several."""

    @property
    def waits(self) -> bool:
        """Always False. Callers use this property to distinguish an outcome from a `Parked` statement."""
        return False

    @property
    def rows(self) -> list[Row] | None:
        """All rows, unpacked."""
        if self.packed_rows:
            self.packed_rows = unpacked(self.packed_rows)
        return self.packed_rows

    @property
    def batches(self) -> Batches | None:
        """The remaining batches of rows, unpacked."""
        return None if self.packed_batches is None else Batches(self.packed_batches)

    async def discard(self) -> None:
        """Release the statement's resources, because its outcome will not be sent to the client."""
        if self.copy_in is not None:
            await self.copy_in.close()
        if self.packed_batches is not None:
            await Batches(self.packed_batches).aclose()

    def complete(self, count: int) -> str:
        """Return the command tag, given that `count` rows were sent."""
        return self.tag if self.packed_batches is None or self.is_counted else f"{self.tag} {count}"


def typed_columns(types: dict[str, int]) -> tuple[OutputColumn, ...]:
    """Build the result columns of a command from a mapping of names to types."""
    return tuple([OutputColumn(ColumnId(-1 - position), name, types[name]) for position, name in enumerate(types)])


def text_columns(*names: str) -> tuple[OutputColumn, ...]:
    """Build the result columns of a command whose columns are all of type text."""
    return typed_columns(dict.fromkeys(names, oids.TEXT))


def selected(columns: tuple[OutputColumn, ...] | None, rows: list[Row] | None) -> Outcome | None:
    """Return the outcome of a short query, or None if it declined (`rows` is None)."""
    if rows is None:
        return None
    count = len(rows)
    return Outcome(FEW_ROWS["select"][count] if count < 2 else f"SELECT {count}", columns, rows)


def changed_one(kind: str, columns: tuple[OutputColumn, ...] | None, rows: list[Row] | None) -> Outcome | None:
    """Return the outcome of a write of at most one row, or None if it declined (`rows` is None)."""
    return None if rows is None else Outcome(FEW_ROWS[kind][len(rows)], columns, None if columns is None else rows)
