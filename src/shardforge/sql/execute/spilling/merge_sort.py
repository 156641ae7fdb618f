"""Implements an external merge sort: runs that fit in memory are sorted and written to disk, and then merged."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from shardforge import limits
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.execute.context import BATCH_ROWS
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.row_files import BLOCK_BYTES, RowFile
from shardforge.sql.execute.spilling.sizes import size_of_rows
from shardforge.storage.spill import SpillFile

RUNS_MAX: Final = limits.declare(__name__, "RUNS_MAX", 64, small=3)
"""The maximum number of runs merged at once. One block of each is held in memory."""
MERGE_BYTES_MIN: Final = 1024 * 1024
"""A merge uses as much memory as the largest run did, but at least this much."""
SAMPLE_ROWS: Final = 256
"""The approximate number of rows sampled to estimate a run's size."""


class MergeSort:
    """An external sorter.

    `sort` stably sorts a list in place. `key` returns a row's sort key in the same order, for individual comparisons.
    The caller that adds rows decides when they are spilled.
    """

    __slots__ = ("_file", "_key", "_room", "_row_bytes", "_runs", "_sort", "rows")

    def __init__(
        self, sort: Callable[[list[Any]], None], key: Callable[[Any], Any], file: Callable[[], SpillFile]
    ) -> None:
        self.rows: list[Any] = Pile()
        """The rows in memory."""
        self._sort = sort
        self._key = key
        self._file = file
        self._runs: list[RowFile] = []
        self._room = MERGE_BYTES_MIN
        self._row_bytes = 0
        """The mean row size of the run with the widest rows."""

    @property
    def on_disk(self) -> bool:
        """Whether any rows have been spilled."""
        return bool(self._runs)

    @property
    def count(self) -> int:
        """The total number of rows."""
        return len(self.rows) + sum([run.count for run in self._runs])

    def add(self, rows: list[Any], account: Account) -> None:
        """Add rows, and spill if the account is full."""
        self.rows.extend(rows)
        if not account.keep(rows):
            self.spill()
            account.release()

    def finish(self, account: Account) -> None:
        """End the input. If any rows were spilled, the account is charged only for the merge from now on."""
        if self._runs:
            self.spill()
            account.release()
            account.keep_bytes(min(len(self._runs), self._fan_in()) * max(self._block_bytes(), self._row_bytes))

    def _block_bytes(self) -> int:
        return min(self._room // RUNS_MAX, BLOCK_BYTES)

    def _fan_in(self) -> int:
        return max(min(self._room // max(self._block_bytes(), self._row_bytes), RUNS_MAX), 2)

    def spill(self) -> None:
        """Sort the in-memory rows, and write them as a run."""
        rows, self.rows = self.rows, Pile()
        if rows:
            self._sort(rows)
            sample = rows[:: len(rows) // SAMPLE_ROWS | 1]
            size = size_of_rows(sample) * len(rows) // len(sample)
            self._room, self._row_bytes = max(self._room, size), max(self._row_bytes, size // len(rows))
            run = RowFile(self._file(), self._block_bytes())
            for start in range(0, len(rows), BATCH_ROWS):
                run.add(rows[start : start + BATCH_ROWS])
            run.finish()
            self._runs.append(run)

    def ordered(self) -> Iterator[list[Any]]:
        """Yield all rows in sorted batches. Equal rows keep their input order."""
        if not self._runs:
            rows, self.rows = self.rows, Pile()
            self._sort(rows)
            for start in range(0, len(rows), BATCH_ROWS):
                yield rows[start : start + BATCH_ROWS]
            return
        self.spill()
        most = self._fan_in()
        while len(self._runs) > most:
            self._runs = [self._merged(self._runs[start : start + most]) for start in range(0, len(self._runs), most)]
        yield from self._merge(self._runs)

    def _merged(self, runs: Sequence[RowFile]) -> RowFile:
        merged = RowFile(self._file(), self._block_bytes())
        for rows in self._merge(runs):
            merged.add(rows)
        merged.finish()
        return merged

    def _merge(self, runs: Sequence[RowFile]) -> Iterator[list[Any]]:
        """Merge runs, holding one block of each in memory.

        Each step takes the block with the smallest last row, and all rows of the other blocks that do not sort after
        it, and sorts them together. The sort detects the presorted parts, so it only merges them.
        """
        key, sources = self._key, [_blocks_of(run) for run in runs]
        blocks = [next(source) for source in sources]
        heads = [key(block[0]) for block in blocks]
        ends = [key(block[-1]) for block in blocks]
        while blocks:
            first = min(range(len(ends)), key=ends.__getitem__)
            end, output = ends[first], []
            for number, block in enumerate(blocks):
                if number == first:
                    output += block
                    continue
                starts_after_end = end < heads[number] if number < first else not heads[number] < end
                if starts_after_end:
                    continue
                # Rows equal to `end` are taken from earlier runs, but not from later ones: for stability, those must
                # wait for any equal rows in the next block of run `first`.
                cut = (bisect_right if number < first else bisect_left)(block, end, key=key)
                output += block[:cut]
                del block[:cut]
                heads[number] = key(block[0])
            self._sort(output)
            yield_point()
            yield output
            next_block = next(sources[first], None)
            if next_block is None:
                del sources[first], blocks[first], heads[first], ends[first]
            else:
                blocks[first], heads[first], ends[first] = next_block, key(next_block[0]), key(next_block[-1])


def _blocks_of(run: RowFile) -> Iterator[list[Any]]:
    """Yield one block at a time. The file's own iterator reads ahead, which would add up over many runs."""
    number, remaining = 0, run.count
    while remaining:
        rows = run.block(number)
        number, remaining = number + 1, remaining - len(rows)
        yield rows
