"""Holds rows that outlive the execution that produced them, for cursors, loops and set-returning functions.

A few rows are kept in a plain list. More are kept in `HeldRows`, a `Spool` (a list that can spill to a file) with its
own memory account. Code that receives a `Sequence` of rows can get either form, so it must read them with `batches_of`,
and release them with `let_go`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from typing import Any, Final

from shardforge import limits
from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.execute.context import BATCH_ROWS
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.spool import Spool

FEW_ROWS: Final = limits.declare(__name__, "FEW_ROWS", 16, small=1)
"""Up to this many rows are not accounted for, so that a small result needs no account."""


class HeldRows(Spool):
    """A spool of rows or single values that opens its own account on demand.

    It must be closed. Iterating over it closes it at the end.
    """

    def __init__(self, open_account: Callable[[], Account]) -> None:
        super().__init__(None)
        self.open_account = open_account
        self._open_views = 0
        """The number of `HeldRowsView` views that can still be read."""
        self._closed = False
        self._freed = False

    def append(self, row: Any) -> None:
        """Append one row. Raises the same errors as `extend`."""
        self._last.append(row)
        if len(self._last) > FEW_ROWS:
            self.add([])

    def extend(self, items: Iterable[Any]) -> None:
        """Append rows. Can raise 53100, 53400 or StorageError, after which all rows are lost."""
        self._last += items
        if len(self._last) > FEW_ROWS:
            self.add([])

    def add(self, batch: list[Any]) -> None:
        """Append a batch and account for it, however short it is. Raises the same errors as `extend`."""
        self._check_intact()
        if self._account is None:
            self._account = self.open_account()
        try:
            super().add(batch)
        except BaseException:
            self._free()
            raise

    def _check_intact(self) -> None:
        if self._freed:  # a failed spill freed the rows, and the session recovered from that error
            raise QueryError("rows were lost when a temporary file could not be written", "58030")

    def completed(self) -> Sequence[Any]:
        """Return the rows once all have been added: a plain list if there are few, and otherwise this object."""
        if self._account is None:
            return self._last
        self._check_intact()
        return self

    def __iter__(self) -> Iterator[Any]:
        try:
            for rows in batches_of(self):
                yield from rows
        finally:
            self.close()

    def _block_at(self, number: int) -> tuple[int, list[Any]]:
        if number < self._count:
            self._check_intact()
        return super()._block_at(number)

    def stretch(self, numbers: range, width: int | None) -> Sequence[Any]:
        """Return the rows with these numbers, cut to `width` columns: a list if small, and otherwise a lazy view."""
        if len(numbers) > (FEW_ROWS if self.on_disk else BATCH_ROWS):
            return HeldRowsView(self, numbers, width)
        return [row[:width] for rows in self.batches_at(numbers) for row in rows]

    def lend(self, readers: int) -> None:
        """Add `readers` (1 or -1) to the number of open views. The rows outlive `close` until it drops to zero."""
        self._open_views += readers
        if self._closed and not self._open_views:
            self._free()

    def close(self) -> None:
        """Release the memory and the file once no `HeldRowsView` needs them. The length stays valid."""
        self._closed = True
        if not self._open_views:
            self._free()

    def _free(self) -> None:
        self._freed = True
        super().close()


class HeldRowsView(Sequence[Any]):
    """A view of many rows of a cursor, which stays readable if the cursor is closed first. It must be closed too."""

    def __init__(self, rows: HeldRows, numbers: range, width: int | None) -> None:
        self._rows = rows
        self._numbers = numbers
        self._width = width
        self._closed = False
        rows.lend(1)

    def __len__(self) -> int:
        return len(self._numbers)

    def __getitem__(self, number: Any) -> Any:
        return self._rows[self._numbers[number]][: self._width]

    def batches(self) -> Iterator[list[Any]]:
        """Yield its rows in batches, and then close it."""
        try:
            for rows in self._rows.batches_at(self._numbers):
                yield [row[: self._width] for row in rows]
        finally:
            self.close()

    def close(self) -> None:
        """Release its reference to the rows."""
        if not self._closed:
            self._closed = True
            self._rows.lend(-1)


def batches_of(rows: Sequence[Any]) -> Iterable[Sequence[Any]]:
    """Iterate in batches over rows that are a plain sequence, `HeldRows` or a `HeldRowsView`."""
    if type(rows) is HeldRows:
        return rows.batches_at(range(len(rows)))
    return rows.batches() if type(rows) is HeldRowsView else (rows,)


def let_go(rows: Iterable[Any]) -> None:
    """Close rows, or an iterator over them, if they hold resources."""
    close = getattr(rows, "close", None)
    if close is not None:
        close()


async def gathered(batches: AsyncIterator[list[Any]], open_account: Callable[[], Account]) -> Sequence[Any]:
    """Collect all batches into held rows."""
    rows = HeldRows(open_account)
    try:
        async for batch in batches:
            rows.extend(batch)
    except BaseException:
        rows.close()
        raise
    return rows.completed()


def mapped(change: Callable[[Any], Any], rows: Sequence[Any]) -> Sequence[Any]:
    """Apply `change` to each row, and release the original rows."""
    if type(rows) is not HeldRows:
        return list(map(change, each(rows)))
    result = HeldRows(rows.open_account)
    try:
        for batch in batches_of(rows):
            result.extend(map(change, each(batch)))
    except BaseException:
        result.close()
        raise
    finally:
        rows.close()
    return result.completed()
