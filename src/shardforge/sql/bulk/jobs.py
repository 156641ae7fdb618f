"""The worker jobs that produce files: `Load` for COPY data, and `Copying` for index builds and table rewrites.

A *run* is the batch of rows and index entries that is sorted in memory at once. The node calls `gather` until a run is
full, and then `sort`, `write` with a timestamp, and `clear` (see `adder`). A job's memory is therefore bounded, and
each file is ingested while the next run is being buffered.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import pyarrow as pa

from shardforge import limits
from shardforge.sql.bulk import stored
from shardforge.sql.bulk.conversions import converted
from shardforge.sql.bulk.distinct import Coded
from shardforge.sql.bulk.entries import NOTHING_COMPUTED, EntryMaker
from shardforge.sql.bulk.lines import Lines
from shardforge.sql.bulk.messages import (
    CopyRequest,
    LoadRequest,
    MadeFile,
    Numbers,
    Progress,
    Seen,
    Sorted,
    Twice,
)
from shardforge.sql.bulk.received import ReceivedLines
from shardforge.sql.bulk.runs import Runs
from shardforge.sql.bulk.terms import maker_of
from shardforge.sql.bulk.texts import FallbackError
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.missing import missing_values
from shardforge.storage.rows.rowblocks import BlockReader, BlockWriter, Column, no_rows, numbered
from shardforge.storage.rows.versions import Seen as SeenRows

if TYPE_CHECKING:
    from shardforge.sql.bulk.evaluation import Evaluator

RUN_BYTES: Final = limits.declare(__name__, "RUN_BYTES", 48 << 20, small=1000)
"""The size of a run, which is sorted and written at once. Sorting takes about three times as much memory."""
ROWS_AT_ONCE: Final = limits.declare(__name__, "ROWS_AT_ONCE", 1 << 17, small=8)
"""The number of rows between progress reports to the node."""


class _Job:
    """The base class of both jobs. It buffers one run for the table's rows and one for each index."""

    def __init__(self, table: Table, indexes: Sequence[Index], folder: str, *, plain: bool) -> None:
        self._makers = [maker_of(table, index) for index in indexes]
        self._indexes = indexes
        self._writes_rows = True
        """Whether the job writes the table's rows as well as index entries."""
        self._runs = [Runs(Path(folder), f"{index.number}", plain=plain) for index in indexes]
        self._rows = 0

    @property
    def _full(self) -> bool:
        return sum(runs.size for runs in self._runs) >= RUN_BYTES

    def _row_keys(self, block: Mapping[int, Column], count: int) -> pa.Array:
        maker = self._makers[0]
        assert isinstance(maker, EntryMaker), "the rows themselves are not in an inverted index"
        return maker.keys(block, count)[0]

    def _add_entries(
        self,
        position: int,
        block: Mapping[int, Column],
        row_keys: pa.Array,
        computed: Mapping[int, Coded] = NOTHING_COMPUTED,
    ) -> None:
        """Buffer the entries for the index at position `position`."""
        entries, values, unique = self._makers[position].entries(block, row_keys, computed)
        if len(entries):
            self._runs[position].add(entries, values, unique)

    def sort(self) -> Sorted:
        """Finish and sort the current run."""
        spans = [runs.sort() for runs in self._runs if runs.size]
        return Sorted(spans, self.twice() if any(runs.seen.doubtful for runs in self._runs) else None)

    def write(self, timestamp: int, boundaries: Sequence[bytes]) -> list[MadeFile]:
        """Write the sorted run as files. The run is kept until `clear`, in case the files are rejected."""
        return [file for runs in self._runs if runs.size for file in runs.write(timestamp, boundaries)]

    def clear(self) -> None:
        """Discard the current run."""
        for runs in self._runs:
            runs.clear()

    def seen(self) -> list[Seen]:
        """Return where this job's unique keys are stored, so that another job's `twice` can check against them."""
        return [runs.seen.told() for runs in self._runs]

    def twice(self, *others: Sequence[Seen]) -> Twice | None:
        """Find the earliest row that repeats a unique key. `others` are from other jobs on the same table."""
        each = zip(self._runs, *others, strict=True)
        found = [twice for runs, *more in each if (twice := runs.seen.twice(more)) is not None]
        return min(found, key=lambda twice: twice.second, default=None)

    def entry_of(self, twice: Sequence[int], *others: Sequence[Seen]) -> tuple[bytes, bytes]:
        """Return the duplicate key in the job's only index, and the key of a row that has it.

        The row's key is empty if its run is no longer buffered. Both are empty for a job that writes a whole table.
        """
        if self._writes_rows:
            return b"", b""
        [runs] = self._runs
        key = runs.seen.key_of(Twice(*twice), [seen for [seen] in others])
        return key, runs.value_of(key)

    def close(self) -> None:
        """Release the job's resources."""


