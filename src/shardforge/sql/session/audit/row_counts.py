"""Counts the rows of a result, for pgaudit.log_rows."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable

from shardforge.sql.session.results.outcome import Batches, Outcome, Row


def count_rows(outcome: Outcome, report: Callable[[int], None]) -> None:
    """Report how many rows a planned statement has changed or returned, as soon as that is known."""
    count = outcome.tag.rpartition(" ")[2]
    if count.isdigit():
        report(int(count))
    elif outcome.packed_batches is None:
        report(len(outcome.packed_rows or ()))
    else:
        outcome.packed_batches = _Counted(outcome.packed_batches, report)


class _Counted:
    """Forwards batches and reports their total number of rows at the end.

    This is a class because a generator would not close its source if it were closed before the first batch.
    """

    def __init__(self, batches: AsyncIterator[list[Row]], report: Callable[[int], None]) -> None:
        self._batches = batches
        self._report: Callable[[int], None] | None = report
        self._count = 0

    def __aiter__(self) -> _Counted:
        return self

    async def __anext__(self) -> list[Row]:
        try:
            batch = await anext(self._batches)
        except BaseException:
            self._end()
            raise
        self._count += len(batch)
        return batch

    async def aclose(self) -> None:
        """End the result early."""
        self._end()
        await Batches(self._batches).aclose()

    def _end(self) -> None:
        report, self._report = self._report, None
        if report is not None:
            report(self._count)
