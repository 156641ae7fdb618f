"""The outcome of a statement: rows to send, a command tag, or a COPY stream."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any, Final, Protocol

from shardforge.sql.bind.tree import OutputColumn
from shardforge.storage.rows.packing import unpacked

Row = tuple[Any, ...]

FEW_ROWS: Final = {
    "select": ("SELECT 0", "SELECT 1"),
    "insert": ("INSERT 0 0", "INSERT 0 1"),
    "update": ("UPDATE 0", "UPDATE 1"),
    "delete": ("DELETE 0", "DELETE 1"),
    "merge": ("MERGE 0", "MERGE 1"),
}
"""The command tags of what concerns one row at most."""


class CopyIn(Protocol):
    """COPY ... FROM STDIN under way: the connection feeds what the client sends."""

    columns: int
    binary: bool

    @property
    def rows(self) -> int:
        """How many have come so far."""
        ...

    async def feed(self, data: bytes) -> None:
        """Take the next piece of the stream."""
        ...

    async def finish(self) -> str:
        """The stream is complete: write what is left and return the command tag."""
        ...

    async def close(self) -> None:
        """The COPY is over, or given up."""
        ...


class CopyOut(Protocol):
    """COPY ... TO STDOUT under way."""

    columns: int
    binary: bool

    def pieces(self) -> AsyncGenerator[bytes | list[bytes], None]:
        """The stream, a piece per row or batch. A row of many megabytes comes alone, in parts."""
        ...

    def tag(self) -> str:
        """The command tag, once the pieces are through."""
        ...


class Batches:
    """Batches of rows as values, whether their source packs them or not."""

    def __init__(self, source: AsyncIterator[Any]) -> None:
        self._source = source

    def __aiter__(self) -> Batches:
        return self

    async def __anext__(self) -> Any:
        batch = await self._source.__anext__()
        return unpacked(batch) if isinstance(batch, list) else batch  # COPY may have asked for Arrow's batches

    async def aclose(self) -> None:
        """No more rows will be taken."""
        close = getattr(self._source, "aclose", None)
        if close is not None:
            await close()


class Outcome:
    """The result of one statement. At most one of `rows`, `batches`, `copy_in`, `copy_out` is set.

    `rows` are all there are. `batches` are still to come: whoever consumes them calls `complete` with their number to
    get the tag. Both give values. A server that can send packed rows (`storage.rows.packing`) takes `packed_rows` and
    `packed_batches` instead.
    """

    __slots__ = ("columns", "copy_in", "copy_out", "is_counted", "packed_batches", "packed_rows", "tag")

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
        """Whether the tag has the number of the rows that are still to come."""

    @property
    def waits(self) -> bool:
        """This tells it from a statement that is `Parked`."""
        return False

    @property
    def rows(self) -> list[Row] | None:
        """All rows, as values."""
        if self.packed_rows:
            self.packed_rows = unpacked(self.packed_rows)
        return self.packed_rows

    @property
    def batches(self) -> Batches | None:
        """The rows to come, as values."""
        return None if self.packed_batches is None else Batches(self.packed_batches)

    def complete(self, count: int) -> str:
        """The command tag after `count` rows were sent."""
        return self.tag if self.packed_batches is None or self.is_counted else f"{self.tag} {count}"


def selected(columns: tuple[OutputColumn, ...] | None, rows: list[Row] | None) -> Outcome | None:
    """The outcome of a query that finds few rows; None while it has not been answered."""
    if rows is None:
        return None
    count = len(rows)
    return Outcome(FEW_ROWS["select"][count] if count < 2 else f"SELECT {count}", columns, rows)


def changed_one(kind: str, columns: tuple[OutputColumn, ...] | None, rows: list[Row] | None) -> Outcome | None:
    """The outcome of a change of one row at most; None while it has not been made."""
    return None if rows is None else Outcome(FEW_ROWS[kind][len(rows)], columns, None if columns is None else rows)