class Load(_Job):
    """Converts a client's COPY data into sorted files."""

    def __init__(self, request: LoadRequest) -> None:
        table = request.sent.table
        super().__init__(table, table.indexes, request.folder, plain=request.plain)
        self._lines = Lines(request.sent)
        self._writer = BlockWriter(table.layouts)
        # Generated row ids are always unique.
        self._has_rowid = table.indexes[0].columns[-1].column_id == ROWID_COLUMN
        self._received = ReceivedLines(Path(request.folder, "received"))
        self._final = False

    def read(self, data: bytes, final: bool) -> int:
        """Parse the next bytes and return their row count. `final` marks the last bytes."""
        self._final = final
        return self._lines.read(data, final)

    def gather(self, numbers: Numbers) -> Progress:
        """Add the parsed rows to the run."""
        before = self._lines.lines
        try:
            block, count = self._lines.completed(numbers)
        except FallbackError:
            return Progress(self._rows, full=False, done=True, left=self._lines.left(), lines=before)
        if count:
            self._take(block, count, before)
        return Progress(self._rows, self._full, done=self._final)

    def _take(self, block: Mapping[int, Column], count: int, lines_before: int) -> None:
        rows = self._writer.rows(block, count)
        keys = self._row_keys(block, count)
        self._runs[0].add(keys, rows, no_rows(count) if self._has_rowid else None)
        for at in range(1, len(self._indexes)):
            self._add_entries(at, block, keys)
        self._received.add(self._lines.block, self._rows, lines_before)
        self._rows += count

    def line_of(self, row: int) -> tuple[int, bytes, int]:
        """For an error message, return the line count before a row's block, that block, and the row's index in it."""
        return self._received.around(row)

    def sent(self, number: int) -> bytes:
        """Return the original lines of an accepted block, or b"" after the last one."""
        return self._received.block(number)


class Copying(_Job):
    """Copies stored rows into other indexes or into a new layout."""

    def __init__(self, request: CopyRequest) -> None:
        new, old = request.new, request.old
        chosen = [index for index in new.indexes if not request.indexes or index.number in request.indexes]
        super().__init__(new, chosen, request.folder, plain=request.plain)
        self._writes_rows = not request.indexes
        self._writer = BlockWriter(new.layouts)
        self._evaluators = _evaluators(request)
        used = {part.column_id for index in (*chosen, old.indexes[0]) for part in index.columns}
        used.update(attnum for formula in request.formulas.values() for attnum, _ in formula.columns)
        self._reader = BlockReader(old.layouts, missing_values(old), None if self._writes_rows else used)
        self._new, self._old = new.layouts[-1], dict(old.layouts[-1])
        self._not_null = [column.id for column in new.columns if column.never_stores_null]
        self._steps = self._gather_steps(stored.stored_rows(request.copies, old, request.timestamp, request.spans))

    def gather(self, answers: list[bytes] | None = None) -> Progress:
        """Buffer rows until the run is full, the node must evaluate rows, or a progress report is due.

        `answers` holds the node's results for the rows that the previous report asked it to evaluate.
        """
        return self._steps.send(answers)

    def entries(self) -> int:
        """Return the total number of keys in the sorted runs of the first index."""
        return self._runs[0].seen.count

    def _gather_steps(self, rows: Generator[SeenRows]) -> Generator[Progress, Any]:
        with closing(rows):
            next_report = ROWS_AT_ONCE
            for block in stored.blocks_of(rows, self._reader, stored.BLOCK_ROWS):
                if len(block.keys) and not (yield from self._take(block.keys, block.columns)):
                    yield Progress(self._rows, full=False, doubtful=True)
                if self._full or self._rows >= next_report:
                    yield Progress(self._rows, self._full, last=block.last)
                    next_report = self._rows + ROWS_AT_ONCE
        yield Progress(self._rows, self._full, done=True)

    def _take(self, keys: pa.Array, block: dict[int, Column]) -> Generator[Progress, Any, bool]:
        """Buffer a block of rows. Returns False if one has NULL in a NOT NULL column."""
        count = len(keys)
        if self._writes_rows:
            if ROWID_COLUMN not in block:
                block[ROWID_COLUMN] = numbered(self._rows + 1, count)
            block = {column: converted(block[column], self._old.get(column, oid), oid) for column, oid in self._new}
            if any(block[column].nulls is not None for column in self._not_null):
                return False
            keys = self._row_keys(block, count)
            self._runs[0].add(keys, self._writer.rows(block, count), None)
        for position in range(1 if self._writes_rows else 0, len(self._indexes)):
            index = self._indexes[position]
            evaluator = self._evaluators.get(index.number)
            if evaluator is None:
                self._add_entries(position, block, keys)
                continue
            chosen, computed = yield from evaluator.indexed(index, block, self._rows)
            if len(chosen) == count:
                self._add_entries(position, block, keys, computed)
            elif len(chosen):
                chosen_rows = {attnum: column.taken(chosen) for attnum, column in block.items()}
                self._add_entries(position, chosen_rows, keys.take(pa.array(chosen)), computed)
        self._rows += count
        return True

    def close(self) -> None:
        """Close the shard checkpoints."""
        self._steps.close()


def _evaluators(request: CopyRequest) -> dict[int, Evaluator]:
    if not request.formulas:
        return {}
    from shardforge.sql.bulk.evaluation import Evaluator  # imports the executor, which is slow to load

    return {number: Evaluator(formula, request.settings) for number, formula in request.formulas.items()}
