"""Rows that outlast the execution that made them: those of a cursor, of a loop, and of a function that returns a set.

Few rows are a plain list. More are a `Spool` with an account of its own, and may be in a file. So whoever gets such
rows as a `Sequence` reads them with `batches_of`, and ends with `let_go`.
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
"""Up to this number of rows are not counted, so that a small result needs no account."""


class HeldRows(Spool):
    """A spool that opens an account of its own once it needs one. It has to be closed, and an iteration ends with that.

    The items are rows or single values.
    """

    def __init__(self, open_account: Callable[[], Account]) -> None:
        super().__init__(None)
        self.open_account = open_account
        self._lent = 0
        """The number of stretches that may still be read."""
        self._closed = False
        self._freed = False

    def append(self, row: Any) -> None:
        """Add one row at the end. Raises as `extend`."""
        self._last.append(row)
        if len(self._last) > FEW_ROWS:
            self.add([])

    def extend(self, items: Iterable[Any]) -> None:
        """Add a batch of rows at the end. Raises 53100, 53400 and StorageError, after which all rows are lost."""
        self._last += items
        if len(self._last) > FEW_ROWS:
            self.add([])

    def add(self, batch: list[Any]) -> None:
        """Add a batch and count it, however short it is. Raises as `extend`."""
        self._check_intact()
        if self._account is None:
            self._account = self.open_account()
        try:
            super().add(batch)
        except BaseException:
            self._free()
            raise

    def _check_intact(self) -> None:
        if self._freed:  # a savepoint or a handler has let the session go on after the error
            raise QueryError("rows were lost when a temporary file could not be written", "58030")

    def completed(self) -> Sequence[Any]:
        """Return the rows once all have been added: as a plain list if they are few, and as this object otherwise."""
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
        """The rows with these numbers, cut to `width` columns: a list, unless that could take much memory."""
        if len(numbers) > (FEW_ROWS if self.on_disk else BATCH_ROWS):
            return Stretch(self, numbers, width)
        return [row[:width] for rows in self.batches_at(numbers) for row in rows]

    def lend(self, readers: int) -> None:
        """Add to the number of readers that go on after `close`, or subtract from it."""
        self._lent += readers
        if self._closed and not self._lent:
            self._free()

    def close(self) -> None:
        """Give the memory and the file back, once no stretch needs them. The length stays."""
        self._closed = True
        if not self._lent:
            self._free()

    def _free(self) -> None:
        self._freed = True
        super().close()


class Stretch(Sequence[Any]):
    """Many of the rows of a cursor, which may be closed before they are sent. It has to be closed too."""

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
        """Its rows. It is closed after the last."""
        try:
            for rows in self._rows.batches_at(self._numbers):
                yield [row[: self._width] for row in rows]
        finally:
            self.close()

    def close(self) -> None:
        """No more of its rows will be read."""
        if not self._closed:
            self._closed = True
            self._rows.lend(-1)


def batches_of(rows: Sequence[Any]) -> Iterable[Sequence[Any]]:
    """Rows that may be held, some at a time."""
    if type(rows) is HeldRows:
        return rows.batches_at(range(len(rows)))
    return rows.batches() if type(rows) is Stretch else (rows,)


def let_go(rows: Iterable[Any]) -> None:
    """Close rows that may be held, or an iteration over them."""
    close = getattr(rows, "close", None)
    if close is not None:
        close()


async def gathered(batches: AsyncIterator[list[Any]], open_account: Callable[[], Account]) -> Sequence[Any]:
    """All rows of the batches."""
    rows = HeldRows(open_account)
    try:
        async for batch in batches:
            rows.extend(batch)
    except BaseException:
        rows.close()
        raise
    return rows.completed()


def mapped(change: Callable[[Any], Any], rows: Sequence[Any]) -> Sequence[Any]:
    """What becomes of each row. The rows themselves are let go."""
    if type(rows) is not HeldRows:
        return list(map(change, each(rows)))
    made = HeldRows(rows.open_account)
    try:
        for batch in batches_of(rows):
            made.extend(map(change, each(batch)))
    except BaseException:
        made.close()
        raise
    finally:
        rows.close()
    return made.completed()
