"""Rows that outlast the execution that made them: those of a cursor, of a loop, and of a function that returns a set.

Few rows are a plain list. More have an account of their own, and go to a file as `KeptRows` do. So whoever gets such
rows as a `Sequence` reads them with `batches_of`, and ends with `let_go`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.execute.context import BATCH_ROWS, Account
from shardforge.sql.execute.spilling.row_files import KeptRows

FEW_ROWS: Final = 16
"""So many rows are not counted, so that a small result needs no account."""


class HeldRows(Sequence[Any]):
    """Rows or single values, in their order. They have to be closed, and an iteration over them ends with that."""

    __slots__ = ("_account", "_block", "_closed", "_count", "_first", "_kept", "_last", "_lent", "open_account")

    def __init__(self, open_account: Callable[[], Account]) -> None:
        self.open_account = open_account
        self._account: Account | None = None
        self._kept: KeptRows | None = None
        self._count = 0
        """The number of rows that have gone to `_kept`."""
        self._last: list[Any] = []
        """The rows behind these."""
        self._first = 0
        self._block: Sequence[Any] = ()
        """The rows of `_kept` that were read last, from the number `_first` on."""
        self._lent = 0
        """The number of stretches that may still be read."""
        self._closed = False

    def append(self, row: Any) -> None:
        """Add one row at the end. Raises as `add`."""
        self._last.append(row)
        if len(self._last) > FEW_ROWS:
            self._keep()

    def add(self, rows: Iterable[Any]) -> None:
        """Add rows at the end. Raises 53100, 53400 and StorageError, after which all rows are lost."""
        self._last += rows
        if len(self._last) > FEW_ROWS:
            self._keep()

    def _keep(self) -> None:
        if self._account is None:
            self._account = self.open_account()
            self._kept = KeptRows(self._account)
        kept = self._intact()
        rows, self._last = self._last, []
        self._count += len(rows)
        try:
            kept.add(rows)
            if kept.file is not None:  # else a later read would have to write, and could lose rows too
                self._account.file().flush()
        except BaseException:
            self._free()
            raise

    def _intact(self) -> KeptRows:
        if self._kept is None:  # a savepoint or a handler has let the session go on after the error
            raise QueryError("rows were lost when a temporary file could not be written", "58030")
        return self._kept

    def settled(self) -> Sequence[Any]:
        """All rows are there: a list if they are few, else this."""
        if self._account is None:
            return self._last
        self._intact()
        return self

    def __len__(self) -> int:
        return self._count + len(self._last)

    def __getitem__(self, number: Any) -> Any:
        first, rows = self._block_at(number)
        return rows[number - first]

    def __iter__(self) -> Iterator[Any]:
        try:
            for rows in self.batches(range(len(self))):
                yield from rows
        finally:
            self.close()

    def _block_at(self, number: int) -> tuple[int, Sequence[Any]]:
        if number >= self._count:
            return self._count, self._last
        if not 0 <= number - self._first < len(self._block):
            self._first, self._block = self._intact().block_at(number)
        return self._first, self._block

    def batches(self, numbers: range) -> Iterator[Sequence[Any]]:
        """The rows with these numbers, which go up or down by one."""
        while numbers:
            first, rows = self._block_at(numbers[0])
            at = numbers[0] - first
            if numbers.step > 0:
                some = rows[at : at + len(numbers)]
            else:
                some = rows[max(at + 1 - len(numbers), 0) : at + 1][::-1]
            yield some
            if numbers := numbers[len(some) :]:
                yield_point()

    def stretch(self, numbers: range, width: int | None) -> Sequence[Any]:
        """The rows with these numbers, cut to so many columns: a list, unless that could take much memory."""
        on_disk = self._kept is not None and self._kept.file is not None
        if len(numbers) > (FEW_ROWS if on_disk else BATCH_ROWS):
            return Stretch(self, numbers, width)
        return [row[:width] for rows in self.batches(numbers) for row in rows]

    def lend(self, readers: int) -> None:
        """So many more readers, or fewer, go on after `close`."""
        self._lent += readers
        if self._closed and not self._lent:
            self._free()

    def close(self) -> None:
        """Give the memory and the file back, once no stretch needs them. The length stays."""
        self._closed = True
        if not self._lent:
            self._free()

    def _free(self) -> None:
        self._count += len(self._last)
        self._kept, self._last, self._block = None, [], ()
        if self._account is not None:
            self._account.close()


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
            for rows in self._rows.batches(self._numbers):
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
        return rows.batches(range(len(rows)))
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
            rows.add(batch)
    except BaseException:
        rows.close()
        raise
    return rows.settled()


def mapped(change: Callable[[Any], Any], rows: Sequence[Any]) -> Sequence[Any]:
    """What becomes of each row. The rows themselves are let go."""
    if type(rows) is not HeldRows:
        return list(map(change, each(rows)))
    made = HeldRows(rows.open_account)
    try:
        for batch in batches_of(rows):
            made.add(map(change, each(batch)))
    except BaseException:
        made.close()
        raise
    finally:
        rows.close()
    return made.settled()
