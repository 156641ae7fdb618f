"""Sorting of any number of rows: portions that fit into memory are sorted and written, and then merged."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.execute.context import BATCH_ROWS, Account
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor
from shardforge.sql.execute.spilling.row_files import RowFile
from shardforge.storage.spill import SpillFile

RUNS_MAX: Final = 64
"""Runs that are merged at once: a block of each is in memory."""


class MergeSort:
    """Rows on their way into an order.

    `sort` sorts a list in place, stably; `key` gives a row's place in the same order, for single comparisons. Whoever
    adds rows says when they have to leave the memory.
    """

    __slots__ = ("_file", "_key", "_runs", "_sort", "rows")

    def __init__(
        self, sort: Callable[[list[Any]], None], key: Callable[[Any], Any], file: Callable[[], SpillFile]
    ) -> None:
        self.rows: list[Any] = Pile()
        """The rows in memory."""
        self._sort = sort
        self._key = key
        self._file = file
        self._runs: list[RowFile] = []

    @property
    def on_disk(self) -> bool:
        """Whether rows have left the memory."""
        return bool(self._runs)

    async def take(self, source: Cursor, account: Account) -> None:
        """Take all rows of a cursor, and close it. What does not fit into the account's memory goes to disk."""
        try:
            while (batch := await source.next(ALL_ROWS)) is not None:
                self.rows.extend(batch)
                if not account.keep(batch):
                    self.spill()
                    account.release()
        finally:
            source.close()

    def spill(self) -> None:
        """Write what is in memory."""
        rows, self.rows = self.rows, Pile()
        if rows:
            self._sort(rows)
            run = RowFile(self._file())
            for start in range(0, len(rows), BATCH_ROWS):
                run.add(rows[start : start + BATCH_ROWS])
            run.finish()
            self._runs.append(run)

    def ordered(self) -> Iterator[list[Any]]:
        """All rows in order, equal ones as they came."""
        if not self._runs:
            rows, self.rows = self.rows, Pile()
            self._sort(rows)
            for start in range(0, len(rows), BATCH_ROWS):
                yield rows[start : start + BATCH_ROWS]
            return
        self.spill()
        while len(self._runs) > RUNS_MAX:
            self._runs = [
                self._merged(self._runs[start : start + RUNS_MAX]) for start in range(0, len(self._runs), RUNS_MAX)
            ]
        yield from self._merge(self._runs)

    def _merged(self, runs: Sequence[RowFile]) -> RowFile:
        merged = RowFile(self._file())
        for rows in self._merge(runs):
            merged.add(rows)
        merged.finish()
        return merged

    def _merge(self, runs: Sequence[RowFile]) -> Iterator[list[Any]]:
        """A block of each run is in memory. What is not behind the block that ends first is sorted together.

        Sorting finds that it consists of sorted parts, and so merges them.
        """
        key, sources = self._key, [iter(run) for run in runs]
        blocks = [next(source) for source in sources]
        ends = [key(block[-1]) for block in blocks]
        while blocks:
            first = min(range(len(ends)), key=ends.__getitem__)
            end, due = ends[first], []
            for number, block in enumerate(blocks):
                if number == first:
                    due += block
                    continue
                # Rows of later runs come behind equal ones of the first, of which there may be more.
                cut = (bisect_right if number < first else bisect_left)(block, end, key=key)
                due += block[:cut]
                del block[:cut]
            self._sort(due)
            yield_point()
            yield due
            following = next(sources[first], None)
            if following is None:
                del sources[first], blocks[first], ends[first]
            else:
                blocks[first], ends[first] = following, key(following[-1])
